//! The child process that reads an upload, and its limits. It gets a line of JSON and the bytes of the files on standard
//! input, and answers in JSON. It is the node's own program, also after an upgrade has replaced that file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read, Write};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use posthouse_client::InputError;
use posthouse_proto::problem::{Exit, code};
use posthouse_runtime::shutdown::run_blocking;
use rustix::process::{DumpableBehavior, Resource, Rlimit, getrlimit, nice, set_dumpable_behavior, setrlimit};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The argument with which the program must call `serve`.
pub const SUBCOMMAND: &str = "read-upload";
const MEMORY_BYTES_MAX: u64 = 384 << 20;
/// About 100,000 ranges, or 20,000 aliases.
const ANSWER_BYTES_MAX: u64 = 2 << 20;
/// Includes the wait for another upload.
const TIMEOUT: Duration = Duration::from_secs(45);
/// On a busy machine the child gets a third of the time of a thread of the node.
const NICENESS: i32 = 5;

/// One child runs at a time.
static TURN: Semaphore = Semaphore::const_new(1);

pub(super) type Files = BTreeMap<PathBuf, Vec<u8>>;

#[derive(Serialize, Deserialize)]
pub(super) enum Job {
    Export { prefer: Vec<String> },
    Certificate { password: String },
}

impl Job {
    fn processor_secs_max(&self) -> u64 {
        match self {
            Self::Export { .. } => 15,
            Self::Certificate { .. } => 3,
        }
    }
}

/// Has a child do the job. The child is killed if the caller stops waiting.
pub(super) async fn run<T: DeserializeOwned + Send + 'static>(
    job: Job,
    files: &[(&str, &[u8])],
) -> Result<T, InputError> {
    let refused =
        |exit, cause: String, fix: &str| InputError::new(exit, code::FILE, "the upload cannot be read", cause, fix);
    let mut names = BTreeSet::new();
    if let Some((name, _)) = files.iter().find(|(name, _)| !names.insert(PathBuf::from(name))) {
        return Err(refused(Exit::Invalid, format!("two files have the name {name}"), "rename one file"));
    }
    if files.is_empty() {
        return Err(refused(Exit::Invalid, "it has no file".to_owned(), "choose the files"));
    }
    let fix = "if these are the right files, import them with posthousectl";
    let answer = match timeout(TIMEOUT, converse(&job, files)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => return Err(refused(Exit::Other, format!("the node cannot start a process: {error}"), fix)),
        Err(_) => return Err(refused(Exit::TimedOut, "the node is too busy".to_owned(), "try again")),
    };
    match run_blocking(move || serde_json::from_slice::<Result<T, [String; 4]>>(&answer)).await {
        Ok(result) => {
            result.map_err(|[code, message, cause, fix]| InputError::new(Exit::Invalid, &code, message, cause, fix))
        }
        Err(_) => {
            let (secs, memory, result) = (job.processor_secs_max(), MEMORY_BYTES_MAX >> 20, ANSWER_BYTES_MAX >> 20);
            let cause = format!(
                "it is damaged, or exceeds a limit: {secs} seconds of work, {memory} MB of memory, {result} MB of result"
            );
            Err(refused(Exit::Invalid, cause, fix))
        }
    }
}

/// The answer of a child. It is incomplete if the child has met a limit.
async fn converse(job: &Job, files: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let _turn = TURN.acquire().await;
    let sizes: Vec<(&str, usize)> = files.iter().map(|(name, bytes)| (*name, bytes.len())).collect();
    let head = serde_json::to_string(&(job, sizes))? + "\n";
    let mut command = Command::new("/proc/self/exe");
    // The message of a panic could quote a key.
    command.arg0("posthouse").arg(SUBCOMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.kill_on_drop(true).spawn()?;
    let (mut input, output) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    input.write_all(head.as_bytes()).await?;
    for (_, bytes) in files {
        input.write_all(bytes).await?;
    }
    let mut answer = Vec::new();
    output.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
    child.kill().await?;
    Ok(answer)
}

/// In the child: sets the limits, and receives the job. Afterwards no file or socket can be opened.
pub(super) fn receive() -> io::Result<(Job, Files)> {
    let (mut input, mut head) = (io::stdin().lock(), String::new());
    input.read_line(&mut head)?;
    let (job, sizes): (Job, Vec<(PathBuf, usize)>) = serde_json::from_str(&head)?;
    // If the machine runs out of memory first, the kernel should kill this process and not the node.
    _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    _ = nice(NICENESS);
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    for (resource, most) in
        [(Resource::Cpu, job.processor_secs_max()), (Resource::Data, MEMORY_BYTES_MAX), (Resource::Nofile, 0)]
    {
        let most = Some(getrlimit(resource).maximum.map_or(most, |present| present.min(most)));
        setrlimit(resource, Rlimit { current: most, maximum: most })?;
    }
    let mut files = Files::new();
    for (name, size) in sizes {
        let mut bytes = vec![0; size];
        input.read_exact(&mut bytes)?;
        files.insert(name, bytes);
    }
    Ok((job, files))
}

/// In the child: sends the result.
pub(super) fn answer(result: Result<impl Serialize, InputError>) -> io::Result<()> {
    let result = result.map_err(|InputError(problem)| [problem.code, problem.message, problem.cause, problem.fix]);
    writeln!(io::stdout(), "{}", serde_json::to_string(&result)?)
}
