//! The certificates that devices, browsers and next hops get.

use jiff::Timestamp;
use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, Certificate};

use crate::failure::Failure;
use crate::pages::clients::server::covers;
use crate::ui::command::Command;
use crate::ui::list::{Cell, List};
use crate::ui::parts::{answer, begin, changes};
use crate::ui::text::local;
use crate::visit::{Answer, Page, Visit};

/// The certificate for clients that neither their connector nor their host name leads to another certificate.
pub(crate) const DEFAULT: &str = "default";
const EXPIRES_SOON_SECS: i64 = 30 * 86_400;

pub(crate) async fn all(visit: &Visit) -> Result<Vec<Certificate>, Failure> {
    Ok(visit.ask(rpc::ListCertificates, &v1::ListRequest::default()).await?.certificates)
}

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let all = all(visit).await?;
    let list = List {
        file: "certificates.csv",
        title: "Certificates of the cluster",
        headings: &["Name", "Host names", "Issuer", "Valid until", "State", "Used for", "_Changes"],
        rows: all.iter().map(|certificate| row(visit, certificate, &all)).collect(),
        empty: "There is no certificate, so no connector can offer TLS.",
    };
    let import = changes(visit, "", &[begin("Import a certificate", "/change/import-certificate", &[])]);
    let content = |table| {
        html! {
            div.row { h1 { "Certificates" } div.row.end { (import) } }
            (verdict(&all))
            (table)
            div.row { a.button href="/ca.pem" { "Download the cluster's CA" } }
            (Command::new("tls list"))
        }
    };
    list.answer(visit, |table| Page::new("Certificates", content(table)))
}

fn verdict(all: &[Certificate]) -> Html {
    let Some(first) = all.iter().min_by_key(|certificate| secs_left(certificate)) else { return Html::default() };
    let (name, day) = (&first.name, day(&first.not_after));
    match state(first).0 {
        Tone::Bad => answer(Tone::Bad, &format!("Certificate {name} expired on {day}."), "Replace it."),
        Tone::Warning => {
            answer(Tone::Warning, &format!("Certificate {name} expires on {day}."), "Replace it before then.")
        }
        Tone::Good if all.iter().all(|certificate| certificate.own_ca) => answer(
            Tone::Warning,
            "No certificate is imported.",
            "Devices that check certificates need the cluster's CA, until you import a certificate that they trust.",
        ),
        Tone::Good => answer(Tone::Good, &format!("No certificate expires before {day}."), ""),
    }
}

/// `2 July 2027`.
pub(crate) fn day(time: &str) -> String {
    local(time, "%-d %B %Y")
}

fn secs_left(certificate: &Certificate) -> i64 {
    certificate.not_after.parse().map_or(0, |end: Timestamp| end.as_second() - Timestamp::now().as_second())
}

fn state(certificate: &Certificate) -> (Tone, &'static str) {
    match secs_left(certificate) {
        ..=0 => (Tone::Bad, "expired"),
        1..EXPIRES_SOON_SECS => (Tone::Warning, "expires soon"),
        _ if certificate.own_ca => (Tone::Good, "renews itself"),
        _ => (Tone::Good, "valid"),
    }
}

fn row(visit: &Visit, certificate: &Certificate, all: &[Certificate]) -> Vec<Cell> {
    let Certificate { name, connectors, routes, not_after, .. } = certificate;
    let is_in_default = |host: &String| all.iter().any(|other| other.name == DEFAULT && covers(&other.names, host));
    let clients = if name == DEFAULT {
        "All clients, unless another certificate fits"
    } else if certificate.names.iter().all(is_in_default) {
        "No client by name: they get certificate default"
    } else {
        "Clients that ask for its names"
    };
    let mut users = vec![clients.to_owned()];
    users.extend(connectors.iter().map(|name| format!("connector {name}")));
    users.extend(routes.iter().map(|name| format!("route {name}")));
    let ((tone, word), named) = (state(certificate), [("name", name.as_str())]);
    let buttons =
        [begin("Replace", "/change/import-certificate", &named), begin("Delete", "/change/delete-certificate", &named)];
    vec![
        Cell::text(name),
        Cell::text(certificate.names.join(", ")),
        Cell::text(if certificate.own_ca { "The cluster's CA" } else { &certificate.issuer }),
        Cell::new(not_after, html! { time datetime=(not_after) { (day(not_after)) } }),
        Cell::badge(tone, word),
        Cell::text(users.join(", ")),
        Cell::buttons(&changes(visit, name, &buttons)),
    ]
}
