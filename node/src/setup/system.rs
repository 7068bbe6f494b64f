//! Other programs of this machine, systemd first of all. Each call has a deadline.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use posthouse_policy::advice::{CommandLine, command};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::Instant;

use super::error::{Obstacle, Result};
use super::files::DIRECTORY;
use super::terminal::Report;

pub(super) const NODE_UNIT: &str = "posthouse-node";
pub(super) const FRONT_UNIT: &str = "posthouse-front";
pub(super) const PEERS_UNIT: &str = "posthouse-peers";
pub(super) const KEEPALIVED_UNIT: &str = "keepalived";

/// A node notifies systemd after 90 seconds at the latest.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// `su` without a login leaves the directories of root's programs out.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Checks that the command can work here. The lock keeps a second run out until it is dropped.
pub(super) fn prepare() -> Result<File> {
    if !rustix::process::geteuid().is_root() {
        return Err(Obstacle::new(
            "setup needs root",
            "it writes to /etc and starts services",
            "put sudo before the command",
        )
        .into());
    }
    if !Path::new("/run/systemd/system").exists() {
        return Err(Obstacle::new(
            "this machine does not run systemd",
            "setup starts systemd services",
            "see docs/containers.md",
        )
        .into());
    }
    let directory = File::open(DIRECTORY).map_err(|error| {
        Obstacle::new(format!("{DIRECTORY} cannot be used"), error, "install the package posthouse")
    })?;
    directory
        .try_lock()
        .map_err(|error| Obstacle::new("another posthouse setup is running", error, "wait until it ends"))?;
    Ok(directory)
}

pub(super) fn has_program(name: &str) -> bool {
    std::env::split_paths(PATH).any(|directory| directory.join(name).exists())
}

/// Runs a program, and returns what it prints. The error is what it prints when it fails.
pub(super) async fn output(line: &CommandLine) -> std::result::Result<String, String> {
    output_for(line, "").await
}

/// As [`output`], with text on the program's standard input.
pub(super) async fn output_for(line: &CommandLine, input: &str) -> std::result::Result<String, String> {
    let arguments = line.arguments();
    let (program, arguments) = arguments.split_first().ok_or("no program")?;
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PATH", PATH).current_dir("/").kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let finished = async {
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes()).await?;
        }
        child.wait_with_output().await
    };

    let output = tokio::time::timeout(PROGRAM_TIMEOUT, finished).await.map_err(|_| format!("{line} does not end"))?;
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

pub(super) async fn is_active(unit: &str) -> bool {
    output(&command!("systemctl is-active", unit)).await.is_ok()
}

pub(super) async fn is_enabled(unit: &str) -> bool {
    output(&command!("systemctl is-enabled", unit)).await.is_ok()
}

/// Runs `systemctl ACTION UNIT`. The error has the end of the unit's log.
pub(super) async fn systemctl(action: &'static str, unit: &str) -> Result<()> {
    let line = command!("systemctl").words(action).value(unit);
    let Err(error) = output(&line).await else { return Ok(()) };
    let log = output(&command!("journalctl --quiet --output=cat --lines=6 --unit", unit)).await.unwrap_or_default();
    Err(Obstacle::new(format!("{line} has failed"), format!("{error}\n{log}"), command!("sudo journalctl -e -u", unit))
        .into())
}

/// Makes a unit run, now and after each boot.
pub(super) async fn start(unit: &str, report: &Report) -> Result<()> {
    if !(is_enabled(unit).await && is_active(unit).await) {
        systemctl("enable --now", unit).await?;
        report.changed(format!("started {unit}"));
    }
    Ok(())
}

/// Repeats a check until it passes. After `limit`, returns its last error.
pub(super) async fn wait_for<T>(limit: Duration, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match check().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
