//! A search of messages and refusals by the fields of a page. Addresses have no index, so it has a time limit, and says
//! where to go on.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures_util::future::{OptionFuture, try_join_all};
use jiff::{SignedDuration, Timestamp};
use maud::{Html, html};
use posthouse_client::messages::refusals_like;
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    self, LetterFilter, ListRefusalsRequest, MessageTraceReply, MessageTraceRequest, Refusal, TracedMessage,
};
use posthouse_proto::words::GapCause;
use tokio::time::Instant;

use super::period::{self, MINUTE, shown, written};
use crate::failure::Failure;
use crate::pasted::address_in;
use crate::ui::command::Command;
use crate::ui::parts::{answered, record_gaps};
use crate::ui::text::moment;
use crate::visit::{ROWS, Visit};

/// No further round begins after this time. A round takes up to a second, so a search ends after about two.
const LAST_ROUND: Duration = Duration::from_millis(1100);
const REFUSED: &str = "refused";
const STATES: [(&str, &str); 10] = [
    ("", "Any"),
    ("delivered", "Delivered"),
    ("queued", "Queued"),
    ("held", "Held"),
    ("deferred", "Deferred"),
    ("failed", "Failed"),
    ("partial", "Partly failed"),
    ("kept", "Failed and kept"),
    ("lost", "Lost with a disk"),
    (REFUSED, "Refused"),
];

/// What the fields of a page ask for.
#[derive(Clone)]
pub(super) struct Search {
    pub(super) filter: LetterFilter,
    /// Without its filter.
    pub(super) request: MessageTraceRequest,
    /// A sender or a recipient.
    pub(super) address: String,
    /// `None`: any time.
    pub(super) since: Option<Timestamp>,
    pub(super) until: Option<Timestamp>,
    /// The beginning for an address or a command. An age stays an age.
    pub(super) since_text: String,
    /// Where an earlier page has ended.
    pub(super) before: String,
}

#[derive(Default)]
pub(super) struct Found {
    /// The newest first, as the refusals.
    pub(super) messages: Vec<TracedMessage>,
    /// One of each device, unless the search is for refusals.
    pub(super) refusals: Vec<Refusal>,
    device_names: HashMap<String, String>,
    pub(super) unreachable: Vec<String>,
    pub(super) gaps: Vec<v1::RecordGap>,
    /// Where to go on, if the period is not searched to its beginning, and the time of that place.
    pub(super) further: Option<(String, String)>,
    /// The time limit has ended the search, not the number of rows.
    pub(super) is_late: bool,
}

