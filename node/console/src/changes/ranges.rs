//! Changes of a connector's ranges: allowing one device, with its checks, and lists of ranges.

use std::net::IpAddr;

use jiff::Timestamp;
use maud::{Markup, html};
use posthouse_client::connector::values;
use posthouse_client::words::{Tone, is_any};
use posthouse_client::{parse, range_list};
use posthouse_policy::state::Task;
use posthouse_proto::v1;
use posthouse_smtp::mail::is_internal;

use super::call::{Call, Outcome};
use super::plan::{Form, Plan};
use super::steps::guard_check;
use crate::failure::Failure;
use crate::pages::device::{self, attempt};
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{Field, hidden};
use crate::ui::parts::check;
use crate::ui::text::{count, sentence};
use crate::visit::{Visit, call};

const ENDS: [(&str, &str); 4] = [("never", "Never"), ("7d", "In 7 days"), ("90d", "In 90 days"), ("365d", "In a year")];
pub(super) const RANGES_HINT: &str = "one on each line: 10.20.31.7, 10.20.31.0/26 or 10.20.31.7-10.20.31.9";

/// The connectors that the visitor may add a device to: those for listed clients without a login, the relaying first.
pub(crate) async fn connectors_for_devices(visit: &Visit) -> Result<Vec<v1::Connector>, Failure> {
    let mut all = visit.connectors().await?;
    all.retain(|connector| {
        let is_own = visit.may(Task::ChangeRanges) || visit.visitor.helpdesk_connectors.contains(&connector.name);
        let is_for_all = values(&connector.remote_ip_ranges).iter().any(|range| is_any(range));
        is_own && !is_for_all && connector.enabled != Some(false) && connector.relay != "none"
    });
    // Most devices belong where most others are.
    all.sort_by_key(|connector| (connector.relay != "external", std::cmp::Reverse(connector.range_count)));
    Ok(all)
}

/// Why there is no connector to choose.
pub(crate) fn no_connector(visit: &Visit) -> Markup {
    html! {
        @if visit.may(Task::ChangeRanges) {
            p { "No connector for listed devices would accept it. An admin can " a href="/change/new-connector" { "create a connector" } "." }
        } @else {
            p { "None of the connectors that the helpdesk may add to would accept it. An admin lists them in the setting " code { "helpdesk_connectors" } "." }
        }
    }
}

/// The note is never filled in from the EHLO name, which the device chose.
pub(crate) fn allow_fields(visit: &Visit, connectors: &[v1::Connector]) -> Markup {
    let choices: Vec<(&str, &str)> =
        connectors.iter().map(|connector| (connector.name.as_str(), connector.name.as_str())).collect();
    html! {
        (Field { choices: &choices, ..Field::new("connector", "Connector", "") }.show(visit))
        (Field::new("note", "What it is", "").needed().show(visit))
        (Field::new("ticket", "Ticket", "").show(visit))
        (Field { choices: &ENDS, ..Field::new("expires", "Ends", "") }.show(visit))
    }
}

pub(super) async fn allow_form(visit: &Visit) -> Result<Form, Failure> {
    let connectors = connectors_for_devices(visit).await?;
    let fields = html! {
        p.muted { "A device with a fixed address needs no login: its address is added to a connector." }
        @if connectors.is_empty() { (no_connector(visit)) }
        div.form { (Field::new("address", "Its IP address", "").needed().show(visit)) (allow_fields(visit, &connectors)) }
    };
    Ok(Form { title: "Add a device".to_owned(), fields })
}

pub(super) async fn allow(visit: &Visit) -> Result<Plan, Failure> {
    let cause = "write one IP address, such as 10.20.31.7; the page of a connector takes ranges";
    let address: IpAddr =
        visit.params.text("address").parse().map_err(|_| Failure::invalid("the address is not valid", cause))?;
    let (address, connector) = (address.to_canonical().to_string(), visit.params.needed("connector")?);
    let cause = "say what the device is, so that others can tell later whether it is still needed";
    visit.params.needed("note").map_err(|_| Failure::invalid("\"What it is\" is empty", cause))?;
    let (call, command) = adding(visit, &connector, vec![address.clone()])?;
    let around = v1::ListAllowlistEntriesRequest { containing: address.clone(), ..Default::default() };
    let ((device, _), around) =
        tokio::try_join!(device::find(visit, &address), call!(visit, list_allowlist_entries, around))?;
    let around = around.entries.into_iter().filter(|entry| !is_any(&entry.range));
    let around: Vec<String> = around.map(|entry| format!("{} of connector {}", entry.range, entry.connector)).collect();
    let listed = (!around.is_empty()).then(|| format!("{address} is listed already, in {}", around.join(" and ")));
    let checks = html! {
        @if let Some(listed) = &listed { (check(Tone::Warning, &sentence(listed))) }
        (device_checks(visit, &address, device.as_ref(), &connector).await?)
    };
    let (title, done) = (format!("Allow {address}"), format!("{address} is allowed"));
    Ok(Plan { checks, ..Plan::new(title, done, command, call, url("/devices", &[("address", &address)])) })
}

