//! Decides whether this node asks the fronts to prefer other nodes, because it alone cannot deliver on a route. A node
//! that joins first tries the routes and the directories.

use std::sync::Arc;
use std::time::Duration;

use posthouse_core::raft::ApplyProgress;
use posthouse_proto::v1;
use posthouse_runtime::tick::{TICK, tick};
use tokio::time::{Instant, timeout};

use super::test_message;
use crate::context::Context;
use crate::peers::member_status::member_statuses;
use crate::peers::others;
use crate::risk_words::listed;

/// A node that joins gets clients after this time, whatever its tests still wait for.
const TESTS_MAX: Duration = Duration::from_secs(45);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);
/// One answer that is late must not bring the clients back.
const ALONE_AFTER: Duration = Duration::from_secs(10);

/// Why fronts should prefer other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepBack {
    Testing,
    /// What this node alone cannot use.
    Lacks(String),
}

/// Runs until the node stops. `tell` gets each decision.
pub async fn watch_way_out(context: Arc<Context>, has_joined: bool, tell: impl Fn(Option<StepBack>)) {
    let mut directories = Vec::new();
    if has_joined {
        while context.raft.status().progress == ApplyProgress::CatchingUp {
            tokio::time::sleep(CATCH_UP_INTERVAL).await;
        }
        let (view, fqdn) = (context.view(), &context.queue.outbound().fqdn);
        let routes = context.queue.try_routes(|route| test_message::sender(&view.state, route, fqdn));
        _ = timeout(TESTS_MAX, async { tokio::join!(routes, context.directories.first_tries()) }).await;
        directories = view.state.directories.keys().cloned().collect();
    }

    let mut relieved_at: Option<Instant> = None;
    loop {
        // A directory that has answered once holds the node back no more.
        if !directories.is_empty() {
            let own = context.raft.member_status();
            directories.retain(|name| lacks_directory(&context, &own, name));
        }
        let routes = context.queue.shut_out_routes();
        if routes.is_empty() && directories.is_empty() {
            relieved_at = None;
        } else {
            let answers = member_statuses(&context, &others(&context)).await;
            let has_directories = |answer| !directories.iter().any(|name| lacks_directory(&context, answer, name));
            if answers.iter().flatten().any(|answer| serves_all_routes(answer) && has_directories(answer)) {
                relieved_at = Some(Instant::now());
            }
        }

        let named =
            |noun: &str, names: &[String]| names.iter().map(|name| format!("{noun} {name}")).collect::<Vec<_>>();
        let lacking = [named("route", &routes), named("directory", &directories)].concat();
        let lacking: Vec<&str> = lacking.iter().map(String::as_str).collect();
        let is_relieved = relieved_at.is_some_and(|at| at.elapsed() < ALONE_AFTER);
        tell(is_relieved.then(|| StepBack::Lacks(listed(&lacking))));
        tick(TICK).await;
    }
}

/// By MX, some domain refuses some node on most days.
fn serves_all_routes(answer: &v1::MemberStatusReply) -> bool {
    let mut flows = answer.mail.iter().flat_map(|mail| &mail.routes).filter_map(|route| route.flow.as_ref());
    let has_trouble =
        |flow: &v1::RouteFlow| flow.needs_detour || flow.detour.as_ref().is_some_and(|detour| detour.is_shut_out);
    answer.ready && !flows.any(has_trouble)
}

/// Whether no server of a directory works for this member.
fn lacks_directory(context: &Context, answer: &v1::MemberStatusReply, name: &str) -> bool {
    let failing = answer.mail.iter().flat_map(|mail| &mail.directories).filter(|trouble| trouble.directory == name);
    let view = context.view();
    view.state.directories.get(name).is_some_and(|found| failing.count() >= found.value.servers.len())
}
