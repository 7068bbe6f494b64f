//! Creates backups: the newest state with the data key, sealed here, so that the key never leaves this node in clear.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::backup::{BackupContents, BackupError, BackupHeader, seal};
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_runtime::shutdown::run_blocking;
use tonic::Status;

use crate::context::Context;
use crate::problem::{internal, reject};
use crate::rights::Actor;

/// Largest backup in one answer.
const BACKUP_BYTES_MAX: usize = 200 << 20;

/// A sealed backup.
pub(super) struct Backup {
    pub(super) header: BackupHeader,
    pub(super) file: Vec<u8>,
}

impl Context {
    /// Seals the newest state with `passphrase`.
    ///
    /// # Errors
    /// When the passphrase is too short, or the state cannot be encoded.
    pub(super) async fn back_up(&self, passphrase: String) -> Result<Backup, String> {
        let view = self.view();
        let Some(facts) = view.state.facts.clone() else { return Err("the state is empty".to_owned()) };
        let header = BackupHeader {
            cluster: facts.name.clone(),
            cluster_id: facts.id.clone(),
            revision: view.revision,
            created_at: rfc3339(now_ms()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let (raft, data_key) = (self.raft.clone(), self.data_key.to_bytes());
        run_blocking(move || {
            let snapshot = raft.encode_backup().map_err(|error| error.to_string())?;
            let sealed =
                seal(&passphrase, posthouse_core::pki::random(), &header, &BackupContents { data_key, snapshot });
            sealed.map(|file| Backup { header, file }).map_err(|error: BackupError| error.to_string())
        })
        .await
    }
}

pub(crate) async fn create(
    context: &Context,
    actor: &Actor,
    request: v1::CreateBackupRequest,
) -> Result<v1::CreateBackupReply, Status> {
    actor.needs_fresh_sign_in("a backup")?;
    check_passphrase(&request.passphrase)?;
    let made = context.back_up(request.passphrase).await;
    let reply = reply(made.map_err(|cause| internal("the backup cannot be made", cause))?)?;
    context.last_backup.note().await;
    Ok(reply)
}

pub(super) fn reply(Backup { header, file }: Backup) -> Result<v1::CreateBackupReply, Status> {
    if file.len() > BACKUP_BYTES_MAX {
        let cause = format!("it has {} bytes, and an answer at most {BACKUP_BYTES_MAX}", file.len());
        return Err(reject("PH-BACKUP-002", "the backup is too large for this command", cause));
    }
    Ok(v1::CreateBackupReply { file, revision: header.revision, created_at: header.created_at })
}

pub(super) fn check_passphrase(passphrase: &str) -> Result<(), Status> {
    if passphrase.chars().count() < posthouse_policy::backup::PASSPHRASE_LENGTH_MIN {
        return Err(reject("PH-BACKUP-001", "the passphrase is not valid", BackupError::WeakPassphrase));
    }
    Ok(())
}

/// Days after which `status` asks for a new backup, and before which a new cluster needs none.
const BACKUP_DAYS: i64 = 7;
const DAY_MS: i64 = 24 * 3_600_000;

/// The warning of `status` if no member has made a backup lately.
pub(crate) fn warning(created_at_ms: i64, newest_ms: i64, now_ms: i64) -> Option<Warning> {
    if now_ms - created_at_ms.max(newest_ms) < BACKUP_DAYS * DAY_MS {
        return None;
    }
    let since = if newest_ms == 0 { "yet".to_owned() } else { format!("since {}", rfc3339(newest_ms)) };
    let warning = Warning::new(WarningKind::Backup, format!("the configuration has not been backed up {since}"));
    Some(warning.remedy("", command!("posthousectl backup daily")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_missing_backup_is_reported() {
        let day = |days: i64| days * DAY_MS;
        assert_eq!(warning(0, 0, day(6)), None, "a new cluster");
        assert!(warning(0, 0, day(7)).is_some_and(|warning| warning.summary.contains("yet")));
        assert_eq!(warning(0, day(20), day(26)), None);
        assert!(warning(0, day(20), day(27)).is_some_and(|warning| warning.summary.contains("since 1970-01-21")));
    }
}