impl Search {
    /// Without the field `since`, the period has `days` days.
    pub(super) fn of(visit: &Visit, text: &str, days: i64) -> Result<Self, Failure> {
        let params = &visit.params;
        // Several words are searched as in the top field: each in any field, and in any order.
        let has_words = |name: &&str| params.text(name).contains([' ', '"']) && address_in(params.text(name)).is_none();
        let in_words: Vec<&str> = ["recipient", "sender", "subject"].into_iter().filter(has_words).collect();
        let texts = [text].into_iter().chain(in_words.iter().map(|name| params.text(name)));
        let text = Vec::from_iter(texts.filter(|text| !text.is_empty())).join(" ");
        let alone = |name| if in_words.contains(&name) { "" } else { params.text(name) };
        let address = |name| match address_in(alone(name)).unwrap_or_else(|| alone(name)) {
            text if text.is_empty() || text.contains(['*', '<']) => text.to_owned(),
            text if text.rsplit_once('@').is_some_and(|(_, domain)| !domain.is_empty()) => text.to_owned(),
            part => format!("*{part}*"),
        };
        let (client_ip, device) = match params.owned("client-ip") {
            range if range.parse::<RemoteIpRange>().is_ok() => (range, String::new()),
            name => (String::new(), name),
        };
        let filter = LetterFilter {
            sender: address("sender"),
            recipient: address("recipient"),
            subject: alone("subject").to_owned(),
            client_ip,
            credential: params.owned("user"),
            connector: params.owned("connector"),
            domain: params.owned("domain"),
            session_id: params.owned("session"),
            status: params.owned("status"),
            ..LetterFilter::default()
        };
        let (since, until) = period::asked(visit)?;
        let usual =
            until.unwrap_or_else(Timestamp::now).checked_sub(SignedDuration::from_hours(24 * days)).unwrap_or_default();
        let (since, since_text) = match (since, until) {
            (Some(since), _) => (Some(since), params.owned("since")),
            // A message that waits, is kept or lost may be older than any period.
            _ if matches!(filter.status.as_str(), "queued" | "held" | "deferred" | "kept" | "lost") => {
                (None, String::new())
            }
            (None, Some(_)) => (Some(usual), written(usual)),
            (None, None) => (Some(usual), format!("{days}d")),
        };
        let ms = |name| Ok::<_, Failure>(params.parsed::<u32>(name)?.map(|secs| u64::from(secs) * 1000));
        let request = MessageTraceRequest {
            since_ms: Some(since.map_or(0, Timestamp::as_millisecond)),
            until_ms: until.map(Timestamp::as_millisecond),
            text,
            device,
            counted: params.owned("counted"),
            slower_than_ms: ms("slower-than")?,
            within_ms: ms("within")?,
            in_pages: true,
            with_device_names: true,
            ..Default::default()
        };
        Ok(Self {
            filter,
            request,
            address: address("address"),
            since,
            until,
            since_text,
            before: params.owned("before"),
        })
    }

    pub(super) fn is_for_refusals(&self) -> bool {
        self.filter.status == REFUSED
    }

    /// The service matches all fields of a filter, so an address that may be on either side needs two.
    fn filters(&self) -> Vec<LetterFilter> {
        let (filter, address) = (self.filter.clone(), self.address.clone());
        if address.is_empty() || self.is_for_refusals() {
            return vec![filter];
        }
        vec![LetterFilter { recipient: address.clone(), ..filter.clone() }, LetterFilter { sender: address, ..filter }]
    }

    /// The request for refusals, if they may answer this search.
    fn refusals_like(&self, filter: &LetterFilter) -> Option<ListRefusalsRequest> {
        let address = if self.is_for_refusals() { self.address.trim_matches('*') } else { "" };
        let text = [&self.request.text, &self.request.device, address].into_iter().find(|text| !text.is_empty());
        let is_open =
            [&filter.status, &filter.subject, &self.request.counted, &self.before].iter().all(|text| text.is_empty());
        let is_named = text.is_some() || refusals_like(filter).is_some();
        (self.is_for_refusals() || is_open && is_named).then(|| ListRefusalsRequest {
            client_ip: filter.client_ip.clone(),
            session_id: filter.session_id.clone(),
            user: filter.credential.clone(),
            connector: filter.connector.clone(),
            sender: filter.sender.clone(),
            recipient: if filter.domain.is_empty() { filter.recipient.clone() } else { format!("@{}", filter.domain) },
            text: text.unwrap_or_default().to_owned(),
            since_ms: self.request.since_ms,
            until_ms: self.request.until_ms,
            after: self.before.clone(),
            ..Default::default()
        })
    }

