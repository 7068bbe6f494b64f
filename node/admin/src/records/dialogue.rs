//! SMTP dialogues of all nodes at once: live, or from the protocol log.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use posthouse_core::records::protocol_log::{LiveLine, LiveListener, Sessions, search};
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::rpc::{self, Replies};
use posthouse_proto::v1;
use posthouse_proto::words::SessionEvent;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_runtime::shutdown::run_blocking;
use tonic::Status;
use tonic::transport::Channel;

use crate::context::Context;
use crate::input::{known_route, source};
use crate::peers::{ask, client_on, includes_us, others, unknown_node};
use crate::problem::{internal, reject};

/// Interval of heartbeats between nodes while no device sends anything.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A node is reported as unreachable after this long without a line or heartbeat.
const SILENCE: Duration = Duration::from_secs(5);
/// Pause between attempts to reach a node.
const RETRY: Duration = Duration::from_secs(2);
/// Lines of the protocol log that a node answers with: about 500 sessions.
const STORED_LINES_MAX: usize = 10_000;

pub(crate) type Lines = Pin<Box<dyn Stream<Item = Result<v1::SessionLine, Status>> + Send>>;

/// The clients that a request is about.
fn clients(context: &Arc<Context>, request: &v1::LogSessionRequest) -> Result<RemoteIpRange, Status> {
    if !request.node.is_empty() {
        unknown_node(context, &request.node)?;
    }
    source(&request.source)?.ok_or_else(|| {
        reject("PH-SESS-003", "no client address was given", "without one, every line of every session would be sent")
    })
}

/// Reads stored dialogues, here and on the other nodes.
pub(crate) async fn read(
    context: &Arc<Context>,
    request: v1::ReadSessionsRequest,
) -> Result<v1::ReadSessionsReply, Status> {
    let sessions = request.sessions.clone().unwrap_or_default();
    let wanted = match request.route.as_str() {
        "" => Sessions::OfClients(clients(context, &sessions)?),
        route => {
            if !sessions.node.is_empty() {
                unknown_node(context, &sessions.node)?;
            }
            known_route(context, route)?;
            Sessions::OfRoute(route.to_owned())
        }
    };
    let here = async {
        if !includes_us(context, &sessions.node) {
            return Ok(Vec::new());
        }
        let (directory, period) =
            (context.protocol_log.clone(), request.since_ms..request.until_ms.unwrap_or(i64::MAX));
        run_blocking(move || search(&directory, &wanted, &period, STORED_LINES_MAX)).await
    };
    let there = async {
        if sessions.this_node_only {
            return (Vec::new(), Vec::new());
        }
        let own = v1::LogSessionRequest { this_node_only: true, node: String::new(), ..sessions.clone() };
        let asked = v1::ReadSessionsRequest { sessions: Some(own), ..request.clone() };
        ask(context, &sessions.node, rpc::ReadSessions, &asked).await
    };
    let (here, (came, unreachable)) = tokio::join!(here, there);
    let here = here.map_err(|error| internal("the protocol log cannot be read", error))?;
    let is_cut = here.len() >= STORED_LINES_MAX || came.iter().any(|other| other.is_cut);
    let here = here.into_iter().map(|record| line_out(&context.node_name, LiveLine::Record(record)));
    let mut lines: Vec<_> = here.chain(came.into_iter().flat_map(|other| other.lines)).collect();
    let mut began = HashMap::new();
    for line in &lines {
        began.entry(line.session_id.clone()).or_insert_with(|| line.time.clone());
    }
    lines.sort_by_cached_key(|line| (began.get(&line.session_id).cloned(), line.session_id.clone(), line.sequence));
    Ok(v1::ReadSessionsReply { lines, unreachable, is_cut })
}

