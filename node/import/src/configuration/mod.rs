//! A configuration as [`Object`]s, and the changes that make a cluster like it.
//!
//! `kinds` has a row for each kind of object, `fields` gives files and cluster the same keys and spellings, `cluster`
//! is what the cluster has, and `plan` has the changes.

pub mod address_maps;
pub mod cluster;
pub mod fields;
pub(crate) mod imported;
pub mod kinds;
pub mod plan;
mod route_tls;
pub mod secrets;

use std::collections::BTreeMap;
use std::path::PathBuf;

use jiff::Timestamp;
use posthouse_client::address_rules::Rules;
use posthouse_policy::connector::RemoteIpRange;
use serde_json::Value;

/// Keys with their values, in the order in which they are written. Defaults are left out, except in settings of a file.
pub type Fields = Vec<(String, Value)>;

/// An object of a file or of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Object {
    pub fields: Fields,
    /// The ranges of a connector.
    pub ranges: BTreeMap<RemoteIpRange, RangeFacts>,
    /// The aliases or rewrites.
    pub rules: Rules,
    /// Whether a login with client certificates has a password too.
    pub has_password: bool,
    /// In the cluster: its revision.
    pub revision: u64,
    /// In a file: `relay.d/routes.toml:12`.
    pub place: String,
    /// In a file: where the password of a new login or route is.
    pub password_file: Option<PathBuf>,
    /// In a file: certificate and private key.
    pub certificate_files: Option<(PathBuf, PathBuf)>,
}

/// What is known about a range beside its addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeFacts {
    pub note: String,
    pub owner: String,
    pub ticket: String,
    pub expires: Option<Timestamp>,
}

/// The value of a key.
pub fn field<'a>(fields: &'a Fields, key: &str) -> Option<&'a Value> {
    fields.iter().find(|(name, _)| name == key).map(|(_, value)| value)
}
