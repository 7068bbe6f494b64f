//! Importing and deleting certificates.

use std::collections::BTreeSet;
use std::net::IpAddr;

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_import::upload::{self, UploadedCertificate};
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, Certificate};

use super::call::Call;
use super::plan::{Form, Plan, Undo, uploads};
use crate::failure::Failure;
use crate::pages::clients::server::{console_host, covers};
use crate::pages::receiving::certificates::{DEFAULT, all, day};
use crate::params::SecretField;
use crate::ui::command::Command;
use crate::ui::forms::Field;
use crate::ui::parts::check;
use crate::ui::uploads::certificate_fields;
use crate::visit::Visit;

const BACK: &str = "/certificates";
const FOR_GOOD: Undo = Undo::Impossible("This cannot be undone: the history keeps no keys.");
/// A name has 63 characters, and may need a number.
const BASE_CHARS_MAX: usize = 58;

pub(super) async fn form(visit: &Visit) -> Result<Form, Failure> {
    let hint = "may stay empty: the first import becomes the certificate of all connectors, and a renewed certificate \
                replaces the old certificate. Another name keeps both";
    let fields = html! { (certificate_fields()) (Field::new("name", "Name", hint).show(visit)) };
    let lead = "Choose one PFX file, or all files from your CA. Add the file of the key, unless Posthouse has made the request.".to_owned();
    Ok(Form { button: "Import…", has_files: true, lead, ..Form::new("Import a certificate", fields) })
}

pub(super) async fn import(visit: &Visit) -> Result<Plan, Failure> {
    let new =
        upload::certificate(&uploads(visit)?, visit.typed_secret(SecretField::Password).unwrap_or_default()).await?;
    let (all, host) = (all(visit).await?, console_host(visit));
    let name = visit.params.or("name", &usual_name(&new, &all)).to_owned();
    let old = all.iter().find(|old| old.name == name);
    // The console answers only under the names of certificates, so it must not lose the name that is in use.
    let for_console =
        (is_only_one_for(&host, &name, &all) && !covers(&new.names, &host)).then(|| v1::IssueCertificateRequest {
            name: free_name("console", &all),
            smtp_names: vec![host.clone()],
            ..Default::default()
        });
    let names = if new.names.is_empty() { "no host name".to_owned() } else { new.names.join(", ") };
    let checks = html! {
        (check(Tone::Good, &format!("It is for {names}, from {}, and valid until {}.", new.issuer, day(&new.not_after))))
        (users(&name, &new, &all))
        @if let Some(old) = old {
            @let issuer = if old.own_ca { "the cluster's CA" } else { &old.issuer };
            (check(Tone::Warning, &format!("It replaces the certificate for {}, from {issuer}.", old.names.join(", "))))
            @for lost in old.names.iter().filter(|lost| !old.own_ca && !covers(&new.names, lost) && is_only_one_for(lost, &name, &all)) {
                (check(Tone::Warning, &format!("No certificate is for {lost} then: devices that check this name fail. To keep both certificates, go back and give this one another name.")))
            }
        }
        @if let Some(issue) = &for_console {
            @let browser = if host.parse::<IpAddr>().is_ok() { "At an IP address, browsers will warn." } else { "A browser without that CA warns once more." };
            (check(Tone::Warning, &format!("It is not for {host}, where you use this console. The cluster's CA makes certificate {} for that name and the nodes. {browser}", issue.name)))
        }
    };
    let if_revision = Some(old.map_or(0, |old| old.revision));
    let first_command =
        for_console.as_ref().map(|issue| Command::new("tls issue").argument(&issue.name).option("smtp-name", &host));
    let command = new
        .chain_files
        .iter()
        .fold(Command::new("tls import").argument(&name), |command, file| {
            command.option("cert", &file.to_string_lossy())
        })
        .option("key", &new.key_file.unwrap_or_default().to_string_lossy());
    let (title, done) = (format!("Import certificate {name}"), format!("Certificate {name} is imported"));
    let request =
        v1::ImportCertificateRequest { name, chain_pem: new.chain_pem, key_pem: new.key_pem, ..Default::default() };
    let call = Call::ImportCertificate(Box::new((request, for_console)));
    Ok(Plan { checks, if_revision, first_command, undo: FOR_GOOD, ..Plan::new(title, done, command, call, BACK) })
}