    pub(super) fn commands(&self) -> Html {
        let (request, secs) =
            (&self.request, |ms: Option<u64>| ms.map(|ms| format!("{}s", ms / 1000)).unwrap_or_default());
        let of_filter = |filter: &LetterFilter| {
            let command = match self.refusals_like(filter).filter(|_| self.is_for_refusals()) {
                Some(asked) => {
                    Command::new("session refused").option("text", &asked.text).option("recipient", &asked.recipient)
                }
                None => Command::new("message trace")
                    .option("text", &request.text)
                    .option("recipient", &filter.recipient)
                    .option("domain", &filter.domain)
                    .option("subject", &filter.subject)
                    .option("device", &request.device)
                    .option("status", &filter.status)
                    .option("counted", &request.counted)
                    .option("slower-than", &secs(request.slower_than_ms))
                    .option("within", &secs(request.within_ms)),
            };
            command
                .option("sender", &filter.sender)
                .option("client-ip", &filter.client_ip)
                .option("credential", &filter.credential)
                .option("connector", &filter.connector)
                .option("session-id", &filter.session_id)
                .option("since", &self.since_text)
                .option("until", &self.until.map(written).unwrap_or_default())
        };
        html! { @for filter in self.filters() { (of_filter(&filter)) } }
    }

    /// The newest `rows` messages, or those that are found within the time limit.
    pub(super) async fn run(&self, visit: &Visit, rows: u32) -> Result<Found, Failure> {
        let (filters, last_round) = (self.filters(), Instant::now() + LAST_ROUND);
        let limit = if self.is_for_refusals() { rows } else { ROWS * 4 };
        let refused: Vec<_> = filters.iter().filter_map(|filter| self.refusals_like(filter)).collect();
        let refused = try_join_all(
            refused
                .into_iter()
                .map(|like| async move { visit.ask(rpc::ListRefusals, &ListRefusalsRequest { limit, ..like }).await }),
        );
        let traced = OptionFuture::from((!self.is_for_refusals()).then(|| self.trace(visit, rows, last_round)));
        let (traced, refused) = visit.scan(async { tokio::join!(traced, refused) }).await;
        let mut found = traced.transpose()?.unwrap_or_default();
        for reply in refused? {
            if let Some(last) = reply.refusals.last().filter(|_| self.is_for_refusals() && reply.is_cut) {
                found.further = Some((reply.next, last.time.clone()));
            }
            found.refusals.extend(reply.refusals);
            found.gaps.extend(reply.gaps);
            found.unreachable.extend(reply.unreachable);
        }
        // The service has no filter for the name of a refused device alone.
        let device = self.request.device.to_lowercase();
        found.refusals.retain(|one| one.helo.to_lowercase().contains(&device) || one.client_ip.contains(&device));
        if !self.is_for_refusals() {
            let mut devices = HashSet::new();
            found.refusals.sort_by(|a, b| b.time.cmp(&a.time));
            found
                .refusals
                .retain(|refusal| !refusal.reply.starts_with("503 ") && devices.insert(refusal.client_ip.clone()));
        }
        Ok(found)
    }

    /// As [`Self::run`], without refusals.
    pub(super) async fn run_for_messages(&self, visit: &Visit, rows: u32) -> Result<Found, Failure> {
        visit.scan(async { self.trace(visit, rows, Instant::now() + LAST_ROUND).await }).await
    }

    async fn trace(&self, visit: &Visit, rows: u32, last_round: Instant) -> Result<Found, Failure> {
        let (nodes, mut all) = (&visit.visitor.nodes, MessageTraceReply::default());
        if !self.before.is_empty() {
            all.more.extend(nodes.iter().map(|node| (node.clone(), self.before.clone())));
        }
        loop {
            let after = std::mem::take(&mut all.more);
            let calls = self.filters().into_iter().map(|filter| {
                // One more shows whether the list is whole.
                let request = MessageTraceRequest {
                    letters: Some(filter),
                    limit: rows + 1,
                    after: after.clone(),
                    ..self.request.clone()
                };
                async move { visit.ask(rpc::MessageTrace, &request).await }
            });
            for mut reply in try_join_all(calls).await? {
                // For the service a held message is also queued or deferred.
                reply.messages.retain(|one| one.held_by.is_empty() || one.status != self.filter.status);
                if reply.more.values().max() > all.more.values().max() {
                    (all.more, all.back_to) = (reply.more, reply.back_to);
                }
                all.messages.extend(reply.messages);
                all.device_names.extend(reply.device_names);
                all.unreachable.extend(reply.unreachable.into_iter().chain(reply.arriving));
                reply.gaps.retain(|gap| !all.gaps.contains(gap));
                all.gaps.extend(reply.gaps);
            }
            all.cut(rows as usize, nodes);
            if all.more.is_empty() || all.messages.len() >= rows as usize || Instant::now() >= last_round {
                break;
            }
        }
        let MessageTraceReply { mut messages, device_names, unreachable, gaps, more, back_to, .. } = all;
        messages.reverse();
        let further = more.into_values().next().map(|place| (place, back_to));
        let is_late = further.is_some() && messages.len() < rows as usize;
        Ok(Found { messages, refusals: Vec::new(), device_names, unreachable, gaps, further, is_late })
    }

