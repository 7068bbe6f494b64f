//! `queue export`: saves queued or kept messages as files. They stay where they are.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use posthouse_client::parse::grouped;
use posthouse_proto::rpc::{self, Replies};
use posthouse_proto::v1::{LetterPart, QueueReadRequest, QueueRequest, QueuedMessage};
use posthouse_runtime::durable_file::Access;
use serde_json::json;
use tokio::time::timeout;

use super::filter::{FilterFlags, which_messages};
use super::named::{all_are_there, are_all};
use super::pages::{self, Messages};
use crate::client::Client;
use crate::commands::shared::messages::reads_first;
use crate::commands::shared::nodes::complete;
use crate::commands::shared::paging::{self, ROWS_MAX};
use crate::console::Console;
use crate::error::{Exit, Failure, code, deepest_cause};
use crate::output;

/// Timeout of each part, longer than the timeout between the two nodes.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);
/// The state of failed messages.
const KEPT: &str = "kept";

/// Options of `queue export`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl queue export --id 01ABCDEFGHJKM --out - | less
  posthousectl queue export --domain partner.example --out messages/
  posthousectl queue export --state kept --out failed/

Each message becomes ID.eml, readable by you only. As in the replay directory of Exchange, it begins with a line X-Sender \
and a line X-Receiver for each recipient that lacks it. Existing files are not changed, so you can repeat an \
interrupted export. Tracking shows who exported a message.")]
pub(crate) struct ExportArgs {
    /// Directory, which is created if it is missing; - writes one message to standard output
    #[arg(long = "out", alias = "to", value_name = "DIR")]
    to: PathBuf,
    #[command(flatten)]
    filter: FilterFlags,
    /// All messages; needed when there is no filter
    #[arg(long)]
    all: bool,
    /// Export at most this many new ones, the oldest first [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Reason, kept in tracking
    #[arg(long, value_name = "TEXT", env = "POSTHOUSECTL_REASON", hide_env = true)]
    reason: Option<String>,
    /// Count the messages without reading them
    #[arg(long)]
    dry_run: bool,
}

/// The result.
#[derive(Default)]
struct Sum {
    ids: Vec<String>,
    /// Written by an earlier export.
    already: Vec<String>,
    /// Files with the same names and other content.
    existing: Vec<String>,
    unreachable: Vec<String>,
    /// Listed by a node that did not have them when they were read.
    gone: Vec<String>,
    /// Nodes whose messages another one takes over, and may not have yet.
    arriving: Vec<String>,
    /// The first message that could not be read.
    failed: Option<Failure>,
}

