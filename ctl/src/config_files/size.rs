//! Refuses files with more connectors than a cluster can have. The trial would find that too, but only after it has
//! created all the others.

use posthouse_import::configuration::kinds::{Kind, Objects};
use posthouse_policy::state::CONNECTORS_MAX;

use crate::error::{Exit, Failure};

/// Counts the connectors of the files, and the others of the cluster: `--prune` deletes last.
///
/// # Errors
/// When they are too many.
pub(super) fn check(files: &Objects, cluster: &Objects) -> Result<(), Failure> {
    let ids = files.keys().chain(cluster.keys().filter(|id| !files.contains_key(id)));
    let count = ids.filter(|(kind, _)| *kind == Kind::Connector).count();
    if count <= CONNECTORS_MAX {
        return Ok(());
    }
    Err(Failure::new(
        Exit::No,
        "PH-CONN-006",
        format!("the cluster would have {count} connectors"),
        format!("the limit is {CONNECTORS_MAX}; nothing was changed"),
        "delete unused ones, or give connectors with the same settings one list of ranges",
    ))
}