/// Whether the connector would help the device, and whether it is a single device.
async fn device_checks(
    visit: &Visit,
    address: &str,
    device: Option<&v1::Device>,
    connector: &str,
) -> Result<Markup, Failure> {
    let refusal = device.and_then(|device| device.last_refusal.as_ref());
    let request =
        v1::ExplainIpRequest { in_connector: connector.to_owned(), this_node_only: true, ..attempt(address, refusal) };
    let tried = call!(visit, explain_ip, request).await.ok().filter(|_| refusal.is_some());
    let connector = visit.connector(connector).await?;
    let domains = values(&connector.allowed_recipient_domains).join(", ");
    let whom = match connector.relay.as_str() {
        "external" if domains.is_empty() => "anyone",
        "external" => &domains,
        "internal" => "the accepted domains",
        _ => "",
    };
    // The service warns of a public address that was never seen.
    let is_public = device.is_some() && address.parse().is_ok_and(|own| !is_internal(own));
    Ok(html! {
        @if is_public { (check(Tone::Warning, "This is no address of a private network. Check that it belongs to your organization.")) }
        @match &tried {
            Some(tried) if tried.verdict == "accept" => (check(Tone::Good, &format!("With connector {}, its last attempt would have been accepted.", connector.name))),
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
    device: Option<&v1::Device>,
    connector: &str,
) -> Result<Markup, Failure> {
    let (ranges, note) = (vec![address.to_owned()], "a device".to_owned());
    let call = Call::AddRanges(v1::AddAllowlistEntriesRequest {
        connector: connector.to_owned(),
        ranges,
        note,
        ..Default::default()
    });
    let options = v1::WriteOptions { dry_run: true, ..Default::default() };
    let (checks, tried) = tokio::join!(device_checks(visit, address, device, connector), call.make(visit, options));
    Ok(html! {
        (checks?)
        @match tried {
            Ok(Outcome::Written(v1::WriteReply { guard: Some(guard), .. }, _)) => (guard_check(&guard)),
            Ok(_) => {},
            Err(failure) => (check(Tone::Bad, &format!("{} {}", sentence(&failure.problem.message), sentence(&failure.problem.cause)))),
        }
    })
}

fn adding(visit: &Visit, connector: &str, ranges: Vec<String>) -> Result<(Call, Command), Failure> {
    let (params, now) = (&visit.params, Timestamp::now());
    let expires = params.text("expires");
    let end = Some(expires).filter(|text| !text.is_empty()).map(parse::expiry).transpose();
    let end = end.map_err(|cause| Failure::invalid("the end is not valid", cause))?;
    let secs = |at: Timestamp| u64::try_from(at.as_second() - now.as_second()).ok().filter(|secs| *secs > 0);
    let past = || Failure::invalid("the end is not valid", "it has passed");
    let expires_in_secs = end.map(|end| end.at(now).map_or(Ok(0), |at| secs(at).ok_or_else(past))).transpose()?;
    let command =
        ranges.iter().fold(Command::new("allowlist add").argument(connector), |command, range| command.argument(range));
    let (note, ticket) = (params.owned("note"), params.owned("ticket"));
    let command = command.option("note", &note).option("ticket", &ticket).option("expires", expires);
    let request = v1::AddAllowlistEntriesRequest {
        connector: connector.to_owned(),
        ranges,
        note,
        ticket,
        expires_in_secs,
        ..Default::default()
    };
    Ok((Call::AddRanges(request), command))
}

/// The ranges of a pasted list.
pub(super) fn pasted(visit: &Visit) -> Result<Vec<String>, Failure> {
    range_list::parse(&visit.params.needed("ranges")?)
        .map_err(|cause| Failure::invalid("the list of addresses is not valid", cause))
}

pub(super) async fn add_form(visit: &Visit) -> Result<Form, Failure> {
    let connector = visit.connector(&visit.params.needed("connector")?).await?.name;
    let fields = html! {
        (hidden(visit, "connector", ""))
        div.form {
            (Field { has_lines: true, ..Field::new("ranges", "Addresses", RANGES_HINT) }.needed().show(visit))
            (Field::new("note", "What they are", "").show(visit))
            (Field::new("ticket", "Ticket", "").show(visit))
            (Field { choices: &ENDS, ..Field::new("expires", "Ends", "") }.show(visit))
        }
    };
    Ok(Form { title: format!("Add ranges to {connector}"), fields })
}

pub(super) async fn add(visit: &Visit) -> Result<Plan, Failure> {
    let (connector, ranges) = (visit.params.needed("connector")?, pasted(visit)?);
    let what = count(ranges.len() as u64, "range");
    let (call, command) = adding(visit, &connector, ranges)?;
    let (title, done) = (format!("Add {what} to {connector}"), format!("Added {what} to {connector}"));
    Ok(Plan::new(title, done, command, call, url("/connector", &[("name", &connector)])))
}

pub(super) async fn remove(visit: &Visit) -> Result<Plan, Failure> {
    let (connector, range) = (visit.params.needed("connector")?, visit.params.needed("range")?);
    let command = Command::new("allowlist remove").argument(&connector).argument(&range);
    let (title, done) = (format!("Remove {range} from {connector}"), format!("Removed {range} from {connector}"));
    let back = url("/connector", &[("name", &connector)]);
    let checks = check(Tone::Warning, &format!("Devices at {range} get the connector with the next wider range then."));
    let call = Call::RemoveRanges(v1::RemoveAllowlistEntriesRequest { connector, ranges: vec![range], options: None });
    Ok(Plan { checks, ..Plan::new(title, done, command, call, back) })
}
