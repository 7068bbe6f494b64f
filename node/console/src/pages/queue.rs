//! The queue: what waits by domain and why, then the messages, the rules and the quarantine.

use jiff::Timestamp;
use maud::{Html, html};
use posthouse_client::messages::{hop_error, messages, recipients, sender};
use posthouse_client::parse::grouped;
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, QueueShapeReply, QueueShapeRow, QueuedMessage};
use posthouse_proto::words::QueueState;

use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::parts::{Table, answer, badge, begin, changes, gap};
use crate::ui::remedies::QUEUE_FILTERS;
use crate::ui::text::{capital, count, short, text, when};
use crate::visit::{Page, ROWS, Visit};

/// The columns of `by_age`.
const AGES: [&str; 7] =
    ["under 5 min", "5 to 10 min", "10 to 20 min", "20 to 40 min", "40 to 80 min", "80 to 160 min", "over 160 min"];
/// Begins the name of the field that has the position of a node.
const AFTER: &str = "after.";

/// The messages that the fields of a page or a change select.
pub(crate) struct Selection<'a> {
    /// Those that are not empty.
    pub(crate) fields: Vec<(&'a str, &'a str)>,
    pub(crate) request: v1::QueueRequest,
}

impl<'a> Selection<'a> {
    pub(crate) fn of(visit: &'a Visit) -> Self {
        let fields = QUEUE_FILTERS.map(|name| (name, visit.params.text(name)));
        let [domain, client_ip, credential, state] = fields.map(|(_, value)| value.to_owned());
        let request = v1::QueueRequest { domain, client_ip, credential, state, ..Default::default() };
        Self { fields: fields.into_iter().filter(|(_, value)| !value.is_empty()).collect(), request }
    }

    /// `held messages of 10.20.31.7 for partner.example`.
    pub(crate) fn words(&self) -> String {
        let v1::QueueRequest { domain, client_ip, credential, state, .. } = &self.request;
        let parts = [("of", client_ip), ("of login", credential), ("for", domain)]
            .into_iter()
            .filter(|(_, value)| !value.is_empty());
        let first = format!("{} messages", if state == "retry" { "deferred" } else { state });
        parts.fold(first.trim().to_owned(), |words, (word, value)| format!("{words} {word} {value}"))
    }

    pub(crate) fn command(&self, verb: &str) -> Command {
        self.fields
            .iter()
            .fold(Command::new(&format!("queue {verb}")), |command, (name, value)| command.option(name, value))
    }
}

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let selection = Selection::of(visit);
    let is_all = selection.fields.is_empty();
    let after =
        visit.params.iter().filter_map(|(name, place)| Some((name.strip_prefix(AFTER)?.to_owned(), place.to_owned())));
    // Each node answers with its own rows.
    let limit = ROWS.div_ceil(visit.visitor.nodes.len().max(1) as u32);
    let request = v1::QueueRequest { after: after.collect(), limit, in_pages: true, ..selection.request.clone() };
    let (shape, held, listed, rules, quarantine, nodes) = tokio::try_join!(
        visit.queue(),
        visit.held(),
        visit.scan(visit.ask(rpc::QueueList, &request)),
        visit.ask(rpc::ListQueueRules, &v1::ListRequest::default()),
        visit.ask(rpc::QueueQuarantine, &v1::QuarantineRequest::default()),
        visit.ask(rpc::ListNodes, &v1::ListRequest::default()),
    )?;
    let queued = nodes.nodes.iter().map(|node| node.queued).sum::<u64>().max(shape.letters);
    let kept: u64 = nodes.nodes.iter().map(|node| node.kept).sum();
    let places: Vec<(String, &String)> =
        listed.more.iter().map(|(node, place)| (format!("{AFTER}{node}"), place)).collect();
    let next: Vec<(&str, &str)> = places
        .iter()
        .map(|(name, place)| (name.as_str(), place.as_str()))
        .chain(selection.fields.iter().copied())
        .collect();
    let title = if is_all { "Messages, the oldest first".to_owned() } else { capital(&selection.words()) };
    let content = html! {
        div.row { h1 { "Queue" } div.row.end {
            @if kept > 0 { a.button href="/messages?status=kept" { (count(kept, "failed message")) " kept" } }
            a.button href=(url("/queue.csv", &selection.fields)) { "Export CSV" }
        } }
        div.stack #queue data-live {
            (verdict(&shape, queued, held.letters))
            (gap(&[shape.unreachable.as_slice(), &listed.unreachable].concat(), "Its messages are not shown. The messages of a node that stays away are taken over."))
            @if !shape.arriving.is_empty() { (answer(Tone::Warning, &format!("Messages of {} may be missing.", shape.arriving.join(" and ")), "Another node is taking them over.")) }
            @if !shape.rows.is_empty() { (domains(visit, &shape)) }
            @if !listed.messages.is_empty() || !is_all || !places.is_empty() {
                (Table {
                    empty: if places.is_empty() { "No further message waits." } else { "None in this part of the queue." },
                    control: (!is_all).then(|| changes_of(visit, &selection)),
                    foot: (!places.is_empty()).then(|| html! { a href=(url("/queue", &next)) { "Next" } }),
                    ..Table::new(&title, &["Received", "From", "To", "State", "Next attempt", "Last error"], listed.messages.iter().map(message))
                })
            }
            @if !rules.rules.is_empty() { (Table::new("Rules", &["Rule", "By", "Reason", "Ends", "_Changes"], rules.rules.iter().map(|one| rule(visit, one)))) }
            @if !quarantine.messages.is_empty() {
                (Table::new("Quarantine", &["Message", "From", "To", "Why", "_Changes"], quarantine.messages.iter().take(ROWS as usize).map(|one| quarantined(visit, one))))
            }
        }
        (selection.command(if is_all { "shape" } else { "list" }))
    };
    Ok(Page::new("Queue", content).with_count(listed.messages.len()).live(visit))
}

