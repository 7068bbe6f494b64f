//! What the releases have left for the tests. See `tests/released/README.md`.

use std::path::PathBuf;

use crate::repository;
use crate::tools::cache;

/// The version in the last row of the table in `tests/released/README.md`.
pub fn previous_version() -> &'static str {
    let rows = include_str!("../released/README.md").lines().filter_map(|line| line.strip_prefix("| "));
    let mut releases = rows.filter(|row| row.starts_with(|first: char| first.is_ascii_digit()));
    releases.next_back().and_then(|row| row.split(' ').next()).expect("the table has a release")
}

/// `posthouse` of the previous release, which `tests/previous_release.sh` builds.
pub fn previous_program() -> PathBuf {
    cache().join("posthouse-previous").join(previous_version()).join("posthouse")
}

/// A file in the folder of a release.
pub fn released_file(version: &str, name: &str) -> PathBuf {
    repository().join("tests/released").join(version).join(name)
}

/// The time at which programs run on the data of a release, whatever day it is, because much of those data expires.
pub fn time_of(version: &str) -> jiff::Timestamp {
    let time = match version {
        // Long after these archives were made, so their join tokens and queue rules have expired.
        "0.1.0" | "0.2.0" => "2027-01-05T12:00:00Z",
        // Just after the nodes were killed.
        "0.3.0" => "2026-12-29T18:03:00Z",
        "0.4.0" => "2027-01-01T21:35:00Z",
        "0.5.0" => "2027-01-05T16:00:30Z",
        _ => panic!("add the time of the archive of {version}"),
    };
    time.parse().unwrap()
}
