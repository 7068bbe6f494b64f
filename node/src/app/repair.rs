//! `posthouse repair-spool`: builds a new spool from one that a node refuses to open.

use std::fmt::Write as _;
use std::path::Path;

use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_storage::spool::repair;
use posthouse_storage::spool::{MessageId, RepairReport};

use super::AppError;

/// Messages listed by id; the others are only counted.
const NAMED_MAX: usize = 20;

/// Builds a new spool in the node's data directory. Returns a report for the administrator.
///
/// # Errors
/// When the node is running, or the new spool cannot be written; then nothing was changed.
pub fn repair_spool(data_dir: &Path) -> Result<String, AppError> {
    let stamp: String = rfc3339(now_ms()).chars().filter(char::is_ascii_alphanumeric).collect();
    let salvaged = repair(&data_dir.join("spool"), &stamp)?;
    super::restoring::mark(data_dir, "");
    Ok(report(&salvaged))
}

fn report(salvaged: &RepairReport) -> String {
    let RepairReport { messages, bytes, damaged, lost, short, kept, unread } = salvaged;
    let mut text = format!("{messages} messages ({bytes} bytes) are whole and go on when the node starts\n");
    for (ids, what) in [
        (damaged, "are damaged: the start sets them aside, see posthousectl queue quarantine list"),
        (lost, "are lost: tracking knows them, see posthousectl message show"),
    ] {
        if !ids.is_empty() {
            let _ = writeln!(text, "! {} {what}: {}", ids.len(), named(ids));
        }
    }
    if let Some((confirmed, found)) = short {
        let _ = writeln!(
            text,
            "! write {confirmed} was on the disk once, and the newest that was found is {found}: messages that were accepted \
             in between are missing, and nothing here knows which"
        );
    }
    for file in unread {
        let _ = writeln!(text, "  not read: {file}");
    }
    let _ = writeln!(text, "The damaged spool is kept in {}; remove it when you no longer need it", kept.display());
    text
}

fn named(ids: &[MessageId]) -> String {
    let mut words: Vec<String> = ids.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if ids.len() > NAMED_MAX {
        words.push(format!("and {} more", ids.len() - NAMED_MAX));
    }
    words.join(", ")
}