/// Which clients get the new certificate.
fn users(name: &str, new: &UploadedCertificate, all: &[Certificate]) -> Html {
    let others = || all.iter().filter(|other| other.name != name);
    let clients = match name {
        DEFAULT => "Devices get it from their next connection on.",
        _ => "Only devices that ask for one of its names get it, and those of connectors that name it.",
    };
    html! {
        (check(Tone::Good, clients))
        @for other in others().filter(|other| name == DEFAULT && !other.connectors.is_empty()) {
            (check(Tone::Warning, &format!("These connectors keep certificate {}: {}.", other.name, other.connectors.join(", "))))
        }
        @for other in others() {
            @let goes_first = name != DEFAULT && (other.name == DEFAULT || other.not_after > new.not_after);
            @for host in other.names.iter().filter(|host| covers(&new.names, host) && (goes_first || !new.names.contains(host))) {
                (check(Tone::Warning, &format!("Devices that ask for {host} still get certificate {}.", other.name)))
            }
        }
    }
}

/// The name of the certificate that it renews; or `default`, unless that was imported; or its first host name.
fn usual_name(new: &UploadedCertificate, all: &[Certificate]) -> String {
    let imported: Vec<&Certificate> = all.iter().filter(|old| !old.own_ca).collect();
    if let Some(renewed) = renewed(&new.names, &imported) {
        return renewed.name.clone();
    }
    if imported.iter().all(|old| old.name != DEFAULT) {
        return DEFAULT.to_owned();
    }
    let host = new.names.first().map_or("imported", String::as_str).chars().take(BASE_CHARS_MAX);
    let base: String = host.map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    free_name(base.trim_matches('-'), all)
}

/// The certificate that one for these host `names` renews. CAs add and drop names at a renewal.
fn renewed<'a>(names: &[String], imported: &[&'a Certificate]) -> Option<&'a Certificate> {
    let hosts = |names: &[String]| names.iter().map(|name| name.to_ascii_lowercase()).collect::<BTreeSet<_>>();
    // Beside `default`, no device would get a certificate for its names.
    let is_renewed = |old: &&Certificate| {
        old.names.iter().any(|host| covers(names, host))
            || old.name == DEFAULT && !names.is_empty() && names.iter().all(|host| covers(&old.names, host))
    };
    let all = imported.iter().copied().filter(is_renewed);
    all.max_by_key(|old| (hosts(&old.names) == hosts(names), old.name == DEFAULT))
}

fn free_name(base: &str, all: &[Certificate]) -> String {
    let mut names = std::iter::once(base.to_owned()).chain((2..all.len() + 2).map(|number| format!("{base}-{number}")));
    names.find(|name| all.iter().all(|other| other.name != *name)).unwrap_or_default()
}

pub(super) async fn delete(visit: &Visit) -> Result<Plan, Failure> {
    let (name, all, host) = (visit.params.needed("name")?, all(visit).await?, console_host(visit));
    let checks = html! {
        (check(Tone::Warning, "Devices that get it now get another certificate, which they may refuse."))
        @if is_only_one_for(&host, &name, &all) {
            (check(Tone::Bad, &format!("No other certificate is for {host}: you may lose access to this console there.")))
        }
    };
    let (title, done) = (format!("Delete certificate {name}"), format!("Certificate {name} is deleted"));
    let command = Command::new("tls delete").argument(&name);
    Ok(Plan {
        checks,
        undo: FOR_GOOD,
        ..Plan::new(title, done, command, Call::by_name(rpc::DeleteCertificate, name), BACK)
    })
}

fn is_only_one_for(host: &str, name: &str, all: &[Certificate]) -> bool {
    all.iter().filter(|one| covers(&one.names, host)).map(|one| one.name.as_str()).eq([name])
}
