//! Catches a slip: an option that takes a list replaces the whole list, and people expect it to add. Only a person at a
//! terminal is asked, because scripts set lists this way.

use posthouse_policy::setting::Record;
use serde::Serialize;
use serde_json::Value;

use crate::console::Console;
use crate::error::Failure;
use crate::output::{flattened, plain};

/// Entries of one list that the question names.
const SHOWN_MAX: usize = 10;

/// What the settings of `typed` take out of the lists of `now`, a line for each list. An emptied list is no slip.
pub(crate) fn dropped<R: Record>(typed: &impl Serialize, now: &impl Serialize) -> Vec<String> {
    let (typed, now) = (flattened(typed), flattened(now));
    let lines = R::fields().iter().filter_map(|field| {
        let Value::Array(typed) = field.canonical(typed.get(field.name).filter(|value| value.is_array())?) else {
            return None;
        };
        let gone = now.get(field.name)?.as_array()?.iter().filter(|entry| !typed.is_empty() && !typed.contains(entry));
        line(&field.long_flag(), gone.map(plain).collect())
    });
    lines.collect()
}

/// `--from replaces the list and removes A, B`; `None` if nothing is gone.
pub(crate) fn line(flag: &str, mut gone: Vec<String>) -> Option<String> {
    if gone.len() > SHOWN_MAX {
        let more = gone.split_off(SHOWN_MAX).len();
        gone.push(format!("and {more} more"));
    }
    (!gone.is_empty()).then(|| format!("--{flag} replaces the list and removes {}", gone.join(", ")))
}

/// Asks if there are such lines.
///
/// # Errors
/// When the answer is no.
pub(crate) fn confirm(console: &Console, what: &str, lines: &[String]) -> Result<(), Failure> {
    if lines.is_empty() { Ok(()) } else { console.confirm(what, &lines.join("\n")) }
}
