//! `backup`: saves the configuration and the cluster's keys, encrypted.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use posthouse_policy::backup::{BackupContents, BackupHeader, header, open};
use posthouse_proto::rpc;
use posthouse_proto::v1::{CreateBackupRequest, SetDailyBackupRequest};
use posthouse_runtime::text_file;
use serde_json::json;

use crate::config_files::restored::{self, RestoreArgs};
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output;

/// `backup …`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save configuration and keys in an encrypted file
    Create(CreateArgs),
    /// Make every node write a backup each day
    Daily(DailyArgs),
    /// Save a copy of the newest daily backup
    Fetch(FetchArgs),
    /// Check a backup file; no cluster is needed
    Verify(VerifyArgs),
    /// Put single objects of a backup back into the cluster
    Restore(RestoreArgs),
}

/// Options of `backup create`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl backup create mail.backup
  posthousectl backup create mail.backup --passphrase-file /root/backup-passphrase

It has connectors, ranges, logins, domains, routes, certificates and settings, and no messages: a restored queue would be
sent again. For a backup each day: posthousectl backup daily. To restore a lost cluster: posthouse restore --help. To \
restore a single object: posthousectl backup restore")]
pub(crate) struct CreateArgs {
    /// File to write; it must not exist
    file: PathBuf,
    /// File with the passphrase [default: ask]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// Options of `backup daily`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl backup daily
  posthousectl backup daily --passphrase-file passphrase
  posthousectl backup daily --off

Each node keeps its last seven backups, by default in /var/backups/posthouse. Repeat the command to change the passphrase.")]
pub(crate) struct DailyArgs {
    /// File with the passphrase [default: ask]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Make no more daily backups; the files stay
    #[arg(long, conflicts_with = "passphrase_file")]
    off: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `backup fetch`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl backup fetch mail.backup

It asks for no passphrase: the file is encrypted with that of posthousectl backup daily.")]
pub(crate) struct FetchArgs {
    /// File to write; it must not exist
    file: PathBuf,
}

/// Options of `backup verify`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl backup verify mail.backup")]
pub(crate) struct VerifyArgs {
    file: PathBuf,
    /// File with the passphrase [default: ask]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

pub(crate) async fn run(command: BackupCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        BackupCommand::Create(CreateArgs { file, passphrase_file }) => {
            let request =
                CreateBackupRequest { passphrase: passphrase(passphrase_file.as_deref(), true)?, daily: false };
            report(console, "backup-create", &file, &save(&file, &request, console).await?, "written")
        }
        BackupCommand::Daily(args) => daily(args, console).await,
        BackupCommand::Fetch(FetchArgs { file }) => {
            let request = CreateBackupRequest { daily: true, ..CreateBackupRequest::default() };
            report(console, "backup-fetch", &file, &save(&file, &request, console).await?, "written")
        }
        BackupCommand::Verify(VerifyArgs { file, passphrase_file }) => {
            let (header, _) = opened(&file, passphrase_file.as_deref())?;
            report(console, "backup-verify", &file, &header, "is whole")
        }
        BackupCommand::Restore(args) => {
            let backup = opened(args.file(), args.passphrase_file.as_deref())?;
            restored::run(args, backup, console).await
        }
    }
}

/// Reads a backup and checks every byte of it.
fn opened(file: &Path, passphrase_file: Option<&Path>) -> Result<(BackupHeader, BackupContents), Failure> {
    let bytes = std::fs::read(file).map_err(|error| Failure::unreadable(file, &error))?;
    // Another kind of file is refused before anyone types a passphrase.
    header(&bytes).map_err(|error| unusable(file, &error.to_string()))?;
    open(&passphrase(passphrase_file, false)?, &bytes).map_err(|error| unusable(file, &error.to_string()))
}

fn unusable(file: &Path, cause: &str) -> Failure {
    let message = format!("{} cannot be used", file.display());
    Failure::new(Exit::Invalid, code::FILE, message, cause, "choose another file, or check the passphrase")
}

/// The passphrase from a file, or typed; a new one is typed twice.
fn passphrase(file: Option<&Path>, is_new: bool) -> Result<String, Failure> {
    if let Some(file) = file {
        return text_file::read_passphrase(file).map_err(|error| Failure::unreadable(file, &error));
    }
    let ask = |prompt: &str| {
        rpassword::prompt_password(prompt).map_err(|error| {
            let cause = format!("there is no terminal to ask at: {error}");
            Failure::new(Exit::Usage, code::USAGE, "a passphrase is needed", cause, "--passphrase-file FILE")
        })
    };
    let typed = ask("Passphrase of the backup: ")?;
    if is_new && ask("Again: ")? != typed {
        return Err(Failure::usage("the passphrases differ", "nothing was written", "repeat the command"));
    }
    Ok(typed)
}

async fn daily(args: DailyArgs, console: &Console) -> Result<Exit, Failure> {
    let DailyArgs { passphrase_file, off, write } = args;
    let passphrase = if off { String::new() } else { passphrase(passphrase_file.as_deref(), true)? };
    let request = SetDailyBackupRequest { passphrase, off, options: Some(write.options(false)) };
    let mut client = console.client().await?;
    let reply = client.write(rpc::SetDailyBackup, &request).await?;
    let deed = Deed::new("backup-daily", "backup", "daily", if off { "ended" } else { "set" });
    finish(console, &mut client, &write, reply, Deed { object: "daily backup".to_owned(), ..deed }).await
}

async fn save(path: &Path, request: &CreateBackupRequest, console: &Console) -> Result<BackupHeader, Failure> {
    let mut client = console.client().await?;
    let mut output = output::file::create_secret(path)
        .map_err(|error| unusable(path, &error.to_string()).with_fix("name a new file in a directory that exists"))?;
    let made = client.read(rpc::CreateBackup, request).await;
    let written = made.and_then(|reply| {
        // What is written must also open, if its passphrase is known.
        let checked = if request.daily {
            header(&reply.file)
        } else {
            open(&request.passphrase, &reply.file).map(|(header, _)| header)
        };
        let header = checked.map_err(|error| unusable(path, &error.to_string()))?;
        let stored = output.write_all(&reply.file).and_then(|()| output.sync_all());
        stored.map_err(|error| unusable(path, &error.to_string()))?;
        Ok(header)
    });
    written.inspect_err(|_| drop(std::fs::remove_file(path)))
}

fn report(console: &Console, schema: &str, file: &Path, header: &BackupHeader, what: &str) -> Result<Exit, Failure> {
    let BackupHeader { cluster, cluster_id, revision, created_at, version } = header;
    if console.out.format.is_json() {
        console.out.json(
            schema,
            &json!({"file": file, "cluster": cluster, "cluster_id": cluster_id, "revision": revision,
                    "created_at": created_at, "version": version}),
        )?;
    } else {
        let text = format!("{} {what}: cluster {cluster}, revision {revision}, {created_at}\n", file.display());
        output::text(&text)?;
    }
    Ok(Exit::Done)
}
