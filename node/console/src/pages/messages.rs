//! Messages and refusals in one list, with one message beside it. A page is one round of a search on all nodes.

use std::collections::BTreeMap;

use jiff::Timestamp;
use maud::{Markup, html};
use posthouse_client::devices::refusal_in_words;
use posthouse_client::messages::{gaps_in_words, recipients, refusals_like, sender};
use posthouse_client::parse;
use posthouse_client::words::Tone;
use posthouse_proto::tracking::merge;
use posthouse_proto::v1::{self, LetterFilter, Refusal, TracedMessage};

use super::message::{self, EVER_SECS, state};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::csv::csv_file;
use crate::ui::forms::Field;
use crate::ui::parts::{answered, badge, begin, changes, problem, record_gaps};
use crate::ui::text::{count, moment, short, subject, when};
use crate::visit::{Answer, Page, ROWS, Visit, call};

const PERIODS: [(&str, &str); 4] =
    [("2d", "Last 2 days"), ("1h", "Last hour"), ("7d", "Last 7 days"), ("30d", "Last 30 days")];
const STATES: [(&str, &str); 6] = [
    ("", "Any"),
    ("deferred", "Deferred"),
    ("delivered", "Delivered"),
    ("failed", "Failed"),
    ("partial", "Partly failed"),
    ("kept", "Failed and kept"),
];
/// Rows of a CSV file. `message export` has no limit.
const CSV_ROWS: u32 = 1000;

/// What the fields of the page ask for.
pub(crate) struct Search {
    pub(crate) filter: LetterFilter,
    /// A sender or a recipient.
    address: String,
    since: String,
    since_secs: u64,
    /// Only messages with older ids.
    before: String,
}

/// One round of a search.
#[derive(Default)]
struct Found {
    /// The newest first.
    messages: Vec<TracedMessage>,
    /// The newest of each device.
    refusals: Vec<Refusal>,
    unreachable: Vec<String>,
    gaps: Vec<v1::RecordGap>,
    /// Where to go on, if the period is not searched to its beginning, and the time of that place.
    further: Option<(String, String)>,
}

impl Search {
    pub(crate) fn of(visit: &Visit) -> Result<Self, Failure> {
        let params = &visit.params;
        // People type a domain without its `@`.
        let address = |name| match params.text(name) {
            text if text.is_empty() || text.contains(['@', '*', '<']) => text.to_owned(),
            domain if domain.contains('.') => format!("@{domain}"),
            part => format!("*{part}*"),
        };
        let filter = LetterFilter {
            sender: address("sender"),
            recipient: address("recipient"),
            subject: params.owned("subject"),
            client_ip: params.owned("client-ip"),
            credential: params.owned("user"),
            session_id: params.owned("session"),
            status: params.owned("status"),
            ..LetterFilter::default()
        };
        // A kept message may be older than any period.
        let since = if filter.status == "kept" { "" } else { params.or("since", PERIODS[0].0) };
        let since_secs = match since {
            "" => EVER_SECS,
            since => parse::duration(since)
                .map_err(|cause| Failure::invalid("the period is not valid", cause))?
                .as_secs()
                .clamp(1, EVER_SECS),
        };
        Ok(Self {
            filter,
            address: address("address"),
            since: since.to_owned(),
            since_secs,
            before: params.owned("before"),
        })
    }

    /// The service matches all fields of a filter, so an address that may be on either side needs two.
    fn filters(&self) -> Vec<LetterFilter> {
        let (filter, address) = (self.filter.clone(), self.address.clone());
        if address.is_empty() {
            return vec![filter];
        }
        vec![LetterFilter { recipient: address.clone(), ..filter.clone() }, LetterFilter { sender: address, ..filter }]
    }

    fn began(&self) -> Timestamp {
        Timestamp::now() - std::time::Duration::from_secs(self.since_secs)
    }

    fn commands(&self) -> Markup {
        html! { @for filter in self.filters() {
            (Command::new("message trace").option("recipient", &filter.recipient).option("sender", &filter.sender)
                .option("subject", &filter.subject).option("client-ip", &filter.client_ip).option("credential", &filter.credential)
                .option("session-id", &filter.session_id).option("status", &filter.status).option("since", &self.since))
        } }
    }

