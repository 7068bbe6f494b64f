//! One backup a day into a directory of this machine. Every node makes its own, so the backup does not end with a machine.
//! The passphrase is the cluster's. While the cluster has none, the node file may name a file with a passphrase.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::advice::{Warning, command};
use posthouse_policy::backup;
use posthouse_policy::state::{Change, SealedSecret, SecretName};
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::text_file;
use tonic::Status;

use super::backup::{Backup, check_passphrase, reply};
use crate::context::Context;
use crate::problem::{internal, reject};
use crate::rights::Actor;
use crate::write::write;

const INTERVAL_MS: i64 = 24 * 3_600_000;
/// How often the time is checked, and a failed backup is tried again.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A starting node first finds its cluster.
const FIRST_CHECK: Duration = Duration::from_secs(30);
const KEPT: usize = 7;
const ENDING: &str = ".backup";

/// This node's daily backup.
pub struct DailyBackup {
    context: Arc<Context>,
    passphrase_file: Option<PathBuf>,
    /// The cluster's passphrase at the end of the last wait.
    seen: SealedSecret,
    /// The passphrase of the newest file, and when that was made.
    newest: Option<(String, i64)>,
}

impl DailyBackup {
    #[must_use]
    pub fn new(context: Arc<Context>, passphrase_file: Option<PathBuf>) -> Self {
        let seen = context.view().state.settings.sealed_backup_passphrase.clone();
        Self { context, passphrase_file, seen, newest: None }
    }

