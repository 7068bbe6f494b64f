//! Calls to the process on this machine, over its socket: its status, joining and leaving a cluster.

use std::io::{self, BufRead, IsTerminal, Read};
use std::time::Duration;

use posthouse_proto::v1::{
    DeliverAloneRequest, DrainHereRequest, JoinClusterReply, JoinClusterRequest, LeaveClusterReply,
    LeaveClusterRequest, LocalStatusReply, LocalStatusRequest,
};
use posthouse_proto::words::LocalState;
use serde_json::json;
use tokio::time::Instant;

use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output;

/// Time limit for joining: a certificate, the whole state over a slow link, and a membership change.
const JOIN_TIMEOUT: Duration = Duration::from_secs(180);
/// Time limit for leaving: the node drains for 30 s unless its file has another time, and closes its stores.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(300);
/// Time between two progress checks.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);
/// Time limit of a progress check.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// A token has the addresses of all members.
const TOKEN_BYTES_MAX: u64 = 16 << 10;

/// Prints the status of the process.
///
/// # Errors
/// When standard output cannot be written.
pub(crate) fn print_status(console: &Console, reply: &LocalStatusReply) -> Result<Exit, Failure> {
    let member = reply.state() == LocalState::Member;
    if console.out.format.is_json() {
        console.out.json("local-status", reply)?;
    } else {
        let belongs = if member { format!("member of {}", reply.cluster) } else { reply.state.clone() };
        let mut text =
            format!("{} {}   {belongs}   version {}\n", reply.kind, reply.name, output::or_dash(&reply.version));
        if !reply.reason.is_empty() {
            text.push_str(&format!("Why    {}\n", reply.reason));
        }
        if !reply.next_step.is_empty() {
            text.push_str(&format!("Next   {}\n", reply.next_step));
        }
        output::text(&text)?;
    }
    Ok(if member { Exit::Done } else { Exit::No })
}

/// The join token of the flag, of a question, or of the first line of standard input.
///
/// # Errors
/// When there is none.
pub(crate) fn join_token(given: Option<String>) -> Result<String, Failure> {
    let read = match given {
        Some(token) => return Ok(token),
        None if io::stdin().is_terminal() => rpassword::prompt_password("Join token: "),
        None => {
            let mut line = String::new();
            io::stdin().lock().take(TOKEN_BYTES_MAX).read_line(&mut line).map(|_| line)
        }
    };
    let cause = match read {
        Ok(line) if !line.trim().is_empty() => return Ok(line.trim().to_owned()),
        Ok(_) => "the command asks for it, or reads it from standard input".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::usage("the join token is missing", cause, "on a member: posthousectl cluster join-token create"))
}

/// Joins a cluster with the process behind the local socket, and waits until it has its role. A machine that must join
/// again leaves first.
///
/// # Errors
/// What the process answered, or that it did not in time.
pub(crate) async fn join(
    console: &Console,
    default_socket: &str,
    schema: &str,
    request: JoinClusterRequest,
) -> Result<Exit, Failure> {
    let mut client = console.local_client(default_socket)?;
    if let Some(LocalStatusReply { state, .. }) = look(&mut client).await
        && matches!(LocalState::of(&state), LocalState::Refused | LocalState::Removed)
    {
        leave_and_wait(&mut client, false).await?;
        client = console.local_client(default_socket)?;
    }
    let mut joiner = client.local().await?;
    let mut watcher = joiner.clone();
    let joining = async {
        match tokio::time::timeout(JOIN_TIMEOUT, joiner.join_cluster(request)).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(Failure::from_status(&status)),
            Err(_) => Err(Failure::new(
                Exit::TimedOut,
                code::NO_ANSWER,
                format!("not joined within {}", humantime::format_duration(JOIN_TIMEOUT)),
                "the process continues to try",
                "posthousectl status",
            )),
        }
    };
    let progress = async {
        let mut said = String::new();
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let looked = tokio::time::timeout(PROGRESS_TIMEOUT, watcher.local_status(LocalStatusRequest {})).await;
            let Ok(Ok(reply)) = looked else { continue };
            let LocalStatusReply { name, state, cluster, role, .. } = reply.into_inner();
            let line = match (LocalState::of(&state), role.as_str()) {
                (LocalState::Member, "") => format!("{name} is a member of {cluster}"),
                (LocalState::Member, role) => format!("{name} is a {role} of {cluster}"),
                _ => format!("{name} is joining"),
            };
            if line != said {
                output::note(&line);
                said = line;
            }
        }
    };
    let joined = tokio::select! {
        joined = joining => joined,
        () = progress => return Ok(Exit::Other),
    };
    print_joined(console, schema, &joined?)
}

/// The status of the local process, if it answers.
async fn look(client: &mut Client) -> Option<LocalStatusReply> {
    let mut process = client.local().await.ok()?;
    let reply = tokio::time::timeout(PROGRESS_TIMEOUT, process.local_status(LocalStatusRequest {})).await;
    Some(reply.ok()?.ok()?.into_inner())
}

