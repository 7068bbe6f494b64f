//! Reloads keepalived after the service `posthouse-peers` has changed one of its files. A file notes that this is left to do,
//! also for the next process of the service.

use std::path::Path;

use super::error::Result;
use super::files::{self, is_keepalived_ours};
use super::system::{self, KEEPALIVED_UNIT};

const MUST_RELOAD: &str = "/run/posthouse-peers/must-reload";

/// To be called before the change.
pub(super) fn note() -> Result<()> {
    files::write(MUST_RELOAD, "").map(drop)
}

pub(super) fn is_noted() -> bool {
    Path::new(MUST_RELOAD).exists()
}

pub(super) async fn if_noted() -> Result<()> {
    if !is_noted() {
        return Ok(());
    }
    if is_keepalived_ours()? {
        system::systemctl("try-reload-or-restart", KEEPALIVED_UNIT).await?;
    }
    files::remove(MUST_RELOAD)
}
