//! Changes of a connector's ranges: allowing one device, with its checks, and lists of ranges.

use jiff::Timestamp;
use maud::html;
use posthouse_client::shortcuts::Template;
use posthouse_client::words::{Tone, is_any};
use posthouse_client::{InputError, parse, range_list};
use posthouse_policy::advice::WarningKind;
use posthouse_policy::state::Task;
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_proto::v1::configuration_change::Change;

use super::call::Call;
use super::plan::{Form, Plan, Sequel, write_options};
use crate::failure::Failure;
use crate::pages::clients::allow::{
    ENDS, allow_fields, connectors_for_devices, device_checks, find, no_connector, usual,
};
use crate::params::url;
use crate::pasted::ip_address;
use crate::ui::command::Command;
use crate::ui::forms::{Field, hidden};
use crate::ui::parts::check;
use crate::ui::text::{count, sentence};
use crate::visit::Visit;

pub(super) const RANGES_HINT: &str = "one on each line: 10.20.31.7, 10.20.31.0/26 or 10.20.31.7-10.20.31.9";

pub(super) async fn allow_form(visit: &Visit) -> Result<Form, Failure> {
    let connectors = connectors_for_devices(visit).await?;
    let fields = html! {
        p.muted { "A device with a fixed address needs no login: its address is added to a connector." }
        @if connectors.is_empty() && !visit.may(Task::Administer) { (no_connector(visit)) }
        div.form { (Field::new("address", "Its IP address", "").needed().show(visit)) (allow_fields(visit, &connectors)) }
    };
    Ok(Form::new("Add a device", fields))
}

pub(super) async fn allow(visit: &Visit) -> Result<Plan, Failure> {
    let cause = "write one IP address, such as 10.20.31.7; the page of a connector takes ranges";
    let address = ip_address(visit.params.text("address"));
    let address = address.ok_or_else(|| Failure::invalid("the address is not valid", cause))?.to_string();
    let cause = "say what the device is, so that others can tell later whether it is still needed";
    visit.params.needed("note").map_err(|_| Failure::invalid("\"What it is\" is empty", cause))?;
    let connector = match visit.params.text("connector") {
        "" => match connectors_for_devices(visit).await?.as_slice() {
            [] if visit.may(Task::Administer) => return first_device(visit, address),
            all => usual(visit, all)
                .ok_or_else(|| Failure::invalid("no connector is chosen", "choose the connector for this device"))?
                .name
                .clone(),
        },
        named => named.to_owned(),
    };
    let (request, command) = adding(visit, &connector, vec![address.clone()])?;
    let around = v1::ListAllowlistEntriesRequest { containing: address.clone(), ..Default::default() };
    let ((device, _), around) = tokio::try_join!(find(visit, &address), visit.ask(rpc::ListAllowlistEntries, &around))?;
    let around = around.entries.into_iter().filter(|entry| !is_any(&entry.range));
    let around: Vec<String> = around.map(|entry| format!("{} of connector {}", entry.range, entry.connector)).collect();
    let listed = (!around.is_empty()).then(|| format!("{address} is listed already, in {}", around.join(" and ")));
    let checks = html! {
        @if let Some(listed) = &listed { (check(Tone::Warning, &sentence(listed))) }
        (device_checks(visit, &address, device.as_ref(), &connector).await?)
    };
    Ok(Plan { checks, ..allowing(address, command, Call::write(rpc::AddAllowlistEntries, request)) })
}

fn allowing(address: String, command: Command, call: Call) -> Plan {
    let (title, done) = (format!("Allow {address}"), format!("{address} is allowed"));
    let plan = Plan::new(title, done, command, call, url("/devices", &[("address", &address)]));
    Plan { sequel: Sequel::DeviceCard(address), ..plan }
}

/// A new cluster has no connector for listed devices, so the first device brings it.
fn first_device(visit: &Visit, address: String) -> Result<Plan, Failure> {
    let name = "devices";
    let (note, then) = adding(visit, name, vec![address.clone()])?;
    let command =
        Command::new("connector create").argument(name).option("template", "anonymous-relay").option("from", &address);
    let remote_ip_ranges = Some(v1::StringList { values: vec![address.clone()] });
    let connector =
        Some(v1::Connector { name: name.to_owned(), remote_ip_ranges, ..Template::AnonymousRelay.connector()? });
    let options = Some(write_options(visit)?);
    let create = v1::PutConnectorRequest { connector, create: true, options: options.clone() };
    let call = Call::Atomic(vec![
        Change::PutConnector(create),
        Change::AddAllowlistEntries(v1::AddAllowlistEntriesRequest { options, ..note }),
    ]);
    let checks =
        check(Tone::Warning, &format!("The devices in the new connector {name} may send to anyone without a login."));
    Ok(Plan {
        checks,
        expected: Some(WarningKind::ListedAlready),
        first_command: Some(command),
        ..allowing(address, then, call)
    })
}

fn adding(
    visit: &Visit,
    connector: &str,
    ranges: Vec<String>,
) -> Result<(v1::AddAllowlistEntriesRequest, Command), Failure> {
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
    Ok((request, command))
}

/// The ranges of a pasted list.
pub(super) fn pasted(visit: &Visit) -> Result<Vec<String>, Failure> {
    let what = "the list of addresses is not valid";
    range_list::parse(&visit.params.needed("ranges")?)
        .map_err(|cause| InputError::new(Exit::Invalid, code::RANGE_INVALID, what, cause, "").into())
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
    Ok(Form::new(format!("Add ranges to {connector}"), fields))
}

pub(super) async fn add(visit: &Visit) -> Result<Plan, Failure> {
    let (connector, ranges) = (visit.params.needed("connector")?, pasted(visit)?);
    let what = count(ranges.len() as u64, "range");
    let (request, command) = adding(visit, &connector, ranges)?;
    let (title, done) = (format!("Add {what} to {connector}"), format!("Added {what} to {connector}"));
    let checks = html! { @if visit.params.text("ranges").contains('#') {
        (check(Tone::Warning, "The text behind # is not kept. Each range gets the note of the field \"What they are\"."))
    } };
    let call = Call::write(rpc::AddAllowlistEntries, request);
    Ok(Plan { checks, ..Plan::new(title, done, command, call, url("/connector", &[("name", &connector)])) })
}

pub(super) async fn remove(visit: &Visit) -> Result<Plan, Failure> {
    let (connector, range) = (visit.params.needed("connector")?, visit.params.needed("range")?);
    let command = Command::new("allowlist remove").argument(&connector).argument(&range);
    let (title, done) = (format!("Remove {range} from {connector}"), format!("Removed {range} from {connector}"));
    let back = url("/connector", &[("name", &connector)]);
    let checks = check(Tone::Warning, &format!("Devices at {range} get the connector with the next wider range then."));
    let call = Call::write(
        rpc::RemoveAllowlistEntries,
        v1::RemoveAllowlistEntriesRequest { connector, ranges: vec![range], options: None },
    );
    Ok(Plan { checks, ..Plan::new(title, done, command, call, back) })
}
