//! What happens in a run: the logs of the nodes, the faults, counts, and the digest that shows whether a seed repeats.

use std::cell::RefCell;
use std::fmt::{Debug, Write as _};

use posthouse_simulated_machine::{Machine, true_ms};
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::checks::claims::{self, Scope};
use crate::run::Summary;
use crate::{checks, host};

/// A failure shows what has happened from so long before its message.
const TOLD_MS: u64 = 60_000;

thread_local! {
    static JOURNAL: RefCell<Journal> = RefCell::default();
}

#[derive(Default)]
struct Journal {
    verbose: u8,
    /// Each with its time, and whether it belongs to the story of every message.
    lines: Vec<(u64, bool, String)>,
    summary: Summary,
}

pub(crate) fn start(verbose: u8) {
    JOURNAL.with_borrow_mut(|journal| journal.verbose = verbose);
    tracing::subscriber::set_global_default(Logs { has_details: verbose > 2 }).expect("it is the first");
    std::panic::set_hook(Box::new(|panic| {
        let is_of_raft = panic.location().is_some_and(|place| place.file().contains("openraft"));
        // Raft assumes that no node forgets its votes.
        if is_of_raft && claims::scope() == Scope::Hostile {
            end_early("openraft fails an assertion");
        }
        finish(Some(format!("panic: {panic}").replace('\n', " ")))
    }));
}

fn add(is_general: bool, text: &str) {
    let line = format!("{:>4}.{:03} {text}", true_ms() / 1000, true_ms() % 1000);
    JOURNAL.with_borrow_mut(|journal| match journal.verbose {
        0 => journal.lines.push((true_ms(), is_general, line)),
        _ => println!("{line}"),
    });
}

/// Notes a fault, or an act of the administrator.
pub(crate) fn note(text: impl AsRef<str>) {
    add(true, text.as_ref());
}

/// Notes what happens to a message.
pub(crate) fn note_message(number: usize, text: &str) {
    add(false, &format!("<{number}@sim> {text}"));
}

pub(crate) fn count(name: impl Into<String>, more: u64) {
    JOURNAL.with_borrow_mut(|journal| *journal.summary.counts.entry(name.into()).or_default() += more);
}

/// Adds a write to the digest.
pub(crate) fn trace(kind: &str, what: &[u8]) {
    let ip = Machine::running().ip();
    JOURNAL.with_borrow_mut(|Journal { verbose, summary, .. }| {
        let place = host::number_of(ip).map_or(0, |number| number as u64 + 1);
        summary.digest = xxh3_64_with_seed(what, summary.digest ^ true_ms() << 8 ^ place);
        if *verbose == 2 {
            println!("{:>8} {ip} {kind} {what:02x?}", true_ms());
        }
    });
}

/// Ends the run with the story of a message on all disks.
pub(crate) fn end_with_failure(check: &str, message: Option<usize>, what: &str) -> ! {
    let names = message.map(checks::names_of).unwrap_or_default();
    let began_ms = message.map_or_else(|| true_ms().saturating_sub(TOLD_MS), |number| checks::message(number).began_ms);
    JOURNAL.with_borrow(|journal| {
        let is_told = |(at_ms, is_general, line): &&(u64, bool, String)| {
            *is_general && (*at_ms == 0 || *at_ms + TOLD_MS >= began_ms) || names.iter().any(|one| line.contains(one))
        };
        journal.lines.iter().filter(is_told).for_each(|(_, _, line)| println!("{line}"));
    });
    message.into_iter().for_each(checks::places::print_stored);
    let about = names.first().map(|name| format!("{name} ")).unwrap_or_default();
    println!("{:>4}.{:03} FAILED {check}: {about}{what}", true_ms() / 1000, true_ms() % 1000);
    finish(Some(format!("{check}: {about}{what}")))
}

/// Ends a run outside the model that cannot go on.
pub(crate) fn end_early(cause: &str) -> ! {
    count(format!("runs that end early: {cause}"), 1);
    finish(None)
}

pub(crate) fn finish(failure: Option<String>) -> ! {
    let taken =
        JOURNAL.with(|journal| journal.try_borrow_mut().map(|mut journal| std::mem::take(&mut journal.summary)));
    let mut summary = Summary { failure, ..taken.unwrap_or_default() };
    summary.counts.insert("simulated seconds".to_owned(), true_ms() / 1000);
    println!("{}", serde_json::to_string(&summary).unwrap_or_default());
    // Without the destructors of thread-local values, which hold tasks of all machines.
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    std::process::abort()
}

/// Receives the log lines of all nodes.
struct Logs {
    has_details: bool,
}

impl Subscriber for Logs {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_meant = |prefix| metadata.target().starts_with(prefix);
        metadata.is_event() && (is_meant("posthouse") || self.has_details && is_meant("openraft"))
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(if self.has_details { Level::DEBUG } else { Level::INFO }.into())
    }

    fn event(&self, event: &Event<'_>) {
        let (mut message, mut fields) = (String::new(), String::new());
        let (mut for_node, mut port) = (None, None);
        event.record(&mut |field: &Field, value: &dyn Debug| {
            match field.name() {
                "for_node" => for_node = Some(format!("{value:?}")),
                "port" => port = format!("{value:?}").parse().ok(),
                _ => {}
            }
            let _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(fields, " {name}={value:?}"),
            };
        });
        if let Some((for_node, port)) = for_node.zip(port) {
            checks::detours::on_opened((Machine::running().ip(), port).into(), for_node.trim_matches('"'));
        }
        let (target, level) = (event.metadata().target(), *event.metadata().level());
        let is_about_copies = target.contains("::shadow") || target.contains("::spool");
        let name = host::number_of(Machine::running().ip()).map(host::name).unwrap_or_default();
        add(is_about_copies && !fields.contains("message.id"), &format!("{name} {level} {message}{fields}"));
        if is_about_copies {
            count(format!("log: {message}"), 1);
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
