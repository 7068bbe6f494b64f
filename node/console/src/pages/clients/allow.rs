//! What the page of a device and the change that allows it share: the fields, and the checks before it is allowed.

use maud::{Html, html};
use posthouse_client::connector::{has_unchecked_logins, values};
use posthouse_client::devices::attempt;
use posthouse_client::words::{Tone, is_any};
use posthouse_policy::state::Task;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, Device, ExplainIpRequest};
use posthouse_proto::words::{Decision, RelayScope};
use posthouse_smtp::mail::is_internal;

use crate::failure::Failure;
use crate::ui::forms::Field;
use crate::ui::parts::{check, guard_check};
use crate::ui::text::sentence;
use crate::visit::Visit;

pub(crate) const ENDS: [(&str, &str); 4] =
    [("never", "Never"), ("7d", "In 7 days"), ("90d", "In 90 days"), ("365d", "In a year")];

/// The record of an address, and the nodes that did not answer.
pub(crate) async fn find(visit: &Visit, address: &str) -> Result<(Option<Device>, Vec<String>), Failure> {
    let mut reply = visit
        .ask(rpc::ListDevices, &v1::ListDevicesRequest { client_ip: address.to_owned(), ..Default::default() })
        .await?;
    Ok((reply.devices.pop(), reply.unreachable))
}

/// The connectors that the visitor may add a device to: those for listed clients without a login, the helpdesk's first.
pub(crate) async fn connectors_for_devices(visit: &Visit) -> Result<Vec<v1::Connector>, Failure> {
    let mut all = visit.connectors().await?;
    all.retain(|connector| {
        let is_own = visit.may(Task::ChangeRanges) || visit.visitor.helpdesk_connectors.contains(&connector.name);
        let is_for_all = values(&connector.remote_ip_ranges).iter().any(|range| is_any(range));
        is_own && !is_for_all && connector.enabled != Some(false) && connector.relay() != RelayScope::None
    });
    // Most devices belong where most others are.
    all.sort_by_key(|connector| {
        (
            !visit.visitor.helpdesk_connectors.contains(&connector.name),
            connector.relay() != RelayScope::External,
            connector.old_tls() || has_unchecked_logins(connector),
            std::cmp::Reverse(connector.range_count),
        )
    });
    Ok(all)
}

/// The connector for a device whose form names none: the only one, or that of the helpdesk.
pub(crate) fn usual<'a>(visit: &Visit, connectors: &'a [v1::Connector]) -> Option<&'a v1::Connector> {
    connectors.first().filter(|first| connectors.len() == 1 || visit.visitor.helpdesk_connectors.contains(&first.name))
}

/// Why there is no connector to choose.
pub(crate) fn no_connector(visit: &Visit) -> Html {
    html! {
        @if visit.may(Task::ChangeRanges) {
            p { "No connector for listed devices would accept it. An admin can " a href="/change/new-connector" { "create a connector" } "." }
        } @else {
            p { "None of the connectors that the helpdesk may add to would accept it. An admin lists them in the setting " code { "helpdesk_connectors" } "." }
        }
    }
}

/// The note is never filled in from the EHLO name, which the device chose.
pub(crate) fn allow_fields(visit: &Visit, connectors: &[v1::Connector]) -> Html {
    let mut choices: Vec<(&str, &str)> =
        connectors.iter().map(|connector| (connector.name.as_str(), connector.name.as_str())).collect();
    if connectors.len() > 1 && usual(visit, connectors).is_none() {
        choices.insert(0, ("", "Choose…"));
    }
    html! {
        @if !choices.is_empty() { (Field { choices: &choices, ..Field::new("connector", "Connector", "") }.needed().show(visit)) }
        (Field::new("note", "What it is", "").needed().show(visit))
        (Field::new("ticket", "Ticket", "").show(visit))
        (Field { choices: &ENDS, ..Field::new("expires", "Ends", "") }.show(visit))
    }
}

/// Whether the connector would help the device, and whether it is a single device.
pub(crate) async fn device_checks(
    visit: &Visit,
    address: &str,
    device: Option<&Device>,
    connector: &str,
) -> Result<Html, Failure> {
    let refusal = device.and_then(|device| device.last_refusal.as_ref());
    let request =
        ExplainIpRequest { in_connector: connector.to_owned(), this_node_only: true, ..attempt(address, refusal) };
    let tried = visit.ask(rpc::ExplainIp, &request).await.ok().filter(|_| refusal.is_some());
    let connector = visit.connector(connector).await?;
    let domains = values(&connector.allowed_recipient_domains).join(", ");
    let whom = match connector.relay() {
        RelayScope::External if domains.is_empty() => "anyone",
        RelayScope::External => &domains,
        RelayScope::Internal => "the accepted domains",
        _ => "",
    };
    // The service warns of a public address that was never seen.
    let is_public = device.is_some() && address.parse().is_ok_and(|own| !is_internal(own));
    Ok(html! {
        @if is_public { (check(Tone::Warning, "This is no address of a private network. Check that it belongs to your organization.")) }
        @match &tried {
            Some(tried) if tried.verdict() == Decision::Accept => (check(Tone::Good, &format!("With connector {}, its last attempt would have been accepted.", connector.name))),
            Some(tried) => (check(Tone::Bad, &format!("With connector {}, its last attempt would still be refused: {}", connector.name, sentence(&tried.why)))),
            None => {},
        }
        @match device {
            Some(device) if device.is_shared => (check(Tone::Bad, "Many names and senders were seen at this address. All devices behind it would get these rights.")),
            Some(_) => (check(Tone::Good, "Few names and senders were seen at this address, so it seems to be one device.")),
            None => (check(Tone::Warning, "No node has seen this address yet. Check it on the device.")),
        }
        @if !whom.is_empty() { (check(Tone::Warning, &format!("From then on, {address} may send to {whom} without a login."))) }
    })
}

/// The checks beside the button of a refused device: those of the review, with a dry run.
pub(crate) async fn preview(
    visit: &Visit,
    address: &str,
    device: Option<&Device>,
    connector: &str,
) -> Result<Html, Failure> {
    let (ranges, note) = (vec![address.to_owned()], "a device".to_owned());
    let options = Some(v1::WriteOptions { dry_run: true, ..Default::default() });
    let request =
        v1::AddAllowlistEntriesRequest { connector: connector.to_owned(), ranges, note, options, ..Default::default() };
    let (checks, tried) =
        tokio::join!(device_checks(visit, address, device, connector), visit.ask(rpc::AddAllowlistEntries, &request));
    Ok(html! {
        (checks?)
        @match tried {
            Ok(v1::WriteReply { guard: Some(guard), .. }) => (guard_check(&guard)),
            Ok(_) => {},
            Err(failure) => (check(Tone::Bad, &format!("{} {}", sentence(&failure.problem.message), sentence(&failure.problem.cause)))),
        }
    })
}