    /// Waits for the next check. A new passphrase of the cluster ends the wait.
    pub async fn wait(&mut self, is_first: bool) {
        let mut views = self.context.raft.view();
        let changed = async {
            if views.wait_for(|view| view.state.settings.sealed_backup_passphrase != self.seen).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let _ = tokio::time::timeout(if is_first { FIRST_CHECK } else { CHECK_INTERVAL }, changed).await;
        self.seen = self.context.view().state.settings.sealed_backup_passphrase.clone();
    }

    #[must_use]
    pub fn is_on(&self) -> bool {
        self.passphrase_file.is_some() || !self.context.view().state.settings.sealed_backup_passphrase.is_empty()
    }

    /// Writes a backup if the newest is a day old, or has another passphrase. Returns its path.
    ///
    /// # Errors
    /// The cause, for `status`.
    pub async fn write_if_due(&mut self) -> Result<Option<PathBuf>, String> {
        let passphrase = self.passphrase().await?;
        if self.newest.as_ref().is_none_or(|(known, _)| *known != passphrase) {
            self.newest = self.made_with(passphrase.clone()).await.map(|at_ms| (passphrase.clone(), at_ms));
        }
        if self.newest.as_ref().is_some_and(|(_, at_ms)| (0..INTERVAL_MS).contains(&(now_ms() - at_ms))) {
            return Ok(None);
        }

        let Backup { header, file } = self.context.back_up(passphrase.clone()).await?;
        let stamp: String = header.created_at.chars().filter(char::is_ascii_alphanumeric).collect();
        let (directory, name) = (self.context.backup_directory.clone(), format!("{}-{stamp}{ENDING}", header.cluster));
        let path = directory.join(&name);
        let written = run_blocking(move || store(&directory, &name, &header.cluster, &file)).await;
        written.map_err(|error| format!("{}: {error}", path.display()))?;
        self.context.last_backup.note().await;
        self.newest = Some((passphrase, now_ms()));
        Ok(Some(path))
    }

    async fn passphrase(&self) -> Result<String, String> {
        let view = self.context.view();
        if let Some(path) =
            self.passphrase_file.clone().filter(|_| view.state.settings.sealed_backup_passphrase.is_empty())
        {
            let read =
                move || text_file::read_passphrase(&path).map_err(|error| format!("{}: {error}", path.display()));
            return run_blocking(read).await;
        }
        let name = SecretName::BackupPassphrase {};
        let opened = self.context.data_key.open(&name.context(), &view.state.settings.sealed_backup_passphrase);
        String::from_utf8(opened.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
    }

    /// When the newest file was made, if this passphrase opens it.
    async fn made_with(&self, passphrase: String) -> Option<i64> {
        let Backup { header, file } = newest(&self.context).await.ok()??;
        run_blocking(move || backup::open(&passphrase, &file)).await.ok()?;
        Some(header.created_at.parse::<jiff::Timestamp>().ok()?.as_millisecond())
    }
}

/// Sets the passphrase, or ends the daily backup. The passphrase leads to the cluster's keys, as a backup does.
pub(crate) async fn set(
    context: &Context,
    actor: &Actor,
    request: v1::SetDailyBackupRequest,
) -> Result<v1::WriteReply, Status> {
    actor.needs_fresh_sign_in("the daily backup")?;
    let v1::SetDailyBackupRequest { passphrase, off, options } = request;
    if off {
        let change = Change::SetDailyBackup { sealed_passphrase: SealedSecret::default() };
        return write(context, actor, options, change, vec![]).await;
    }

    check_passphrase(&passphrase)?;
    let sealed = context.data_key.seal(&SecretName::BackupPassphrase {}.context(), passphrase.as_bytes());
    let sealed_passphrase = sealed.map_err(|error| internal("the passphrase cannot be sealed", error))?;
    let keep = Warning::remark(
        "keep the passphrase and a copy of the backup outside the cluster, which cannot show the passphrase",
    );
    let keep = keep.remedy("for a copy", command!("posthousectl backup fetch FILE"));
    write(context, actor, options, Change::SetDailyBackup { sealed_passphrase }, vec![keep]).await
}

/// The answer to `CreateBackup` with `daily`.
pub(crate) async fn fetch(context: &Context, actor: &Actor) -> Result<v1::CreateBackupReply, Status> {
    actor.needs_fresh_sign_in("a backup")?;
    let found = newest(context).await.map_err(|error| internal("the daily backup cannot be read", error))?;
    let missing = || {
        let cause = format!("there is none in {}", context.backup_directory.display());
        reject("PH-BACKUP-004", format!("{} has no daily backup", context.node_name), cause)
    };
    reply(found.ok_or_else(missing)?)
}

/// The newest daily backup on this machine. An earlier cluster of the same name may have left files there.
async fn newest(context: &Context) -> io::Result<Option<Backup>> {
    let Some(facts) = context.view().state.facts.clone() else { return Ok(None) };
    let directory = context.backup_directory.clone();
    run_blocking(move || {
        let Some(path) = files(&directory, &facts.name)?.pop() else { return Ok(None) };
        let file = std::fs::read(path)?;
        let header = backup::header(&file).map_err(io::Error::other)?;
        Ok((header.cluster_id == facts.id).then_some(Backup { header, file }))
    })
    .await
}

/// Writes a backup, and removes the oldest backups of the cluster.
fn store(directory: &Path, name: &str, cluster: &str, file: &[u8]) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    durable_file::replace(&directory.join(name), Access::Owner, file)?;
    let backups = files(directory, cluster)?;
    let old = backups.len().saturating_sub(KEPT);
    backups.into_iter().take(old).try_for_each(std::fs::remove_file)
}

/// The backups of a cluster, the oldest first.
fn files(directory: &Path, cluster: &str) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let is_of_cluster = |path: &PathBuf| {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        // The stamp has no hyphen, so that clusters with a common beginning are told apart.
        name.strip_suffix(ENDING).and_then(|name| name.rsplit_once('-')).is_some_and(|(of, _)| of == cluster)
    };
    let mut backups: Vec<PathBuf> =
        entries.filter_map(|entry| Some(entry.ok()?.path())).filter(is_of_cluster).collect();
    backups.sort();
    Ok(backups)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_newest_backups_of_a_cluster_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["prod-2-20260101.backup", "notes.txt"] {
            std::fs::write(dir.path().join(name), b"").unwrap();
        }
        for day in 1..=9 {
            store(dir.path(), &format!("prod-2026010{day}.backup"), "prod", b"sealed").unwrap();
        }
        let mut names: Vec<String> = std::fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names.len(), KEPT + 2, "{names:?}");
        assert!(
            names.contains(&"prod-20260103.backup".to_owned()) && !names.contains(&"prod-20260102.backup".to_owned())
        );
    }
}