    async fn run(&self, visit: &Visit, rows: u32) -> Result<Found, Failure> {
        let nodes = visit.visitor.nodes.iter().filter(|_| !self.before.is_empty());
        let after: std::collections::HashMap<_, _> = nodes.map(|node| (node.clone(), self.before.clone())).collect();
        let rounds = self.filters().into_iter().map(|filter| {
            let refusals = refusals_like(&filter).filter(|_| self.before.is_empty());
            let refusals = refusals.map(|like| v1::ListRefusalsRequest {
                since_ms: Some(self.began().as_millisecond()),
                limit: ROWS * 4,
                ..like
            });
            let trace = v1::MessageTraceRequest {
                letters: Some(filter),
                since_secs: self.since_secs,
                limit: rows,
                in_pages: true,
                after: after.clone(),
                ..Default::default()
            };
            async {
                let refusals = async {
                    if let Some(request) = refusals {
                        call!(visit, list_refusals, request).await
                    } else {
                        Ok(Default::default())
                    }
                };
                tokio::try_join!(call!(visit, message_trace, trace), refusals)
            }
        });
        let (mut found, mut of_devices) = (Found::default(), BTreeMap::<String, Refusal>::new());
        for (trace, refused) in visit.scan(futures_util::future::try_join_all(rounds)).await? {
            found.messages.extend(trace.messages);
            found.gaps.extend(trace.gaps.into_iter().chain(refused.gaps));
            found.unreachable.extend(trace.unreachable.into_iter().chain(refused.unreachable));
            found.further = found.further.max(trace.more.into_values().max().map(|place| (place, trace.back_to)));
            for refusal in refused.refusals.into_iter().filter(|refusal| !refusal.reply.starts_with("503 ")) {
                let known = of_devices.entry(refusal.client_ip.clone()).or_default();
                if refusal.time > known.time {
                    *known = refusal;
                }
            }
        }
        found.refusals = of_devices.into_values().collect();
        found.cut(rows as usize);
        Ok(found)
    }
}

impl Found {
    /// Keeps the newest `rows` of the time that every node has searched. Ids sort by time.
    fn cut(&mut self, rows: usize) {
        self.messages = merge(std::mem::take(&mut self.messages));
        self.messages.reverse();
        if let Some((place, _)) = &self.further {
            self.messages.retain(|message| message.id >= *place);
        }
        if self.messages.len() > rows {
            self.messages.truncate(rows);
            self.further = self.messages.last().map(|last| (last.id.clone(), last.received_at.clone()));
        }
    }
}

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (search, id) = (Search::of(visit)?, visit.params.text("id"));
    let is_only_id = !id.is_empty() && visit.params.iter().count() == 1;
    let searched = async { if is_only_id { Ok(None) } else { search.run(visit, ROWS).await.map(Some) } };
    let named = async { if id.is_empty() { None } else { Some(message::detail(visit, id).await) } };
    let (searched, named) = tokio::join!(searched, named);
    let status = searched.as_ref().err().map_or(http::StatusCode::OK, |failure| failure.status);
    let found = searched.as_ref().ok().and_then(Option::as_ref);
    // A report of a failure has the subject of its message, and is newer. It is not the answer.
    let first = found.and_then(|found| found.messages.iter().min_by_key(|message| message::is_report(message)));
    let (newest, newest_time) = first.map_or(("", ""), |message| (&message.id, &message.received_at));
    let refusal = found.and_then(|found| found.refusals.iter().max_by_key(|refusal| &refusal.time));
    let (title, detail, shown) = match (named, refusal.filter(|refusal| refusal.time.as_str() > newest_time)) {
        (Some(named), _) => named.map(|(title, detail)| (title, detail, id))?,
        (None, Some(refusal)) => ("Messages".to_owned(), message::refused(refusal), ""),
        (None, None) if newest.is_empty() => ("Messages".to_owned(), Markup::default(), ""),
        (None, None) => ("Messages".to_owned(), message::detail(visit, newest).await?.1, newest),
    };
    let content = html! {
        h1 { "Messages" }
        (form(visit))
        @match &searched {
            Ok(None) => div.narrow { (detail) },
            Ok(Some(found)) => {
                (record_gaps(&found.gaps, &found.unreachable, "A message can be missing here although it was delivered. Ask the recipient before it is sent again."))
                div.split { (list(visit, &search, found, shown)) (detail) }
                (search.commands())
            },
            Err(failure) => (problem(failure)),
        }
    };
    Ok(Page { status, ..Page::new(title, content) })
}

fn form(visit: &Visit) -> Markup {
    let has = |name| !visit.params.text(name).is_empty();
    html! {
        form.fields.filter action="/messages" {
            @if has("address") { (Field::new("address", "To or from", "").show(visit)) } @else { (Field::new("recipient", "To", "").show(visit)) }
            @if has("user") { (Field::new("user", "Login", "").show(visit)) } @else { (Field::new("sender", "From", "").show(visit)) }
            @if visit.visitor.sees_subjects { (Field::new("subject", "Subject", "").show(visit)) } @else { p.muted.small { "Subjects need the role operator" } }
            (Field::new("client-ip", "Device", "").show(visit))
            (Field { choices: &STATES, ..Field::new("status", "State", "") }.show(visit))
            (Field { choices: &PERIODS, ..Field::new("since", "When", "") }.show(visit))
            div { button.primary { "Search" } }
        }
    }
}