/// Streams this node's dialogues, and those of all others unless the request is for this node only.
pub(crate) fn listen(context: &Arc<Context>, request: v1::LogSessionRequest) -> Result<Lines, Status> {
    let range = clients(context, &request)?;
    let mut all: Vec<Lines> = Vec::new();
    if includes_us(context, &request.node) {
        let listener = context.live.listen(move |source| range.contains(source)).ok_or_else(|| {
            reject(
                "PH-SESS-004",
                "too many live views of SMTP dialogues are open",
                "each one slows down the sessions that it shows",
            )
        })?;
        all.push(here(context.node_name.clone(), listener, request.this_node_only));
    }
    if !request.this_node_only {
        let members = others(context).into_iter();
        let members = members.filter(|member| request.node.is_empty() || member.name == request.node);
        let asked = v1::LogSessionRequest { this_node_only: true, node: String::new(), ..request.clone() };
        all.extend(members.map(|member| {
            let there = There {
                channel: context.dialer.own_channel(&member.rpc_address, &member.name),
                name: member.name,
                asked: asked.clone(),
                lines: None,
                is_away: false,
            };
            there.lines()
        }));
    }
    let scope = context.scope.clone();
    // Ends the stream when the node stops.
    Ok(Box::pin(stream::select_all(all).take_until(Box::pin(async move { scope.ended().await }))))
}

/// Lines of this node. With `beats`, heartbeats are added so that another node sees that this one is alive.
fn here(node: String, listener: LiveListener, beats: bool) -> Lines {
    Box::pin(stream::unfold((node, listener), move |(node, mut listener)| async move {
        let line = loop {
            tokio::select! {
                heard = listener.next() => break line_out(&node, heard),
                () = tokio::time::sleep(HEARTBEAT) => if beats {
                    break v1::SessionLine { node: node.clone(), ..Default::default() };
                }
            }
        };
        Some((Ok(line), (node, listener)))
    }))
}

fn line_out(node: &str, heard: LiveLine) -> v1::SessionLine {
    let node = node.to_owned();
    match heard {
        LiveLine::Lost(lost) => v1::SessionLine { node, time: rfc3339(now_ms()), lost, ..Default::default() },
        LiveLine::Record(record) => v1::SessionLine {
            time: rfc3339(record.at_ms),
            node,
            connector: record.connector_id.split_once('\\').map(|(_, name)| name.to_owned()).unwrap_or_default(),
            session_id: record.session_id,
            sequence: record.sequence,
            local: record.local.to_string(),
            remote: record.remote.to_string(),
            event: record.event.as_str().to_owned(),
            data: record.data,
            context: record.context,
            ..Default::default()
        },
    }
}

/// Lines of another node.
struct There {
    /// A connection of its own, which reconnects when needed.
    channel: Channel,
    name: String,
    asked: v1::LogSessionRequest,
    lines: Option<Replies<v1::SessionLine>>,
    /// Whether it was last reported as unreachable.
    is_away: bool,
}

impl There {
    fn lines(self) -> Lines {
        Box::pin(stream::unfold(self, |mut there| async move {
            let line = there.next().await;
            Some((Ok(line), there))
        }))
    }

    /// Returns its next line, or a line that says that it became unreachable or reachable.
    async fn next(&mut self) -> v1::SessionLine {
        loop {
            if let Some(lines) = &mut self.lines {
                match tokio::time::timeout(SILENCE, lines.message()).await {
                    Ok(Ok(Some(beat))) if beat.event.is_empty() && beat.lost == 0 => continue,
                    Ok(Ok(Some(line))) => return line,
                    Ok(Ok(None) | Err(_)) | Err(_) => {
                        self.lines = None;
                        if let Some(said) = self.say_away(true) {
                            return said;
                        }
                    }
                }
            } else if let Some(lines) = self.begin().await {
                self.lines = Some(lines);
                if let Some(said) = self.say_away(false) {
                    return said;
                }
            } else {
                if let Some(said) = self.say_away(true) {
                    return said;
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    async fn begin(&self) -> Option<Replies<v1::SessionLine>> {
        let call = client_on(self.channel.clone()).open(rpc::LogSession, &self.asked);
        tokio::time::timeout(SILENCE, call).await.ok()?.ok()
    }

    /// Returns a line only when the state changes.
    fn say_away(&mut self, is_away: bool) -> Option<v1::SessionLine> {
        if std::mem::replace(&mut self.is_away, is_away) == is_away {
            return None;
        }
        let word = if is_away { SessionEvent::Unheard } else { SessionEvent::Heard };
        let (node, time) = (self.name.clone(), rfc3339(now_ms()));
        Some(v1::SessionLine { node, time, event: word.into(), ..Default::default() })
    }
}
