//! Ties the confirmation of a change of the configuration to what its review has shown. The review keeps a fingerprint
//! of each effect in a hidden field, and the confirmation makes the dry run again.

use std::hash::{DefaultHasher, Hash, Hasher};

use maud::{Html, html};
use posthouse_proto::v1::WriteReply;

use crate::visit::Visit;

pub(super) const FIELD: &str = "reviewed_effects";

/// The hidden field for the review of a dry run.
pub(super) fn field(tried: &WriteReply) -> Html {
    html! {
        @if tried.stopped.is_some() || !tried.differences.is_empty() {
            input type="hidden" name=(FIELD) value=(fingerprints(tried).join(" "));
        }
    }
}

/// Whether the review that the visit confirms has shown each effect of this dry run.
pub(super) fn has_shown(visit: &Visit, tried: &WriteReply) -> bool {
    let shown: Vec<&str> = visit.params.text(FIELD).split(' ').collect();
    fingerprints(tried).iter().all(|effect| shown.contains(&effect.as_str()))
}

/// Each object with the values that it loses, each range that gains relay, and each device that is stopped. New values
/// are left out, because they may have the time.
fn fingerprints(tried: &WriteReply) -> Vec<String> {
    let objects = tried.differences.iter().map(|object| {
        let lost: Vec<_> = object.fields.iter().map(|field| (&field.field, &field.before)).collect();
        fingerprint((&object.object, lost))
    });
    let gains = tried.gains.iter().map(|gain| fingerprint((&gain.range, &gain.after)));
    let mut all: Vec<String> = objects.chain(gains).collect();
    match &tried.stopped {
        // Which of many devices are named depends on which have sent last.
        Some(stopped) if stopped.count > stopped.devices.len() as u64 => all.push(fingerprint("many devices")),
        Some(stopped) => all.extend(stopped.devices.iter().map(|device| fingerprint(&device.address))),
        None => {}
    }
    all
}

fn fingerprint(effect: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    effect.hash(&mut hasher);
    format!("{:x}", hasher.finish())
}