/// Runs `queue export`.
///
/// # Errors
/// When the command fails, or a node did not answer, after the messages of the others were written.
pub(crate) async fn run(args: ExportArgs, console: &Console) -> Result<Exit, Failure> {
    let ExportArgs { filter, all, limit, to, reason, dry_run } = args;
    if filter.is_empty() && !all {
        return Err(which_messages());
    }
    let (request, limit) = (filter.request(console).await?, limit.map_or(u64::MAX, u64::from));
    let reason = reason.unwrap_or_default();
    let dir = (to != Path::new("-")).then_some(to.as_path());
    let mut client = console.client().await?;
    let mut requests = vec![request.clone()];
    // An id names its message, whether it waits or has failed.
    if !request.ids.is_empty() && request.state.is_empty() && has_kept(&mut client, &request).await {
        requests.push(QueueRequest { state: KEPT.to_owned(), ..request.clone() });
    }
    if dir.is_none() {
        let mut matched = 0;
        for request in &requests {
            matched += pages::summary(&mut client, request, Duration::MAX).await?.messages;
        }
        if matched.min(limit) > 1 {
            return Err(Failure::usage(
                format!("{} messages do not fit into one file", grouped(matched)),
                "standard output takes one message",
                "select it with --id, or use a directory: --out DIR",
            ));
        }
    }
    if let Some(dir) = dir.filter(|_| !dry_run) {
        let made = output::file::create_dir_all(dir, Access::Owner);
        made.map_err(|error| cannot_write(dir, &error))?;
    }
    // Messages of an earlier export do not count towards the limit.
    let (mut sum, mut may_have_more) = (Sum::default(), false);
    for request in &requests {
        let mut messages = Messages::new(request, u64::MAX);
        while (sum.ids.len() as u64) < limit
            && let Some(message) = messages.next(&mut client).await?
        {
            take(&mut client, message, dir, &reason, dry_run, &mut sum).await?;
            if dir.is_none() {
                break;
            }
        }
        let gone = std::mem::take(&mut sum.gone);
        take_moved(&mut client, (gone, request), dir, &reason, &mut sum).await?;
        may_have_more |= messages.may_have_more();
        paging::add_names(&mut sum.arriving, messages.arriving);
        sum.unreachable.extend(messages.unreachable);
    }
    // Sync the directory too, because the messages may be deleted from the queue next.
    if let Some(dir) = dir.filter(|_| !dry_run) {
        let synced = std::fs::File::open(dir).and_then(|dir| dir.sync_all());
        synced.map_err(|error| cannot_write(dir, &error))?;
    }
    if dir.is_some() && may_have_more {
        let more = if dry_run { "" } else { "; repeat the command for them" };
        output::note(&format!("there may be more messages{more}"));
    }
    sum.unreachable.sort_unstable();
    sum.unreachable.dedup();
    if dry_run || dir.is_some() {
        print(console, &sum, dry_run)?;
    }
    let there = [sum.ids, sum.already].concat();
    if !are_all(there.len() as u64, &request.ids) {
        complete(&sum.unreachable, &reads_first("its messages are missing"))?;
    }
    if let Some(failure) = sum.failed {
        return Err(failure);
    }
    if let Some(first) = sum.existing.first() {
        return Err(Failure::new(
            Exit::Other,
            code::FILE,
            format!("{} files exist already and were left as they are", grouped(sum.existing.len() as u64)),
            format!("{first} is one of them"),
            "use another directory, or move them away",
        ));
    }
    // Whoever deletes the messages next must know that some are not saved.
    if !sum.arriving.is_empty() && !are_all(there.len() as u64, &request.ids) {
        return Err(Failure::new(
            Exit::Unreachable,
            code::PARTIAL,
            format!("messages of {} may be missing", sum.arriving.join(", ")),
            "another node is taking them over, and no queue has them at the moment",
            "repeat the command; posthousectl status shows when that is over",
        ));
    }
    if request.ids.is_empty() {
        return Ok(Exit::Done);
    }
    // A message may have left the queue before it was read.
    all_are_there(&mut client, &request.ids, there.len() as u64, &there).await
}

/// Whether a message of `request` has failed and is kept.
async fn has_kept(client: &mut Client, request: &QueueRequest) -> bool {
    let kept = QueueRequest { state: KEPT.to_owned(), ..request.clone() };
    pages::summary(client, &kept, Duration::MAX).await.is_ok_and(|found| found.messages > 0)
}

fn print(console: &Console, sum: &Sum, dry_run: bool) -> Result<(), Failure> {
    let Sum { ids, already, existing, unreachable, .. } = sum;
    let count = grouped(ids.len() as u64);
    if console.out.format.is_json() {
        let object = json!({
            "ids": ids, "already": already, "existing": existing, "unreachable": unreachable, "dry_run": dry_run
        });
        console.out.json("queue-export", &object)?;
    } else if dry_run {
        output::text(&format!("{count} messages would be exported; nothing was written\n"))?;
    } else {
        output::text(&format!("{count} messages exported\n"))?;
    }
    if !already.is_empty() && !console.out.format.is_json() {
        output::text(&format!("{} messages had been exported before\n", grouped(already.len() as u64)))?;
    }
    Ok(())
}

/// Whether `file` is a completely exported message of `size` bytes.
fn is_exported(file: &Path, size: u64) -> bool {
    /// More than any envelope has.
    const ENVELOPE_MAX: u64 = 64 << 20;
    let Ok(opened) = std::fs::File::open(file) else { return false };
    let length = opened.metadata().map_or(0, |found| found.len());
    let (mut lines, mut line, mut head) = (BufReader::new(opened.take(ENVELOPE_MAX)), Vec::new(), 0);
    while let Ok(read @ 1..) = lines.read_until(b'\n', &mut line) {
        // After these lines the message begins, with our Received field.
        let expected: &[u8] = if head == 0 { b"X-Sender: <" } else { b"X-Receiver: <" };
        if !line.starts_with(expected) {
            break;
        }
        head += read as u64;
        line.clear();
    }
    head > 0 && length == head + size
}

