//! The configuration that a cluster has.

use posthouse_client::address_rules::stored;
use posthouse_proto::v1::{AllowlistEntry, Certificate};

use super::kinds::{Kind, Listed, Objects};
use super::{Object, RangeFacts};

#[derive(Default)]
pub struct Cluster {
    pub objects: Objects,
    /// All certificates, also those of the cluster's own CA.
    pub certificates: Vec<Certificate>,
    /// The last change of anything, as in `history list`.
    pub revision: u64,
    /// The newest revision, elections included.
    pub applied: u64,
}

/// The objects that a cluster listed.
pub fn objects_of(listed: Listed) -> Objects {
    let mut objects = Objects::new();
    for (kind, list) in Kind::all().filter_map(|kind| Some((kind, kind.row().list?))) {
        objects.extend(list(&listed).into_iter().map(|(name, object)| ((kind, name), object)));
    }
    for entry in listed.ranges {
        let Some(object) = objects.get_mut(&(Kind::Connector, entry.connector.clone())) else { continue };
        if let Ok(range) = entry.range.parse() {
            object.ranges.insert(range, facts(entry));
        }
    }
    for (kind, rules) in [(Kind::Alias, listed.aliases), (Kind::Rewrite, listed.rewrites)] {
        let rules = rules.iter().filter_map(stored).collect();
        objects.insert((kind, String::new()), Object { rules, ..Object::default() });
    }
    objects
}

fn facts(entry: AllowlistEntry) -> RangeFacts {
    // Version 0.1.0 stored a cleared text as a space.
    let text = |text: String| text.trim().to_owned();
    let expires = entry.expires_at.and_then(|at| at.parse().ok());
    RangeFacts { note: text(entry.note), owner: text(entry.owner), ticket: text(entry.ticket), expires }
}
