//! The devices that a change would stop, for its review.

use maud::{Html, html};
use posthouse_client::stopped::{MAY_BE_MORE, lines, summary};
use posthouse_client::words::Tone;
use posthouse_proto::v1::StoppedDevices;

use super::parts::{answer, check, record_gaps};
use super::text::{moment, sentence};

pub(crate) fn stopped_devices(stopped: &StoppedDevices) -> Html {
    html! {
        @match summary(stopped) {
            Some(summary) if stopped.count > 0 => {
                (answer(Tone::Warning, &summary, "Nothing has changed yet."))
                ul.checks { @for line in lines(stopped, moment) { (check(Tone::Warning, &sentence(&line))) } }
            }
            Some(summary) => (answer(Tone::Good, &summary, "")),
            None => {}
        }
        (record_gaps(&stopped.gaps, &stopped.unreachable, MAY_BE_MORE))
    }
}