/// Exports those of the `gone` messages that another node has taken over. The others were delivered meanwhile.
async fn take_moved(
    client: &mut Client,
    (gone, listed_by): (Vec<String>, &QueueRequest),
    dir: Option<&Path>,
    reason: &str,
    sum: &mut Sum,
) -> Result<(), Failure> {
    for some in gone.chunks(ROWS_MAX as usize) {
        let state = if matches!(listed_by.state.as_str(), KEPT | "failed" | "partial") { KEPT } else { "" };
        let request =
            QueueRequest { ids: some.to_vec(), state: state.to_owned(), limit: ROWS_MAX, ..QueueRequest::default() };
        let reply = client.read(rpc::QueueList, &request).await?;
        paging::add_names(&mut sum.arriving, reply.arriving);
        sum.unreachable.extend(reply.unreachable);
        sum.gone.extend(some.iter().filter(|id| reply.messages.iter().all(|one| one.id != **id)).cloned());
        for message in reply.messages {
            take(client, message, dir, reason, false, sum).await?;
        }
    }
    for id in &sum.gone {
        output::note(&format!("{id} has left the queue"));
    }
    Ok(())
}

/// Exports one message, part by part.
async fn take(
    client: &mut Client,
    message: QueuedMessage,
    dir: Option<&Path>,
    reason: &str,
    dry_run: bool,
    sum: &mut Sum,
) -> Result<(), Failure> {
    let QueuedMessage { id, node, size, .. } = message;
    // The id becomes a file name.
    if !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Ok(());
    }
    let file = dir.map(|dir| dir.join(format!("{id}.eml")));
    if let Some(file) = file.as_ref().filter(|file| file.symlink_metadata().is_ok()) {
        if is_exported(file, size) {
            sum.already.push(id);
        } else {
            sum.existing.push(file.display().to_string());
        }
        return Ok(());
    }
    if dry_run {
        sum.ids.push(id);
        return Ok(());
    }
    // Do not wait again for a node that did not answer.
    if sum.unreachable.contains(&node) {
        return Ok(());
    }
    let request = QueueReadRequest { id: id.clone(), node: node.clone(), reason: reason.to_owned() };
    let taken = match client.open(rpc::QueueRead, &request).await {
        Ok(parts) => match (dir, &file) {
            (Some(dir), Some(file)) => to_file(parts, dir, file).await,
            _ => to_stdout(parts).await,
        },
        Err(failure) => Err(failure),
    };
    match taken {
        Ok(true) => sum.ids.push(id),
        Ok(false) => sum.existing.extend(file.map(|file| file.display().to_string())),
        // Later messages could not be written either.
        Err(failure) if failure.code() == code::FILE => return Err(failure),
        Err(failure) if dir.is_some() && failure.exit_code() == Exit::NotFound as u8 => {
            sum.gone.push(id);
        }
        Err(failure) if [Exit::Unreachable as u8, Exit::TimedOut as u8].contains(&failure.exit_code()) => {
            sum.unreachable.push(node);
        }
        Err(failure) => {
            output::note(&format!("{id} cannot be read"));
            sum.failed.get_or_insert(failure);
        }
    }
    Ok(())
}

/// Writes a message under a temporary name, syncs it and renames it, so that an `.eml` file is always complete. Returns
/// whether it was written; otherwise the file exists by now.
async fn to_file(parts: Replies<LetterPart>, dir: &Path, file: &Path) -> Result<bool, Failure> {
    let mut made = output::file::temporary_in(dir).map_err(|error| cannot_write(dir, &error))?;
    copy(parts, &mut made, file).await?;
    made.as_file().sync_all().map_err(|error| cannot_write(file, &error))?;
    match made.persist_noclobber(file) {
        Ok(_) => Ok(true),
        Err(failed) if failed.error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(failed) => Err(cannot_write(file, &failed.error)),
    }
}

