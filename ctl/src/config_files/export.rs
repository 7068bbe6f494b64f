//! `export`: the configuration of the cluster as files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use posthouse_proto::rpc;
use posthouse_proto::v1::ListRequest;
use posthouse_runtime::durable_file::Access;
use serde_json::json;

use super::{cluster, read, write};
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output::{self, Format};

/// Options of `export`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl export --out relay.d/
  posthousectl export > relay.toml
  posthousectl --context test export | posthousectl --context production diff -f -

Passwords, private keys, DKIM keys and administrators are not exported: posthousectl backup create has them. \
Queue rules, nodes, fronts and join tokens are not configuration.")]
pub(crate) struct ExportArgs {
    /// Write a file for each kind of object and for each connector; files of an earlier export are replaced
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Runs `export`.
///
/// # Errors
/// When the cluster does not answer, or a file cannot be written.
pub(crate) async fn run(args: ExportArgs, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let found = cluster::read(&mut client).await?;
    let left_out = left_out(&mut client).await;
    if !console.out.format.is_json() {
        output::note(&format!("not exported: {}; posthousectl backup create has them", left_out.join("; ")));
    }
    let Some(directory) = args.out else {
        let document = write::document(&found.objects);
        match console.out.format.is_json() {
            true => console
                .out
                .json("export", &json!({"toml": document, "revision": found.revision, "left_out": left_out}))?,
            false => output::raw(&document)?,
        }
        return Ok(Exit::Done);
    };
    let files = write::files(&found.objects);
    let failed = |error: io::Error| {
        let what = format!("{} cannot be written", directory.display());
        Failure::new(Exit::Invalid, code::FILE, what, error.to_string(), "choose a directory that you may write")
    };
    let Earlier { deleted, others } = replace(&directory, &files, write::MARK).map_err(failed)?;
    if console.out.format.is_json() {
        let files: Vec<&PathBuf> = files.keys().collect();
        let object = json!({"files": files, "deleted": deleted, "revision": found.revision, "left_out": left_out});
        console.out.json("export", &object)?;
        return Ok(Exit::Done);
    }
    for other in others {
        output::note(&format!("! {} is not from an export, and stays", other.display()));
    }
    if console.out.format == Format::Name {
        output::text(&files.keys().map(|file| format!("{}\n", file.display())).collect::<String>())?;
        return Ok(Exit::Done);
    }
    let gone = if deleted.is_empty() { String::new() } else { format!(", {} deleted", deleted.len()) };
    let (count, directory) = (files.len(), directory.display());
    output::text(&format!("{count} files written to {directory}{gone}   revision {}\n", found.revision))?;
    Ok(Exit::Done)
}

/// What another cluster would lack after `apply`.
async fn left_out(client: &mut Client) -> Vec<String> {
    let mut left_out = vec!["passwords and private keys".to_owned(), "administrators and API tokens".to_owned()];
    match client.read(rpc::ListDkimKeys, &ListRequest::default()).await {
        Ok(reply) if reply.keys.is_empty() => {}
        Ok(reply) => {
            let domains: BTreeSet<String> = reply.keys.into_iter().map(|key| key.domain).collect();
            left_out.push(format!("DKIM keys of {}", Vec::from_iter(domains).join(", ")));
        }
        // The export itself is complete.
        Err(_) => left_out.push("any DKIM keys".to_owned()),
    }
    left_out
}

/// Files that were in the directory before and are not in this export.
pub(super) struct Earlier {
    /// Those of an earlier export: their objects are gone.
    pub(super) deleted: Vec<PathBuf>,
    /// Those that a person wrote.
    pub(super) others: Vec<PathBuf>,
}

/// Writes files into a directory. Earlier ones that begin with `mark` and are not among them are deleted.
///
/// # Errors
/// When the operating system refuses it.
pub(super) fn replace(directory: &Path, files: &BTreeMap<PathBuf, String>, mark: &str) -> io::Result<Earlier> {
    output::file::create_dir_all(&directory.join("connectors"), Access::Umask)?;
    for (file, text) in files {
        output::file::create(&directory.join(file))?.write_all(text.as_bytes())?;
    }
    let mut earlier = Earlier { deleted: Vec::new(), others: Vec::new() };
    let present = read::toml_files(directory).unwrap_or_default();
    let is_new = |path: &PathBuf| path.strip_prefix(directory).is_ok_and(|file| files.contains_key(file));
    for path in present.into_iter().filter(|path| !is_new(path)) {
        let is_ours = std::fs::read(&path)?.starts_with(mark.as_bytes());
        if is_ours {
            std::fs::remove_file(&path)?;
            earlier.deleted.push(path);
        } else {
            earlier.others.push(path);
        }
    }
    Ok(earlier)
}
