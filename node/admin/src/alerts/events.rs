//! Decides which warning a receiver is told of next. No I/O; the time is an argument.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use posthouse_core::pki::sha256_hex;
use posthouse_policy::state::{OPEN_WARNINGS_MAX, OpenWarnings};
use posthouse_proto::v1;
use serde::Serialize;
use tokio::time::Instant;

use crate::status::quotas::QUOTA;

/// How long a warning must last before it is sent. Restarts and elections end sooner.
const ALERT_AFTER: Duration = Duration::from_secs(60);
/// How long a warning must be absent before its end is sent: one look at the cluster may miss it.
const ALERT_ENDS_AFTER: Duration = Duration::from_secs(25);
/// Requests to one receiver in a minute.
const ALERTS_PER_MINUTE_MAX: usize = 10;
const MINUTE: Duration = Duration::from_secs(60);
/// Quick tries. After them a receiver gets one try a minute.
const QUICK_TRIES: u32 = 3;
const TEXT_CHARS_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum EventState {
    Began,
    Ended,
    Test,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    /// The same at the beginning and the end of a warning.
    pub(super) key: String,
    pub(super) state: EventState,
    pub(super) text: String,
    pub(super) fix: String,
}

impl Event {
    pub(super) fn began(key: String, text: &str, fix: String) -> Self {
        Self { key, state: EventState::Began, text: text.chars().take(TEXT_CHARS_MAX).collect(), fix }
    }

    pub(super) fn of_warning(warning: &v1::Warning) -> Self {
        let v1::Warning { kind, object, text, command } = warning;
        // The numbers in a text change while its warning lasts.
        let words = if command.is_empty() { text } else { command }.replace(|c: char| c.is_ascii_digit(), "");
        let name = if object.is_empty() { sha256_hex(words.as_bytes())[..8].to_owned() } else { object.clone() };
        Self::began(format!("{kind}:{name}"), text, command.clone())
    }

    pub(super) fn of_risk(risk: &v1::MailRisk) -> Self {
        let next_hop = risk.summary.rsplit_once(" for ").filter(|_| risk.kind == "waits_for_next_hop");
        let name = next_hop.map_or(risk.node.as_str(), |(_, next_hop)| next_hop);
        let fix = risk.remedies.first().map(|remedy| remedy.command.clone()).unwrap_or_default();
        Self::began(format!("{}:{name}", risk.kind), &format!("{}: {}", risk.summary, risk.cause), fix)
    }

    pub(super) fn json(&self, cluster: &str) -> String {
        let Self { key, state, text, fix } = self;
        let ended = if *state == EventState::Ended { "ended: " } else { "" };
        // Chats show only `text`. They take `<!channel>` and `<URL|name>` for markup, and a next hop's reply may have
        // it.
        let text = format!("Posthouse {cluster}: {ended}{text}").replace('<', "‹").replace('>', "›");
        serde_json::json!({"text": text, "cluster": cluster, "key": key, "state": state, "fix": fix}).to_string()
    }
}

/// The warnings that this node has seen lately.
pub(super) struct Seen {
    began: Instant,
    /// Each with its first and last sighting.
    warnings: BTreeMap<String, (Event, Instant, Instant)>,
}

impl Seen {
    pub(super) fn new(now: Instant) -> Self {
        Self { began: now, warnings: BTreeMap::new() }
    }

    pub(super) fn note(&mut self, events: impl IntoIterator<Item = Event>, now: Instant) {
        for event in events {
            let first = self.warnings.get(&event.key).map_or(now, |(_, first, _)| *first);
            self.warnings.insert(event.key.clone(), (event, first, now));
        }
        self.warnings.retain(|_, (.., last)| now - *last < ALERT_ENDS_AFTER);
    }

    /// The next thing that a receiver must be told, which knows of the warnings `open`.
    pub(super) fn next(&self, open: &OpenWarnings, now: Instant) -> Option<Event> {
        let is_due = |(event, first, last): &&(Event, Instant, Instant)| {
            let has_lasted = *last - *first >= ALERT_AFTER || event.key.split(':').next() == Some(QUOTA);
            has_lasted && !open.contains_key(&event.key) && open.len() < OPEN_WARNINGS_MAX
        };
        let ended = || {
            let (key, text) = open.iter().find(|(key, _)| !self.warnings.contains_key(*key))?;
            let event = Event { key: key.clone(), state: EventState::Ended, text: text.clone(), fix: String::new() };
            (now - self.began >= ALERT_ENDS_AFTER).then_some(event)
        };
        self.warnings.values().find(is_due).map(|(event, ..)| event.clone()).or_else(ended)
    }
}

/// The requests to one receiver.
#[derive(Default)]
pub(super) struct Pace {
    tries: VecDeque<Instant>,
    failures: u32,
}

impl Pace {
    pub(super) fn allows(&self, now: Instant) -> bool {
        let recent = self.tries.iter().filter(|at| now - **at < MINUTE).count();
        recent < if self.failures < QUICK_TRIES { ALERTS_PER_MINUTE_MAX } else { 1 }
    }

    pub(super) fn note(&mut self, is_sent: bool, now: Instant) {
        self.failures = if is_sent { 0 } else { self.failures.saturating_add(1) };
        self.tries.push_front(now);
        self.tries.truncate(ALERTS_PER_MINUTE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(kind: &str, text: &str) -> Event {
        Event::of_warning(&v1::Warning { kind: kind.into(), text: text.into(), ..Default::default() })
    }

    /// What a receiver is told at which second, if the cluster is looked at every five seconds.
    fn told(mut open: OpenWarnings, present: impl Fn(u64) -> Option<Event>) -> Vec<(u64, EventState)> {
        let start = Instant::now();
        let (mut seen, mut told) = (Seen::new(start), Vec::new());
        for second in (0..300).step_by(5) {
            let now = start + Duration::from_secs(second);
            seen.note(present(second), now);
            if let Some(event) = seen.next(&open, now) {
                if open.remove(&event.key).is_none() {
                    open.insert(event.key, event.text);
                }
                told.push((second, event.state));
            }
        }
        told
    }

    #[test]
    fn a_warning_is_told_after_a_minute_and_at_its_end() {
        let counting = |second| warning("failed", &format!("{second} failed"));
        let with_gap = |second| ((10..=150).contains(&second) && second != 100).then(|| counting(second));
        assert_eq!(told(OpenWarnings::new(), with_gap), [(70, EventState::Began), (175, EventState::Ended)]);
        assert_eq!(told(OpenWarnings::new(), |second| (second < 60).then(|| counting(second))), []);
        assert_eq!(told(OpenWarnings::new(), |_| Some(warning(QUOTA, "used"))), [(0, EventState::Began)]);
    }

    #[test]
    fn a_new_leader_repeats_nothing_and_tells_the_end() {
        let open = OpenWarnings::from([(warning("node", "away").key, "away".to_owned())]);
        assert_eq!(told(open.clone(), |second| (second > 10).then(|| warning("node", "away"))), []);
        assert_eq!(told(open, |_| None), [(25, EventState::Ended)]);
    }

    #[test]
    fn requests_are_paced() {
        for (is_sent, expected) in [(true, 20), (false, 4)] {
            let (start, mut pace, mut tries) = (Instant::now(), Pace::default(), 0);
            for now in (0..120).map(|second| start + Duration::from_secs(second)) {
                if pace.allows(now) {
                    pace.note(is_sent, now);
                    tries += 1;
                }
            }
            assert_eq!(tries, expected);
        }
    }
}
