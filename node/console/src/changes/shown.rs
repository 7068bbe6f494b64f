//! What a review has shown: the one value that travels to its confirmation. The confirmation makes its plan from these
//! fields again, and changes nothing unless the review has shown each of its effects. No node keeps the value, because
//! any node may get the next step.

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use maud::{Html, html};
use posthouse_client::advice;
use posthouse_client::reviewed::Reviewed;
use posthouse_proto::v1::WriteReply;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::call::Outcome;
use super::plan::Plan;
use crate::failure::Failure;
use crate::params::Params;

pub(super) const FIELD: &str = "reviewed";
/// The fields that the review has controls for.
const OF_REVIEW: [&str; 4] = ["step", "reason", "accept_risk", "prefer"];

#[derive(Serialize, Deserialize)]
pub(super) struct Shown {
    /// What the form or link has sent, without secrets and files.
    pub(super) fields: Vec<(String, String)>,
    /// A fingerprint of the plan, and one of each effect of its dry run.
    fingerprints: Vec<u64>,
    /// When the dry run began, in unix milliseconds.
    at_ms: i64,
    /// The messages that it has found, if they are few enough.
    ids: Option<Vec<String>>,
}

impl Shown {
    /// Of a dry run that began `at` this time.
    pub(super) fn new(params: &Params, plan: &Plan, tried: Option<&Outcome>, at: Timestamp) -> Self {
        let fields = params.iter().filter(|(name, _)| !OF_REVIEW.contains(name));
        let ids = match tried {
            Some(Outcome::Messages(reply)) => Reviewed::ids_of(reply).map(<[String]>::to_vec),
            _ => None,
        };
        Self {
            fields: fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            fingerprints: fingerprints(plan, tried),
            at_ms: at.as_millisecond(),
            ids,
        }
    }

    /// `None` if the request does not come from a review.
    pub(super) fn sent(params: &Params) -> Result<Option<Self>, Failure> {
        let Some(encoded) = params.exact(FIELD) else { return Ok(None) };
        let shown = BASE64_STANDARD.decode(encoded).ok().and_then(|json| serde_json::from_slice(&json).ok());
        shown.map(Some).ok_or_else(|| Failure::invalid("the review cannot be read", "begin the change again"))
    }

    pub(super) fn field(&self) -> Html {
        let encoded = BASE64_STANDARD.encode(serde_json::to_vec(self).unwrap_or_default());
        html! { input type="hidden" name=(FIELD) value=(encoded); }
    }

    /// Whether the review was of this plan, and has shown each effect of this dry run.
    pub(super) fn includes(&self, plan: &Plan, tried: Option<&Outcome>) -> bool {
        fingerprints(plan, tried).iter().all(|fingerprint| self.fingerprints.contains(fingerprint))
    }

    pub(super) fn messages(&self) -> Reviewed {
        Reviewed { at: Timestamp::from_millisecond(self.at_ms).unwrap_or_default(), ids: self.ids.clone() }
    }
}

fn fingerprints(plan: &Plan, tried: Option<&Outcome>) -> Vec<u64> {
    let mut all = vec![fingerprint((&plan.first_command, &plan.command, plan.if_revision, &plan.basis))];
    if let Some(Outcome::Written(write, _)) = tried {
        all.extend(effects(write));
    }
    all
}

/// Each object with the values that it loses, each range that gains relay, each access that ends, and each device that
/// is stopped. New values are left out, because they may have the time.
fn effects(tried: &WriteReply) -> Vec<u64> {
    let mut all = Vec::from_iter(tried.changed.then(|| fingerprint("a change")));
    for object in &tried.differences {
        let lost: Vec<_> = object.fields.iter().map(|field| (&field.field, &field.before)).collect();
        all.push(fingerprint((&object.object, lost)));
    }
    all.extend(tried.gains.iter().map(|gain| fingerprint((&gain.range, &gain.after))));
    let warnings = advice::of_change(tried);
    let access = warnings.iter().filter(|warning| advice::is_lasting_access(warning));
    all.extend(access.map(|warning| fingerprint(&warning.object)));
    match &tried.stopped {
        // Which of many devices are named depends on which have sent last.
        Some(stopped) if stopped.count > stopped.devices.len() as u64 => all.push(fingerprint("many devices")),
        Some(stopped) => all.extend(stopped.devices.iter().map(|device| fingerprint(&device.address))),
        None => {}
    }
    all
}

fn fingerprint(effect: impl std::fmt::Debug) -> u64 {
    xxh3_64(format!("{effect:?}").as_bytes())
}