fn verdict(shape: &QueueShapeReply, queued: u64, held: u64) -> Html {
    let verb = |number: u64| if number == 1 { "waits" } else { "wait" };
    let largest = shape.rows.iter().min_by_key(|row| std::cmp::Reverse(row.total));
    match shape.rows.iter().find(|row| !row.last_error.is_empty()) {
        Some(failing) => answer(
            Tone::Warning,
            &format!(
                "{} {}{} for {}.",
                messages(queued),
                verb(queued),
                if shape.rows.len() > 1 { ", most" } else { "" },
                largest.unwrap_or(failing).key
            ),
            &match largest.is_some_and(|largest| largest.key != failing.key) {
                true => format!("For {}: {}", failing.key, hop_error(&failing.last_error)),
                false => hop_error(&failing.last_error),
            },
        ),
        None if held > 0 => answer(
            Tone::Warning,
            &format!(
                "{} of {} in the queue {} held.",
                grouped(held),
                messages(queued),
                if held == 1 { "is" } else { "are" }
            ),
            "A held message waits until it is released, or until its rule ends.",
        ),
        None if queued == 0 && !shape.unreachable.is_empty() => Html::default(),
        None if queued == 0 => answer(Tone::Good, "Nothing waits.", "The queue of every node is empty."),
        None => answer(
            Tone::Good,
            &format!("{} {} in the queue.", messages(queued), verb(queued)),
            "No next hop has reported an error.",
        ),
    }
}

fn domains(visit: &Visit, shape: &QueueShapeReply) -> Html {
    let row = |row: &QueueShapeRow| {
        let oldest = row.by_age.iter().rposition(|count| *count > 0).and_then(|at| AGES.get(at)).unwrap_or(&"");
        html! {
            th scope="row" { a href=(url("/queue", &[("domain", &row.key)])) { (short(&row.key)) } }
            td { span.number { @if !shape.more.is_empty() { "more than " } (grouped(row.total)) } }
            td { span.number { (oldest) } }
            td { (text(&hop_error(&row.last_error))) }
            td { div.row { (changes(visit, &row.key, &[begin("Retry", "/change/queue", &[("verb", "retry"), ("domain", &row.key)])])) } }
        }
    };
    let is_part = !shape.more.is_empty() || shape.rows.len() > ROWS as usize;
    let foot = is_part.then(
        || html! { "The largest domains among the oldest " (messages(shape.letters)) ". The command counts all." },
    );
    let control =
        Some(changes(visit, "", &[begin("Retry all", "/change/queue", &[("verb", "retry"), ("all", "true")])]));
    html! { (Table { foot, control, ..Table::new("By domain", &["Domain", "Messages", "Oldest", "Last error", "_Changes"], shape.rows.iter().take(ROWS as usize).map(row)) }) }
}

fn changes_of(visit: &Visit, selection: &Selection<'_>) -> Html {
    let verbs = [("Hold", "hold"), ("Release", "release"), ("Return to senders", "bounce"), ("Delete", "delete")];
    let fields = verbs.map(|(_, verb)| [&[("verb", verb)], selection.fields.as_slice()].concat());
    let all: Vec<_> =
        verbs.iter().zip(&fields).map(|((label, _), fields)| begin(label, "/change/queue", fields)).collect();
    html! { div.row { (changes(visit, &selection.words(), &all)) } }
}

fn message(message: &QueuedMessage) -> Html {
    let tone = if matches!(message.state(), QueueState::Retry | QueueState::Held) { Tone::Warning } else { Tone::Good };
    // A message that is ready may be kept back for its next hop.
    let is_ahead = message.next_attempt_at.parse().is_ok_and(|at: Timestamp| at > Timestamp::now());
    let has_next_attempt = message.state() == QueueState::Retry || message.state() == QueueState::Ready && is_ahead;
    html! {
        th scope="row" { a href=(url("/messages", &[("id", &message.id)])) { (when(&message.received_at)) span.unseen { ", message " (message.id) } } }
        td { (short(sender(&message.sender))) }
        td { (short(&recipients(&message.recipients))) }
        td { (badge(tone, if message.state() == QueueState::Retry { "deferred" } else { &message.state })) }
        td { @if has_next_attempt { (when(&message.next_attempt_at)) } }
        td { (short(&hop_error(&message.last_error))) }
    }
}

fn rule(visit: &Visit, rule: &v1::QueueRule) -> Html {
    html! {
        th scope="row" { (text(&rule.what)) } td { (short(&rule.made_by)) } td { (short(&rule.reason)) } td { (when(&rule.expires_at)) }
        td { div.row { (changes(visit, &format!("rule {}", rule.id), &[begin("Cancel", "/change/cancel-rule", &[("id", &rule.id.to_string())])])) } }
    }
}

fn quarantined(visit: &Visit, message: &v1::QuarantinedMessage) -> Html {
    let (release, delete) = ([("verb", "release"), ("id", &message.id)], [("verb", "delete"), ("id", &message.id)]);
    html! {
        th scope="row" { a href=(url("/messages", &[("id", &message.id)])) { (message.id) } }
        td { (short(&message.sender)) } td { (short(&recipients(&message.recipients))) } td { (text(&message.reason)) }
        td { div.row { (changes(visit, &message.id, &[begin("Release", "/change/quarantine", &release), begin("Delete", "/change/quarantine", &delete)])) } }
    }
}
