//! The configuration of a cluster as files: what `export` writes, `diff -f` compares and `apply -f` makes.
//!
//! Files and cluster become the same [`Object`]s. `kinds` has a row for each kind of them, `fields` gives both the same
//! keys and spellings, `read` and `write` are the files, `cluster` is the cluster, and `plan` has the changes that make
//! the second like the first.

mod address_maps;
pub(crate) mod apply;
mod cluster;
pub(crate) mod export;
mod fields;
pub(crate) mod imported;
mod kinds;
mod plan;
mod read;
pub(crate) mod restored;
mod secrets;
mod show;
mod size;
#[cfg(test)]
mod tests;
mod trial;
mod trial_period;
mod write;

use std::collections::BTreeMap;
use std::path::PathBuf;

use jiff::Timestamp;
use posthouse_policy::connector::RemoteIpRange;
use serde_json::Value;

use crate::commands::shared::address_rules::Rules;

/// Keys with their values, in the order in which they are written. Defaults are left out, except in settings of a file.
type Fields = Vec<(String, Value)>;

/// An object of a file or of the cluster.
#[derive(Clone, Debug, Default)]
struct Object {
    fields: Fields,
    /// The ranges of a connector.
    ranges: BTreeMap<RemoteIpRange, RangeFacts>,
    /// The aliases or rewrites.
    rules: Rules,
    /// Whether a login with client certificates has a password too.
    has_password: bool,
    /// In the cluster: its revision.
    revision: u64,
    /// In a file: `relay.d/routes.toml:12`.
    place: String,
    /// In a file: where the password of a new login or route is.
    password_file: Option<PathBuf>,
    /// In a file: certificate and private key.
    certificate_files: Option<(PathBuf, PathBuf)>,
}

/// What is known about a range beside its addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RangeFacts {
    note: String,
    owner: String,
    ticket: String,
    expires: Option<Timestamp>,
}

/// The value of a key.
fn field<'a>(fields: &'a Fields, key: &str) -> Option<&'a Value> {
    fields.iter().find(|(name, _)| name == key).map(|(_, value)| value)
}
