//! Decides which warning a receiver is told of next. No I/O; the time is an argument.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use posthouse_policy::advice::{Severity, Warning, WarningKind};
use posthouse_policy::state::{OPEN_WARNINGS_MAX, OpenWarnings};
use serde::Serialize;
use tokio::time::Instant;

use crate::context::seen_disks::STOP_MAX;

/// How long a warning must last before it is sent. Restarts and elections end sooner.
const ALERT_AFTER: Duration = Duration::from_secs(60);
/// Mail that was deferred once has waited its minute, too, and is tried again within this time.
const FIRST_RETRY_WITHIN: Duration = Duration::from_secs(20);
/// How long a warning must be absent before its end is sent: one look at the cluster may miss it.
const ALERT_ENDS_AFTER: Duration = Duration::from_secs(25);
/// Requests to one receiver in a minute.
const ALERTS_PER_MINUTE_MAX: usize = 10;
const MINUTE: Duration = Duration::from_secs(60);
/// Quick tries. After them a receiver gets one try a minute.
const QUICK_TRIES: u32 = 3;
const TEXT_CHARS_MAX: usize = 1000;
/// Begins the key of the only event that is no warning of `status`.
pub(super) const NO_LEADER: &str = "no_leader";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum EventState {
    Began,
    Ended,
    Test,
    /// A single event, which has no end.
    Notice,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    /// The same at the beginning and the end of a warning.
    pub(super) key: String,
    pub(super) state: EventState,
    pub(super) text: String,
    pub(super) fix: String,
    /// How long it must be seen before it is sent.
    sent_after: Duration,
}

impl Event {
    pub(super) fn began(key: String, text: &str, fix: String) -> Self {
        Self {
            key,
            state: EventState::Began,
            text: text.chars().take(TEXT_CHARS_MAX).collect(),
            fix,
            sent_after: ALERT_AFTER,
        }
    }

    /// An event that begins no warning.
    pub(super) fn plain(key: &str, state: EventState, text: &str) -> Self {
        Self { state, ..Self::began(key.to_owned(), text, String::new()) }
    }

    /// `None` if an administrator has brought it about.
    pub(super) fn of_warning(warning: &Warning) -> Option<Self> {
        let sent_after = match warning.kind {
            WarningKind::NodeDrained | WarningKind::FrontDrained => return None,
            WarningKind::NodeStopped => STOP_MAX,
            WarningKind::Quota | WarningKind::NoFrontReports | WarningKind::JobFails => Duration::ZERO,
            _ => ALERT_AFTER.saturating_sub(Duration::from_secs(warning.lasted_secs)).max(FIRST_RETRY_WITHIN),
        };
        let fix = match warning.kind.severity().is_mail_risk() {
            true => warning.remedies.first().and_then(|remedy| remedy.command.as_ref()).map(ToString::to_string),
            false => Some(warning.remedies_in_words()),
        };
        let event = Self::began(warning.key(), &warning.text(), fix.unwrap_or_default());
        Some(Self { sent_after, ..event })
    }

    /// By the key, because only key and text of an open warning are stored.
    pub(super) fn severity(&self) -> Severity {
        match self.key.split(':').next().unwrap_or_default() {
            NO_LEADER => Severity::AtRisk,
            word => WarningKind::ALL
                .iter()
                .find(|kind| kind.word() == word)
                .map_or(Severity::Notice, |kind| kind.severity()),
        }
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
    pub(super) fn next(&self, open: &OpenWarnings, only_risks: bool, now: Instant) -> Option<Event> {
        let is_due = |(event, first, last): &&(Event, Instant, Instant)| {
            let has_lasted = *last - *first >= event.sent_after;
            (!only_risks || event.severity().is_mail_risk())
                && has_lasted
                && !open.contains_key(&event.key)
                && open.len() < OPEN_WARNINGS_MAX
        };
        let ended = || {
            let (key, text) = open.iter().find(|(key, _)| !self.warnings.contains_key(*key))?;
            let event = Event::plain(key, EventState::Ended, text);
            (now - self.began >= ALERT_ENDS_AFTER).then_some(event)
        };
        self.warnings.values().find(is_due).map(|(event, ..)| event.clone()).or_else(ended)
    }

    /// The present form of the warnings that a receiver knows of.
    pub(super) fn again<'a>(&'a self, open: &'a OpenWarnings) -> impl Iterator<Item = Event> + 'a {
        open.keys().filter_map(|key| Some(self.warnings.get(key)?.0.clone()))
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
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn warning(kind: WarningKind, text: &str) -> Event {
        Event::of_warning(&Warning::new(kind, text)).unwrap()
    }

    /// What a receiver is told at which second, if the cluster is looked at every five seconds.
    fn told(mut open: OpenWarnings, present: impl Fn(u64) -> Option<Event>) -> Vec<(u64, EventState)> {
        let start = Instant::now();
        let (mut seen, mut told) = (Seen::new(start), Vec::new());
        for second in (0..300).step_by(5) {
            let now = start + Duration::from_secs(second);
            seen.note(present(second), now);
            if let Some(event) = seen.next(&open, false, now) {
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
        let counting = |second: u64| {
            warning(WarningKind::FailedKept, if second < 100 { "1 message is kept" } else { "2 are kept" })
        };
        let with_gap = |second| ((10..=150).contains(&second) && second != 100).then(|| counting(second));
        assert_eq!(told(OpenWarnings::new(), with_gap), [(70, EventState::Began), (175, EventState::Ended)]);
        assert_eq!(told(OpenWarnings::new(), |second| (second < 60).then(|| counting(second))), []);
        assert_eq!(told(OpenWarnings::new(), |_| Some(warning(WarningKind::Quota, "used"))), [(0, EventState::Began)]);
    }

    #[test]
    fn the_minute_of_a_counted_outcome_is_not_waited_twice() {
        let stalled = Warning::new(WarningKind::WaitsForNextHop, "x").lasted(60);
        assert_eq!(told(OpenWarnings::new(), |_| Event::of_warning(&stalled)), [(20, EventState::Began)]);
        assert_eq!(told(OpenWarnings::new(), |second| Event::of_warning(&stalled).filter(|_| second < 15)), []);
    }

    #[test]
    fn a_new_leader_repeats_nothing_and_tells_the_end() {
        let open = OpenWarnings::from([(warning(WarningKind::Node, "away").key, "away".to_owned())]);
        assert_eq!(told(open.clone(), |second| (second > 10).then(|| warning(WarningKind::Node, "away"))), []);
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

    #[test]
    fn a_pager_gets_only_mail_risks() {
        let (start, open) = (Instant::now(), OpenWarnings::new());
        for (kind, is_told) in [(WarningKind::FailedKept, false), (WarningKind::WaitsForNextHop, true)] {
            let mut seen = Seen::new(start);
            [start, start + MINUTE].into_iter().for_each(|now| seen.note([warning(kind, "x")], now));
            assert_eq!(seen.next(&open, true, start + MINUTE).is_some(), is_told);
        }
    }
}
