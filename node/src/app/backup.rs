//! One backup a day into a directory, sealed with the passphrase in a file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use posthouse_admin::{Backup, Context, Jobs};
use posthouse_core::config::BackupSection;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::shutdown::run_blocking;

const INTERVAL_MS: i64 = 24 * 3_600_000;
/// How often the time is checked, and a failed backup is tried again.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A starting node first finds its cluster.
const FIRST_CHECK: Duration = Duration::from_secs(30);
const KEPT: usize = 7;
const ENDING: &str = ".backup";

/// Runs until the scope ends.
pub(super) async fn daily(context: Arc<Context>, section: BackupSection, jobs: Jobs) {
    let (Some(directory), Some(passphrase_file)) = (section.directory, section.passphrase_file) else { return };
    tokio::time::sleep(FIRST_CHECK).await;
    let mut has_failed = false;
    loop {
        // A backup by hand must not hide for a day that this job fails.
        if has_failed || now_ms() - context.last_backup.at_ms() >= INTERVAL_MS {
            let result = jobs.run("daily backup", back_up(&context, &directory, &passphrase_file)).await;
            match &result {
                Ok(path) => tracing::info!(path = %path.display(), "configuration backed up"),
                Err(_) if has_failed => {}
                Err(error) => tracing::error!(%error, "the configuration could not be backed up; this is tried again"),
            }
            has_failed = result.is_err();
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn back_up(context: &Context, directory: &Path, passphrase_file: &Path) -> Result<PathBuf, String> {
    let path = passphrase_file.to_owned();
    let passphrase =
        run_blocking(move || posthouse_runtime::text_file::read_passphrase(&path).map_err(|error| (path, error))).await;
    let passphrase = passphrase.map_err(|(path, error)| format!("{}: {error}", path.display()))?;
    let Backup { header, file } = context.back_up(passphrase).await?;
    let stamp: String = header.created_at.chars().filter(char::is_ascii_alphanumeric).collect();
    let (directory, name) = (directory.to_owned(), format!("{}-{stamp}{ENDING}", header.cluster));
    let path = directory.join(&name);
    let written = run_blocking(move || store(&directory, &name, &header.cluster, &file)).await;
    written.map_err(|error| format!("{}: {error}", path.display()))?;
    context.last_backup.note().await;
    Ok(path)
}

/// Writes a backup, and removes the oldest backups of the cluster.
fn store(directory: &Path, name: &str, cluster: &str, file: &[u8]) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    durable_file::replace(&directory.join(name), Access::Owner, file)?;
    let mut backups: Vec<PathBuf> = std::fs::read_dir(directory)?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| {
            let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            // The stamp has no hyphen, so that clusters with a common beginning are told apart.
            name.strip_suffix(ENDING).and_then(|name| name.rsplit_once('-')).is_some_and(|(of, _)| of == cluster)
        })
        .collect();
    backups.sort();
    let old = backups.len().saturating_sub(KEPT);
    backups.into_iter().take(old).try_for_each(std::fs::remove_file)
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
