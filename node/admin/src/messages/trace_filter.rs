//! The conditions that only a trace has: a period, words in any field, the name of a device, and what a report counts.

use std::net::{IpAddr, Ipv4Addr};

use posthouse_proto::v1::{MessageTraceRequest, TracedMessage};
use posthouse_runtime::search_words::{SearchTerm, SearchWords};
use posthouse_storage::journal::DAY_MS;
use posthouse_storage::spool::{AnyPart, DevicePart, RecipientEnd, TrackingFilter};
use tonic::Status;

use crate::context::Context;
use crate::input::{ago, limit};
use crate::problem::reject;
use crate::records::device_names;
use crate::records::reading::Reading;

/// How long before an event its message is looked for.
pub(super) const WAITED_MAX_MS: i64 = 7 * DAY_MS;

/// Adds the conditions of `request` to those of its `letters`.
pub(super) async fn narrowed(
    context: &Context,
    request: &MessageTraceRequest,
    mut filter: TrackingFilter,
) -> Result<TrackingFilter, Status> {
    let since_secs = if request.since_secs == 0 { 24 * 3600 } else { request.since_secs };
    let (since_ms, until_ms) =
        (request.since_ms.unwrap_or_else(|| ago(since_secs)).max(0), request.until_ms.map(|ms| ms.max(0)));
    filter.end = match request.counted.as_str() {
        "" | "accepted" if request.slower_than_ms.or(request.within_ms).is_none() => None,
        word @ ("delivered" | "failed") => Some(RecipientEnd {
            is_delivery: word == "delivered",
            at_ms: since_ms..until_ms.unwrap_or(i64::MAX),
            took_ms: request.slower_than_ms.map_or(0, |ms| ms.saturating_add(1))
                ..=request.within_ms.unwrap_or(u64::MAX),
        }),
        word => {
            let cause = "it is delivered or failed; without a time to delivery also accepted";
            return Err(reject("PH-TRACE-002", format!("counted cannot be \"{word}\""), cause));
        }
    };
    filter.is_counted = !request.counted.is_empty();
    filter.since_ms = filter.since_ms.max(Some(if filter.end.is_some() { since_ms - WAITED_MAX_MS } else { since_ms }));
    filter.before_ms = filter.before_ms.into_iter().chain(until_ms).min();
    filter.limit = limit(request.limit);

    let words = SearchWords::parse(&request.text);
    let device = request.device.trim().to_lowercase();
    if words.terms().is_empty() && device.is_empty() {
        return Ok(filter);
    }
    let mut reading = Reading::begin(context, request.this_node_only).await;
    let last_names = device_names::all(context, &mut reading).await;
    if !device.is_empty() {
        filter.device = Some(device_part(&SearchTerm::part(&device), &last_names));
    }
    let is_for_subjects = !request.without_subjects;
    filter.words =
        words.terms().iter().map(|word| AnyPart { text: device_part(word, &last_names), is_for_subjects }).collect();
    Ok(filter)
}

fn device_part(part: &SearchTerm, last_names: &[(IpAddr, String)]) -> DevicePart {
    let matching = last_names.iter().filter(|(_, searched)| part.is_in(searched));
    DevicePart { part: part.clone(), by_last_name: matching.map(|(address, _)| *address).collect() }
}

/// Whether a message has all terms of the search, of which its node was given only one word.
pub(super) fn has_terms(filter: &TrackingFilter, message: &TracedMessage) -> bool {
    let device = message.client_ip.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    // The first event has the addresses before aliases and rewriting.
    let originals = message.events.first().map(|event| &event.detail);
    let names = [&message.sender, &message.header_sender, &message.user, &message.connector];
    let names = names.into_iter().chain(&message.recipients).chain(originals).map(String::as_str);
    let has_term = |term: &AnyPart| {
        term.is_in(device, &message.helo, &message.subject, names.clone()) || term.is_message_id(&message.message_id)
    };
    filter.words.iter().all(has_term)
}