fn list(visit: &Visit, search: &Search, found: &Found, shown: &str) -> Markup {
    let of_message = |message: &TracedMessage| {
        let (tone, word) = state(message);
        let subject = Some(subject(&message.subject)).filter(|subject| !subject.is_empty());
        // The field makes the address keep the list beside the message.
        let address = visit.here(&[("id", &message.id), ("since", visit.params.or("since", PERIODS[0].0))]);
        html! { a href={ (address) "#message" } aria-current=[(message.id == shown).then_some("true")] {
            strong { (short(&subject.unwrap_or_else(|| format!("To {}", recipients(&message.recipients))))) }
            (badge(tone, word))
            span.muted.small { (short(sender(&message.sender))) }
            span.muted.small { (when(&message.received_at)) }
        } }
    };
    let of_refusal = |refusal: &Refusal| {
        html! { a href=(url("/devices", &[("address", &refusal.client_ip), ("session", &refusal.session_id)])) {
            strong { "Device " (refusal.client_ip) }
            (badge(Tone::Bad, "refused"))
            span.muted.small { (short(&refusal_in_words(refusal))) }
            span.muted.small { (when(&refusal.time)) }
        } }
    };
    let mut rows: Vec<(&String, Markup)> =
        found.messages.iter().map(|message| (&message.received_at, of_message(message))).collect();
    rows.extend(found.refusals.iter().map(|refusal| (&refusal.time, of_refusal(refusal))));
    rows.sort_by(|a, b| b.0.cmp(a.0));
    let back_to = match &found.further {
        Some((_, time)) => format!("back to {}", moment(time)),
        None if search.since.is_empty() => "all that is kept".to_owned(),
        None => format!("back to {}", moment(&search.began().to_string())),
    };
    let filter = &search.filter;
    let may_resend = filter.status == "kept"
        && !rows.is_empty()
        && [&filter.subject, &filter.credential, &filter.session_id, &search.address]
            .iter()
            .all(|text| text.is_empty());
    // The search field may have taken the text for something else.
    let typed = [search.address.trim_start_matches('@'), &filter.subject].into_iter().find(|text| !text.is_empty());
    let typed = typed.filter(|_| rows.is_empty());
    html! {
        section.card aria-label="Results" {
            header {
                h2 { (count(found.messages.len() as u64, "message")) @if !found.refusals.is_empty() { ", " (count(found.refusals.len() as u64, "refused device")) } }
                @if may_resend { div.row { (changes(visit, "", &[begin("Send all again", "/change/resend", &[("sender", &filter.sender), ("recipient", &filter.recipient), ("client-ip", &filter.client_ip)])])) } }
                @else if !found.messages.is_empty() { a href=(visit.params.with("/messages.csv", &[("id", "")])) { "Export CSV" } }
            }
            @if !rows.is_empty() { ul.list { @for (_, row) in rows { li { (row) } } } }
            p.muted.small {
                @if found.gaps.is_empty() { (answered(visit, &found.unreachable)) " searched " } @else { "Searched with gaps, " }
                (back_to) ". "
                @if let Some((place, _)) = &found.further { a href=(visit.here(&[("before", place), ("id", "")])) { "Search further back" } }
                @else if !matches!(search.since.as_str(), "" | "30d") { a href=(visit.here(&[("since", "30d"), ("id", "")])) { "Search the last 30 days" } }
                @if let Some(typed) = typed {
                    br; a href=(url("/devices", &[("state", "all"), ("find", typed)])) { "Look for it in the names of devices" }
                    @if filter.subject.is_empty() && visit.visitor.sees_subjects { br; a href=(url("/messages", &[("subject", typed)])) { "Look for it in subjects" } }
                }
            }
        }
    }
}

/// The messages of a search. A last row says what is missing.
pub(crate) async fn csv(visit: &Visit) -> Result<Answer, Failure> {
    let found = Search::of(visit)?.run(visit, CSV_ROWS).await?;
    let heading = ["id", "received_at", "status", "sender", "recipients", "subject", "client_ip", "connector", "size"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(found.messages.into_iter().map(|message| {
        let TracedMessage { id, received_at, status, sender, recipients, client_ip, connector, size, .. } = message;
        vec![
            id,
            received_at,
            status,
            sender,
            recipients.join(", "),
            subject(&message.subject),
            client_ip,
            connector,
            size.to_string(),
        ]
    }));
    rows.extend(found.unreachable.iter().map(|node| vec![format!("{node} did not answer")]));
    rows.extend(gaps_in_words(&found.gaps, str::to_owned).into_iter().map(|gap| vec![gap]));
    rows.extend(
        found.further.map(|(_, time)| vec![format!("searched back to {time}; posthousectl message export has all")]),
    );
    csv_file("messages.csv", &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(ids: &[&str], place: Option<&str>, rows: usize) -> (String, Option<String>) {
        let messages =
            ids.iter().map(|id| TracedMessage { id: (*id).to_owned(), ..TracedMessage::default() }).collect();
        let mut found =
            Found { messages, further: place.map(|place| (place.to_owned(), String::new())), ..Found::default() };
        found.cut(rows);
        (found.messages.iter().map(|message| message.id.as_str()).collect(), found.further.map(|(place, _)| place))
    }

    #[test]
    fn the_next_page_neither_skips_nor_repeats() {
        assert_eq!(cut(&["B", "D", "A", "D"], None, 5), ("DBA".to_owned(), None));
        assert_eq!(cut(&["B", "D", "A", "C"], None, 2), ("DC".to_owned(), Some("C".to_owned())));
        // One node has not searched beyond C, so it may have a message between C and those of the others.
        assert_eq!(cut(&["B", "D", "A", "C"], Some("C"), 5), ("DC".to_owned(), Some("C".to_owned())));
    }
}
