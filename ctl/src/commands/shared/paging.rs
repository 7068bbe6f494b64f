//! Answers that come in pages: the limit of rows, and the progress of a long listing.

use std::time::{Duration, Instant};

use posthouse_client::parse::grouped;

use crate::output::{self, Format};

/// The cluster returns at most this many rows, whatever `--limit` is.
pub(crate) const ROWS_MAX: u32 = 10_000;

/// Prints how many of the matching objects are `shown`, and how to see the others. In JSON this is a field.
pub(crate) fn note_more(shown: usize, matched: u64, format: Format) {
    if matched <= shown as u64 || format == Format::Json {
        return;
    }
    let how = if matched <= u64::from(ROWS_MAX) {
        format!("--limit {matched} shows all")
    } else if shown < ROWS_MAX as usize {
        format!("--limit {ROWS_MAX} shows the most possible; for the others, add a filter")
    } else {
        "for the others, add a filter".to_owned()
    };
    output::note(&format!("{shown} of {} shown; {how}", grouped(matched)));
}

/// Between two progress reports.
const PROGRESS: Duration = Duration::from_secs(2);

/// Reports the progress of long work.
pub(crate) struct Progress(Instant);

impl Progress {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    /// Prints the number of messages that are done.
    pub(crate) fn say(&mut self, messages: u64) {
        self.say_that(|| format!("{} messages so far", grouped(messages)));
    }

    /// Prints `words`, unless the last report was a moment ago.
    pub(crate) fn say_that(&mut self, words: impl FnOnce() -> String) {
        if self.0.elapsed() >= PROGRESS {
            self.0 = Instant::now();
            output::note(&words());
        }
    }
}

/// Adds those that are not there yet.
pub(crate) fn add_names(names: &mut Vec<String>, more: Vec<String>) {
    for name in more {
        if !names.contains(&name) {
            names.push(name);
        }
    }
}