/// Takes the machine behind the local socket out of its cluster.
///
/// # Errors
/// What the process answered, or that it did not stop in time.
pub(crate) async fn leave(console: &Console, default_socket: &str, force: bool) -> Result<Exit, Failure> {
    let mut client = console.local_client(default_socket)?;
    let name = look(&mut client).await.map_or_else(|| "this node".to_owned(), |reply| reply.name);
    if force {
        console.confirm(&format!("leave the cluster with {name}"), "the cluster may need it, and is not asked")?;
    }
    let (left, now) = leave_and_wait(&mut client, force).await?;
    if console.out.format.is_json() {
        console.out.json("node-leave", &left)?;
    } else {
        let copies = match left.copies {
            0 => String::new(),
            some => format!(", and {some} copies of other nodes' messages"),
        };
        let next = match now.state() {
            LocalState::Uninitialised => "sudo posthousectl node add",
            _ => "nothing: it has joined again by itself",
        };
        output::text(&format!(
            "{} has left {}; {} messages stay in its queue{copies}\n\
             The folder records in its data directory has the records of the whole cluster: delete it before the disk is given away\nNext   {next}\n",
            left.name, left.cluster, left.queued
        ))?;
    }
    Ok(Exit::Done)
}

/// Drains or resumes the process behind the local socket, without the cluster.
///
/// # Errors
/// What the process answered.
pub(crate) async fn drain(console: &Console, default_socket: &str, resume: bool) -> Result<Exit, Failure> {
    let mut client = console.local_client(default_socket)?;
    let reply = client.local().await?.drain_here(DrainHereRequest { resume }).await;
    let name = reply.map_err(|status| Failure::from_status(&status))?.into_inner().name;
    let (schema, done) = if resume { ("node-resume", "resumed") } else { ("node-drain", "draining") };
    if console.out.format.is_json() {
        console.out.json(schema, &json!({"name": name, "local": true}))?;
    } else {
        output::text(&format!("node \"{name}\" {done}, on this machine only\n"))?;
    }
    Ok(Exit::Done)
}

/// Lets the node behind the local socket deliver messages of which other nodes have copies, without a quorum.
///
/// # Errors
/// What the process answered, or that the administrator did not agree.
pub(crate) async fn deliver_alone(console: &Console, default_socket: &str) -> Result<Exit, Failure> {
    let mut client = console.local_client(default_socket)?;
    let name = look(&mut client).await.map_or_else(|| "this node".to_owned(), |reply| reply.name);
    console.confirm(
        &format!("deliver the messages of {name} without a quorum"),
        "another node that runs may deliver them too",
    )?;
    let reply = client.local().await?.deliver_alone(DeliverAloneRequest {}).await;
    let name = reply.map_err(|status| Failure::from_status(&status))?.into_inner().name;
    if console.out.format.is_json() {
        console.out.json("node-deliver-alone", &json!({"name": name}))?;
    } else {
        output::text(&format!(
            "{name} delivers its messages without a quorum until it is restarted, or has a quorum again\n"
        ))?;
    }
    Ok(Exit::Done)
}

/// Returns the answer, and the first status after the old member has stopped.
async fn leave_and_wait(client: &mut Client, force: bool) -> Result<(LeaveClusterReply, LocalStatusReply), Failure> {
    let before = look(client).await.map(|reply| reply.membership);
    // A node with `[join]` can be a member again between two looks.
    let is_another = |now: &LocalStatusReply| {
        !now.membership.is_empty() && before.as_ref().is_some_and(|old| *old != now.membership)
    };
    let call = client.local().await?.leave_cluster(LeaveClusterRequest { force }).await;
    let left = call.map_err(|status| Failure::from_status(&status))?.into_inner();
    let deadline = Instant::now() + LEAVE_TIMEOUT;
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        client.reconnect();
        match look(client).await {
            Some(now) if now.state() == LocalState::Uninitialised || is_another(&now) => return Ok((left, now)),
            _ if Instant::now() >= deadline => {
                return Err(Failure::new(
                    Exit::TimedOut,
                    code::NO_ANSWER,
                    format!("{} has not stopped within {}", left.name, humantime::format_duration(LEAVE_TIMEOUT)),
                    "open sessions and running deliveries may go on for node.drain_timeout",
                    "posthousectl status",
                ));
            }
            _ => {}
        }
    }
}

fn print_joined(console: &Console, schema: &str, reply: &JoinClusterReply) -> Result<Exit, Failure> {
    let JoinClusterReply { cluster, name, role, revision, warnings } = reply;
    if console.out.format.is_json() {
        let joined =
            json!({"name": name, "cluster": cluster, "role": role, "revision": revision, "warnings": warnings});
        console.out.json(schema, &joined)?;
    } else {
        warnings.iter().for_each(|warning| output::note(&format!("warning  {warning}")));
        output::text(&format!("{name} joined {cluster} as {role}   revision {revision}\n"))?;
    }
    Ok(Exit::Done)
}
