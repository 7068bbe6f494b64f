//! Reads the parts that the requests of several subjects have: limits, ids, addresses, periods and names.

use posthouse_client::range_list;
use posthouse_policy::connector::RemoteIpRange;
use posthouse_policy::state::{Feature, StateView};
use posthouse_proto::problem::{Exit, code};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{AddressError, AddressFilter, Domain};
use posthouse_storage::spool::MessageId;
use tonic::Status;

use crate::context::Context;
use crate::problem::{not_found, problem, reject, status};

/// Rows returned by default.
const LIMIT_DEFAULT: usize = 100;

/// Most rows returned.
pub(crate) const LIMIT_MAX: usize = 10_000;

pub(crate) fn limit(wanted: u32) -> usize {
    match wanted {
        0 => LIMIT_DEFAULT,
        wanted => (wanted as usize).min(LIMIT_MAX),
    }
}

pub(crate) fn ids(texts: &[String]) -> Result<Vec<MessageId>, Status> {
    texts
        .iter()
        .map(|text| {
            text.parse().map_err(|_| {
                reject("PH-QUEUE-002", format!("\"{text}\" is not a message id"), "an id has 13 letters and digits")
            })
        })
        .collect()
}

/// The time so many seconds ago, in Unix milliseconds.
pub(crate) fn ago(secs: u64) -> i64 {
    now_ms().saturating_sub(i64::try_from(secs).unwrap_or(i64::MAX).saturating_mul(1000))
}

/// Reads the domain filter, if there is one.
pub(crate) fn domain(name: &str) -> Result<Option<Domain>, Status> {
    let read = (!name.is_empty()).then(|| Domain::parse_utf8(name)).transpose();
    read.map_err(|error| reject("PH-QUEUE-004", format!("\"{name}\" is not a domain"), error))
}

/// Reads the recipient filter, if there is one.
pub(crate) fn recipients(text: &str) -> Result<Option<AddressFilter>, Status> {
    address_filter(text, AddressFilter::recipient, "name a@partner.example, or @partner.example for everybody there")
}

/// Reads the sender filter, if there is one.
pub(crate) fn senders(text: &str) -> Result<Option<AddressFilter>, Status> {
    let example = "name scan@corp.example, @corp.example for everybody there, or '<>' for reports";
    address_filter(text, AddressFilter::sender, example)
}

/// Refuses invalid text: it would match no message and look like an empty result.
fn address_filter(
    text: &str,
    read: impl Fn(&str) -> Result<AddressFilter, AddressError>,
    example: &str,
) -> Result<Option<AddressFilter>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    read(text).map(Some).map_err(|error| {
        let message = format!("\"{text}\" is neither an address nor @DOMAIN");
        status(problem(Exit::Usage, "PH-QUEUE-014", message, error, example))
    })
}

/// Reads the filters for sender and recipient, which may be patterns.
pub(crate) fn addresses(
    sender: &str,
    recipient: &str,
) -> Result<(Option<AddressFilter>, Option<AddressFilter>), Status> {
    let sender = AddressFilter::pattern(sender).map_or_else(|| senders(sender), |found| Ok(Some(found)))?;
    let recipient = AddressFilter::pattern(recipient).map_or_else(|| recipients(recipient), |found| Ok(Some(found)))?;
    Ok((sender, recipient))
}

/// As [`addresses`], for accepted messages.
pub(crate) fn message_addresses(
    sender: &str,
    recipient: &str,
) -> Result<(Option<AddressFilter>, Option<AddressFilter>), Status> {
    // A recipient such as `root` is stored with the domain that it was given.
    let is_name = recipient.starts_with(char::is_alphanumeric)
        && !recipient.contains(['@', '*', '.', ' '])
        && !recipient.eq_ignore_ascii_case("postmaster");
    let recipient = format!("{recipient}{}", if is_name { "@*" } else { "" });
    addresses(sender, &recipient)
}

/// Refuses `what` while a member may not know it.
pub(crate) fn needs_new_nodes(context: &Context, what: &str) -> Result<(), Status> {
    if context.view().state.has(Feature::MessageFilters) {
        return Ok(());
    }
    Err(reject("PH-RAFT-007", format!("{what} needs a finished upgrade"), "older nodes would ignore it"))
}

/// Reads the source filter, if there is one.
pub(crate) fn source(text: &str) -> Result<Option<RemoteIpRange>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    range_list::range(text)
        .map(|parsed| Some(parsed.range))
        .map_err(|error| reject("PH-SESS-002", format!("\"{text}\" is not an address or a range"), error))
}

/// Refuses an unknown connector name; an empty name means all connectors.
pub(crate) fn check_connector(view: &StateView, name: &str) -> Result<(), Status> {
    if name.is_empty() || view.state.connectors.contains_key(name) {
        return Ok(());
    }
    Err(not_found(code::CONNECTOR_NOT_FOUND, "connector", name))
}

pub(crate) fn known_route(context: &Context, route: &str) -> Result<(), Status> {
    let is_known = context.view().state.routes.contains_key(route);
    if is_known { Ok(()) } else { Err(not_found(code::ROUTE_NOT_FOUND, "route", route)) }
}