async fn to_stdout(parts: Replies<LetterPart>) -> Result<bool, Failure> {
    copy(parts, &mut io::stdout(), Path::new("standard output")).await?;
    Ok(true)
}

/// Writes the envelope, then the content part by part.
async fn copy(mut parts: Replies<LetterPart>, out: &mut dyn Write, name: &Path) -> Result<(), Failure> {
    let (mut size, mut came) = (None, 0);
    while let Some(part) = next(&mut parts).await? {
        let head = if size.is_none() { envelope(&part) } else { String::new() };
        size.get_or_insert(part.size);
        came += part.data.len() as u64;
        match out.write_all(head.as_bytes()).and_then(|()| out.write_all(&part.data)) {
            // The reader has closed the pipe (`| head`), which is no error.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            written => written.map_err(|error| cannot_write(name, &error))?,
        }
    }
    // A node that stops ends the stream early; half a message must not look complete.
    if size != Some(came) {
        return Err(cut_off("the node is stopping"));
    }
    out.flush().map_err(|error| cannot_write(name, &error))
}

/// The first bytes of a queued message on `node`, and its size.
pub(in crate::commands) async fn beginning(
    client: &mut Client,
    id: &str,
    node: &str,
    octets_max: usize,
) -> Result<(Vec<u8>, u64), Failure> {
    let request = QueueReadRequest { id: id.to_owned(), node: node.to_owned(), reason: String::new() };
    let mut parts = client.open(rpc::QueueRead, &request).await?;
    let (mut octets, mut size) = (Vec::new(), 0);
    while octets.len() < octets_max
        && let Some(part) = next(&mut parts).await?
    {
        size = size.max(part.size);
        octets.extend(part.data);
    }
    octets.truncate(octets_max);
    Ok((octets, size))
}

async fn next(parts: &mut Replies<LetterPart>) -> Result<Option<LetterPart>, Failure> {
    match timeout(PIECE_TIMEOUT, parts.message()).await {
        Ok(Ok(part)) => Ok(part),
        // Only transport errors have a source.
        Ok(Err(status)) if std::error::Error::source(&status).is_some() => Err(cut_off(&deepest_cause(&status))),
        Ok(Err(status)) => Err(Failure::from_status(&status)),
        Err(_) => Err(cut_off("the next part did not arrive in time")),
    }
}

fn cut_off(cause: &str) -> Failure {
    Failure::new(
        Exit::Unreachable,
        code::PARTIAL,
        "the message was not received completely",
        cause,
        "repeat the command",
    )
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::new(
        Exit::Other,
        code::FILE,
        format!("{} cannot be written", path.display()),
        error.to_string(),
        "use a directory that you may write to and that has enough space",
    )
}

/// The envelope, in the form of Exchange's replay directory.
fn envelope(part: &LetterPart) -> String {
    let sender = if part.sender == "<>" { "" } else { part.sender.as_str() };
    let receivers: String = part.recipients.iter().map(|one| format!("X-Receiver: <{one}>\r\n")).collect();
    format!("X-Sender: <{sender}>\r\n{receivers}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_envelope_has_the_form_of_a_replay_directory() {
        let part = |sender: &str| LetterPart {
            sender: sender.into(),
            recipients: vec!["a@p.example".into(), "b@p.example".into()],
            ..LetterPart::default()
        };
        let receivers = "X-Receiver: <a@p.example>\r\nX-Receiver: <b@p.example>\r\n";
        assert_eq!(envelope(&part("scan@corp.example")), format!("X-Sender: <scan@corp.example>\r\n{receivers}"));
        assert_eq!(envelope(&part("<>")), format!("X-Sender: <>\r\n{receivers}"));
    }

    #[test]
    fn an_incomplete_file_is_not_an_exported_message() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("01ABC.eml");
        let message = "Received: by n1\r\n\r\nhello\r\n";
        let whole = format!("X-Sender: <>\r\nX-Receiver: <a@p.example>\r\nX-Receiver: <b@p.example>\r\n{message}");
        let cut_off = &whole[..whole.len() - 1];
        for (text, exported) in [(whole.as_str(), true), (cut_off, false), (message, false), ("", false)] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(is_exported(&file, message.len() as u64), exported, "{text}");
        }
        assert!(!is_exported(dir.path(), 0));
    }
}
