//! Changes of DKIM keys. The history does not keep their past.

use maud::html;
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::call::{Call, Outcome};
use super::plan::{Form, Plan, Sequel, Undo};
use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::forms::{Field, hidden, tick};
use crate::ui::parts::check;
use crate::visit::Visit;

const ALGORITHMS: [(&str, &str); 2] =
    [("rsa", "RSA, which every recipient can verify"), ("ed25519", "Ed25519, as a second key")];

pub(super) async fn form(visit: &Visit) -> Result<Form, Failure> {
    let fields = html! {
        (hidden(visit, "rotate", "false"))
        div.form {
            (Field::new("domain", "Domain", "of the From field, such as corp.example; its subdomains are signed too").needed().show(visit))
            (Field::new("selector", "Selector", "the name of the DNS record before ._domainkey; empty: the date").show(visit))
            (Field { choices: &ALGORITHMS, ..Field::new("algorithm", "Kind of key", "") }.show(visit))
        }
    };
    Ok(Form::new("New DKIM key", fields))
}

pub(super) async fn add(visit: &Visit) -> Result<Plan, Failure> {
    let (domain, rotate) = (visit.params.needed("domain")?, visit.params.text("rotate") == "true");
    let (selector, algorithm) = (visit.params.owned("selector"), visit.params.owned("algorithm"));
    let (words, effect) = match rotate {
        true => ("dkim rotate", "The present key signs until you choose “Sign with it” for the new key."),
        false => ("dkim add", "Recipients treat messages as unsigned until you have published the DNS record."),
    };
    let command = Command::new(words).argument(&domain).option("selector", &selector).option("algorithm", &algorithm);
    let (title, done) = (format!("Make a key for {domain}"), format!("{domain} has a new key"));
    let call = Call::single(
        rpc::AddDkimKey,
        v1::AddDkimKeyRequest { domain, selector, algorithm, rotate, ..Default::default() },
        |reply| Outcome::Written(reply.write.unwrap_or_default(), reply.key.unwrap_or_default().record_name),
    );
    let (checks, undo) = (check(Tone::Warning, effect), Undo::Impossible("To take it back, delete the key."));
    Ok(Plan { checks, undo, sequel: Sequel::DnsRecord, ..Plan::new(title, done, command, call, "/dkim") })
}

pub(super) async fn finish_form(visit: &Visit) -> Result<Form, Failure> {
    let fields = html! {
        (hidden(visit, "domain", "")) (hidden(visit, "algorithm", ""))
        (tick(visit, "force", "Even if this node does not find the DNS record", "For a network whose DNS differs from the public DNS", false))
    };
    Ok(Form::new(format!("Sign {} with its new key", visit.params.needed("domain")?), fields))
}

pub(super) async fn finish(visit: &Visit) -> Result<Plan, Failure> {
    let (domain, algorithm) = (visit.params.needed("domain")?, visit.params.owned("algorithm"));
    let force = visit.params.text("force") == "true";
    let command = Command::new("dkim rotate")
        .argument(&domain)
        .option("algorithm", &algorithm)
        .switch("finish", true)
        .switch("force", force);
    let (title, done) = (format!("Sign {domain} with its new key"), format!("{domain} is signed with its new key"));
    let call =
        Call::write(rpc::FinishDkimRotation, v1::FinishDkimRotationRequest { domain, algorithm, force, options: None });
    Ok(Plan {
        undo: Undo::Impossible("This cannot be undone."),
        connects: true,
        ..Plan::new(title, done, command, call, "/dkim")
    })
}

pub(super) async fn delete(visit: &Visit) -> Result<Plan, Failure> {
    let (domain, selector) = (visit.params.needed("domain")?, visit.params.needed("selector")?);
    let command = Command::new("dkim delete").argument(&domain).option("selector", &selector);
    let (title, done) = (format!("Delete key {selector} of {domain}"), format!("Key {selector} is deleted"));
    let checks =
        check(Tone::Warning, "Leave its DNS record for a week, so that messages on their way can be verified.");
    let call = Call::write(rpc::DeleteDkimKey, v1::DeleteDkimKeyRequest { domain, selector, options: None });
    Ok(Plan {
        checks,
        undo: Undo::Impossible("The key cannot be restored."),
        ..Plan::new(title, done, command, call, "/dkim")
    })
}
