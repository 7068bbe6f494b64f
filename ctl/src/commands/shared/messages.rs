//! Notes about lists of messages, and the words for their rows.

pub(crate) use posthouse_client::messages::{event_reply, hop_error, messages, recipients, sender, short_error};

use crate::output;

/// What is missing because a node did not answer, and a common reason for it.
pub(crate) fn reads_first(what: &str) -> String {
    format!("{what} (a node that has just started reads the queue first)")
}

/// Says whose messages may be missing because no queue has them at the moment.
pub(crate) fn note_arriving(from: &[String]) {
    if !from.is_empty() {
        let from = from.join(", ");
        output::note(&format!(
            "messages of {from} may be missing: another node is taking them over (posthousectl status)"
        ));
    }
}

/// Says where a search has found nothing, because a time may have been meant in another zone.
pub(crate) fn note_period(since: jiff::Timestamp, until: Option<jiff::Timestamp>) {
    let [since, until] = [Some(since), until].map(|at| at.map(|at| output::short_time(&at.to_string())));
    let (since, until) = (since.unwrap_or_default(), until.unwrap_or_else(|| "now".to_owned()));
    output::note(&format!(
        "searched from {since} to {until}; the setting time_zone is {}",
        posthouse_client::time_zone::name()
    ));
}
