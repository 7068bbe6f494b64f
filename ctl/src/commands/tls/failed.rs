//! `tls check --failed`: the clients whose handshakes failed, and the commands after which they can send.

use std::collections::BTreeSet;
use std::time::Duration;

use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    Connector, ExplainIpRequest, FailedHandshake, ListCertificatesReply, ListConnectorsReply,
    ListFailedHandshakesReply, ListFailedHandshakesRequest, ListRequest,
};
use posthouse_proto::words::Need;

use crate::commands::connector::lookup::connectors;
use crate::commands::shared::exceptions::print_remedies;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Rows, ago, or_dash};

/// Remedies that are printed below the table.
const REMEDIES_MAX: usize = 5;

/// Lists the failed handshakes of the time `since`.
pub(super) async fn run(since: Duration, weak_only: bool, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let request = ListFailedHandshakesRequest { since_secs: since.as_secs().max(1), weak_only, this_node_only: false };
    let reply: ListFailedHandshakesReply = client.read(rpc::ListFailedHandshakes, &request).await?;
    console.out.list("tls-failed-handshakes", &reply, "handshakes", "source", || rows(&reply.handshakes))?;
    for node in &reply.unreachable {
        output::note(&format!("! {node} does not answer; its failed handshakes are missing"));
    }
    // The list is the answer, also without remedies.
    if !reply.handshakes.is_empty()
        && let Ok(ListConnectorsReply { connectors, .. }) = connectors(&mut client).await
        && let Ok(tls) = client.read(rpc::ListCertificates, &ListRequest::default()).await
    {
        let mut seen = BTreeSet::new();
        let remedies = reply.handshakes.iter().filter_map(|handshake| remedy(handshake, &connectors, &tls));
        remedies.filter(|remedy| seen.insert(remedy.clone())).take(REMEDIES_MAX).for_each(|text| output::note(&text));
    }
    let too_old = reply.handshakes.iter().filter(|handshake| handshake.needs() == Need::OldTls);
    let attempts = too_old.map(|handshake| ExplainIpRequest {
        ip: handshake.source.clone(),
        port: handshake.port,
        old_tls: true,
        ..ExplainIpRequest::default()
    });
    print_remedies(&mut client, attempts).await;
    let found = reply.handshakes.iter().any(|handshake| handshake.weak || !weak_only);
    Ok(match (reply.unreachable.is_empty(), found) {
        (false, _) => Exit::Unreachable,
        (true, true) => Exit::No,
        (true, false) => Exit::Done,
    })
}

fn remedy(handshake: &FailedHandshake, connectors: &[Connector], tls: &ListCertificatesReply) -> Option<String> {
    let connector = connectors.iter().find(|connector| connector.name == handshake.connector)?;
    let FailedHandshake { source, port, .. } = handshake;
    match needed_key_type(handshake) {
        Some(key_type) => Some(other_key(connector, key_type, tls)),
        _ if !handshake.weak || handshake.needs() == Need::OldTls => None,
        _ if tls.endpoints.iter().any(|endpoint| endpoint.port == *port && endpoint.implicit_tls) => {
            Some(format!("{source} is too old for port {port}, which always has TLS: set it to port 25 or 587"))
        }
        _ => Some(format!(
            "{source} is too old even for old TLS. To serve it without TLS, with the rights that it has:\n  {}",
            without_tls(source, connector, connectors).join("\n  ")
        )),
    }
}

/// The type of key with which a client would work.
fn needed_key_type(handshake: &FailedHandshake) -> Option<&'static str> {
    ["rsa", "ecdsa"].into_iter().find(|key_type| *key_type == handshake.needs_key_type)
}

/// How the clients of a connector get a certificate with this type of key.
fn other_key(connector: &Connector, key_type: &str, tls: &ListCertificatesReply) -> String {
    let named: Vec<_> = tls.certificates.iter().filter(|found| found.connectors.contains(&connector.name)).collect();
    let presented = if named.is_empty() { tls.certificates.iter().collect() } else { named };
    let needs = format!("Clients of connector \"{}\" need an {} certificate", connector.name, key_type.to_uppercase());
    match presented.iter().find(|found| found.name == "default").or_else(|| presented.first()) {
        Some(own) if own.own_ca => {
            let issue = command!(
                "posthousectl tls issue",
                format!("{}-{key_type}", own.name),
                "--key-type",
                key_type,
                "--smtp-name",
                own.names.join(",")
            );
            format!("{needs}. To add one beside the present certificate:\n  {issue}")
        }
        _ => format!(
            "{needs}. Order one for the same names from your CA, and add it beside the present certificate:\n  posthousectl tls import NEW-NAME --cert FILE"
        ),
    }
}

/// The commands after which `source` is a client of a connector like `connector` that offers no TLS.
fn without_tls(source: &str, connector: &Connector, connectors: &[Connector]) -> Vec<String> {
    let (name, twin) = (&connector.name, format!("{}-no-tls", connector.name));
    let is_listed = connector.remote_ip_ranges.iter().flat_map(|list| &list.values).any(|range| range == source);
    if is_listed && connector.range_count == 1 {
        return vec![command!("posthousectl connector set", name, "--tls off").to_string()];
    }
    let add = if connectors.iter().any(|other| other.name == twin) {
        command!("posthousectl allowlist add", twin, source)
    } else {
        command!("posthousectl connector create", twin, "--like", name, "--from", source, "--tls off")
    };
    // Two connectors on one port cannot have the same range.
    let remove = is_listed.then(|| command!("posthousectl allowlist remove", name, source));
    remove.iter().chain([&add]).map(ToString::to_string).collect()
}

fn rows(handshakes: &[FailedHandshake]) -> Rows {
    let mut rows =
        Rows::new(&["CLIENT", "PORT", "OFFERED", ">TIMES", "LAST", "ERROR", "+CONNECTOR", "+NAME", "+FIRST", "+NODE"]);
    for handshake in handshakes {
        rows.push([
            handshake.source.clone(),
            handshake.port.to_string(),
            or_dash(&handshake.offered.join(", ")),
            handshake.count.to_string(),
            ago(&handshake.last_at),
            handshake.error.clone(),
            or_dash(&handshake.connector),
            or_dash(&handshake.server_name),
            ago(&handshake.first_at),
            handshake.node.clone(),
        ]);
    }
    rows
}
