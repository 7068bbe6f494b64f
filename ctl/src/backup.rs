//! `backup`: saves the configuration and the cluster's keys, encrypted.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use posthouse_policy::backup::{BackupContents, BackupHeader, header, open};
use posthouse_proto::rpc;
use posthouse_proto::v1::CreateBackupRequest;
use posthouse_runtime::text_file;
use serde_json::json;

use crate::config_files::restored::{self, RestoreArgs};
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output;

/// `backup …`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save configuration and keys in an encrypted file
    Create(CreateArgs),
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
sent again. For a backup each day, see [backup] in the node file. To restore a lost cluster: posthouse restore --help. To \
restore a single object: posthousectl backup restore")]
pub(crate) struct CreateArgs {
    /// File to write; it must not exist
    file: PathBuf,
    /// File with the passphrase [default: ask]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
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
        BackupCommand::Create(args) => create(args, console).await,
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

async fn create(args: CreateArgs, console: &Console) -> Result<Exit, Failure> {
    let CreateArgs { file: path, passphrase_file } = args;
    let passphrase = passphrase(passphrase_file.as_deref(), true)?;
    let output = output::file::create_secret(&path);
    let mut output = output.map_err(|error| unusable(&path, &error.to_string()))?;
    let mut client = console.client().await?;
    let request = CreateBackupRequest { passphrase: passphrase.clone() };
    let made = client.read(rpc::CreateBackup, &request).await;
    let written = made.and_then(|reply| {
        // What is written must also open.
        let (header, _) = open(&passphrase, &reply.file).map_err(|error| unusable(&path, &error.to_string()))?;
        let stored = output.write_all(&reply.file).and_then(|()| output.sync_all());
        stored.map_err(|error| unusable(&path, &error.to_string()))?;
        Ok(header)
    });
    let header = written.inspect_err(|_| drop(std::fs::remove_file(&path)))?;
    report(console, "backup-create", &path, &header, "written")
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