    /// Who has searched how far back, with a link that goes on.
    pub(super) fn reach(&self, visit: &Visit, found: &Found) -> Html {
        let back_to = found.further.as_ref().map(|(_, time)| time.clone()).or_else(|| Some(self.since?.to_string()));
        let is_recent = self.until.is_none()
            && self.since.is_some_and(|since| Timestamp::now().duration_since(since).as_hours() < 29 * 24);
        html! {
            @if found.is_late { "The search stopped at its time limit. " }
            @if found.gaps.iter().all(|gap| gap.cause() == GapCause::Expired) { (answered(visit, &found.unreachable)) " searched " } @else { "Searched with gaps, " }
            @if let Some(time) = back_to { "back to " (moment(&time)) ". " } @else { "all that waits or is kept. " }
            @if let Some((place, _)) = &found.further { a href=(visit.here(&[("before", place), ("id", "")])) { "Search further back" } }
            @else if is_recent { a href=(visit.here(&[("since", "30d"), ("id", ""), ("before", "")])) { "Search the last 30 days" } }
        }
    }
}

impl Found {
    /// The name that a message's device gave, or else its address. Older records have no name, and another device may
    /// have the address now.
    pub(super) fn device(&self, message: &TracedMessage) -> String {
        if !message.helo.is_empty() {
            return message.helo.clone();
        }
        match self.device_names.get(&message.client_ip) {
            Some(name) if !name.is_empty() && !message.session_id.is_empty() => {
                format!("{name} (last name of this address)")
            }
            _ => message.client_ip.clone(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.refusals.is_empty()
    }

    /// The nodes that did not answer. The service leaves out a node that has stopped, because it accepts no mail.
    pub(super) fn silent_nodes(&self) -> Vec<String> {
        let stopped = self.gaps.iter().filter(|gap| gap.cause() == GapCause::Stopped && gap.to.is_empty());
        stopped.map(|gap| &gap.node).chain(&self.unreachable).cloned().collect()
    }

    pub(super) fn missing(&self) -> Html {
        record_gaps(
            &self.gaps,
            &self.unreachable,
            "Further messages can be missing from the list. Ask the recipient before a missing message is sent again.",
        )
    }
}

/// The controls for period and state. `usual` is the beginning that holds without one.
pub(super) fn period_fields(visit: &Visit, usual: &str) -> Html {
    let all = [
        ["Today", "today", ""],
        ["Yesterday", "yesterday", "today"],
        ["2 days", "2d", ""],
        ["7 days", "7d", ""],
        ["30 days", "30d", ""],
    ];
    let (since, until) = period::asked(visit).unwrap_or_default();
    html! {
        (period::choices(visit, &all, usual))
        @for (label, name, time) in [("From", "since", since), ("Until", "until", until)] {
            label { (label) input type="datetime-local" name=(name) value=[time.map(|time| shown(time, MINUTE))]; }
        }
        label { "State" select name="status" {
            @for (value, label) in STATES { option value=(value) selected[value == visit.params.text("status")] { (label) } }
        } }
    }
}
