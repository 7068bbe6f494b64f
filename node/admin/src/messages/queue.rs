//! Queue commands of the Admin API. Each node knows only its own messages, so every node is asked and the answers are
//! combined. Nodes that do not answer are named, because the result is incomplete without them.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use posthouse_core::queue::{
    MessageState, QueueError, QueueFilter, QueueHandle, QueueList, QueueSpan, QueuedMessage, Run,
};
use posthouse_policy::route::SmartHost;
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::queue::add_holds;
use posthouse_proto::rpc::{self, Payload, Rpc};
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_storage::spool::MessageId;
use tokio::time::Instant;
use tonic::Status;

use super::queue_filter::filter;
use super::quorum_wait;
use crate::context::Context;
use crate::input::{limit, needs_new_nodes};
use crate::peers::{ask_queues, includes_us, unknown_node};
use crate::problem::{internal, problem, reject, status};
use crate::rights::{Actor, Right};
use crate::words;

/// Most messages that one call changes on each node, so that it answers well within the time limit of a node's answer.
/// The caller continues from the position in the reply.
const CHANGES_MAX: usize = 1000;
/// A node that takes longer for them ends the page early, so that the caller gets an answer before its time limit.
const CHANGE_TIME: Duration = Duration::from_secs(2);
/// Messages changed between two looks at the clock.
const CHANGES_PER_STEP: usize = 128;

/// The change to make to matching messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Retry,
    Delete,
    Hold,
    Release,
    Bounce,
    Redirect,
}

impl Verb {
    /// Whether it cannot be taken back. The filters of such a change must never select more than in a released version.
    fn is_final(self) -> bool {
        match self {
            Self::Delete | Self::Bounce | Self::Redirect => true,
            Self::Retry | Self::Hold | Self::Release => false,
        }
    }
}

/// Searches this node's queue and asks the other nodes at the same time. Returns this node's result first. A request
/// with positions to continue from only goes to the nodes that it names.
pub(crate) async fn ask_all<O, Q: Payload, R: Payload>(
    context: &Context,
    request: &v1::QueueRequest,
    search: impl Future<Output = Result<O, QueueError>>,
    rpc: Rpc<Q, R>,
    asked: &Q,
) -> Result<(Option<O>, Vec<R>, Vec<String>), Status> {
    let node = request.node.as_str();
    let goes_on = |name: &str| request.after.is_empty() || request.after.contains_key(name);
    let here = includes_us(context, node) && goes_on(&context.node_name);
    let here = OptionFuture::from(here.then_some(search));
    let wanted = |name: &str| !request.this_node_only && (node.is_empty() || name == node) && goes_on(name);
    let others = ask_queues(context, &wanted, rpc, asked);
    let (here, (came, silent, _)) = tokio::join!(here, others);
    let mut unreachable = Vec::new();
    let found = here.map(|answer| own(context, answer, &mut unreachable)).transpose()?.flatten();
    unreachable.extend(silent);
    Ok((found, came, unreachable))
}

/// Unwraps this node's own result. While the queue is still loading after a start, this node counts as one that did not
/// answer.
pub(crate) fn own<T>(
    context: &Context,
    answer: Result<T, QueueError>,
    unreachable: &mut Vec<String>,
) -> Result<Option<T>, Status> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(QueueError::StillReading) => {
            unreachable.push(context.node_name.clone());
            Ok(None)
        }
        Err(error) => Err(internal("the queue cannot be read", error)),
    }
}

/// Refuses a filter that the caller may not use, or that a member may not know.
pub(crate) fn admit(context: &Context, actor: &Actor, request: &v1::QueueRequest) -> Result<(), Status> {
    if !request.subject.is_empty() {
        actor.needs(Right::for_subjects(&context.view().state))?;
    }
    if request.needs_new_nodes() { needs_new_nodes(context, "this filter") } else { Ok(()) }
}

/// The messages of this node that a request covers: all that match, or the next page.
pub(super) fn stretch(
    context: &Context,
    request: &v1::QueueRequest,
    filter: QueueFilter,
) -> Result<(QueueFilter, QueueSpan), Status> {
    if !request.in_pages {
        return Ok((filter, QueueSpan::WHOLE));
    }
    let (after, before) = begun(context, request)?;
    Ok((as_begun(filter, before), QueueSpan::after(after)))
}

/// Fixes the filter to the time of the first page, because a long queue takes minutes. Messages that arrived after
/// `before` are excluded, and age limits are moved back by the time since.
fn as_begun(filter: QueueFilter, before: MessageId) -> QueueFilter {
    let lasts_ms = now_ms().saturating_sub(before.made_at_ms()).max(0);
    let then = |at_ms: i64| at_ms.saturating_sub(lasts_ms);
    QueueFilter {
        accepted_before_ms: filter.accepted_before_ms.map(then),
        accepted_since_ms: filter.accepted_since_ms.map(then),
        before: Some(before),
        ..filter
    }
}

/// The position of this node for the next request, after its message `next`.
pub(crate) fn more(context: &Context, filter: &QueueFilter, next: Option<MessageId>) -> Option<(String, String)> {
    let (after, before) = (next?, filter.before?);
    Some((context.node_name.clone(), format!("{after}.{before}")))
}

fn forward(request: &v1::QueueRequest) -> v1::QueueRequest {
    v1::QueueRequest { this_node_only: true, ..request.clone() }
}

/// Counts the messages of all nodes.
pub(crate) async fn summary(
    context: &Arc<Context>,
    request: v1::QueueRequest,
) -> Result<v1::QueueSummaryReply, Status> {
    let (filter, stretch) = stretch(context, &request, filter(&request)?)?;
    if !request.node.is_empty() {
        unknown_node(context, &request.node)?;
    }
    // Before the search: what arrives meanwhile may be missing from it.
    let arriving = context.arriving();
    let asked = forward(&request);
    let (own, came, unreachable) =
        ask_all(context, &request, context.queue.summary(&filter, stretch), rpc::QueueSummary, &asked).await?;
    let mut reply = v1::QueueSummaryReply { unreachable, ..Default::default() };
    if let Some((own, next)) = own {
        reply.arriving = arriving;
        reply.more.extend(more(context, &filter, next));
        reply.messages = own.messages;
        reply.bytes = own.bytes;
        reply.by_state = own.by_state.into_iter().collect();
        reply.by_domain = own.by_domain.into_iter().collect();
        reply.oldest_age_secs = u64::try_from(own.oldest_age_ms / 1000).unwrap_or(0);
        reply.by_node.insert(context.node_name.clone(), own.messages);
    }
    for other in came {
        reply.messages += other.messages;
        reply.bytes += other.bytes;
        reply.oldest_age_secs = reply.oldest_age_secs.max(other.oldest_age_secs);
        add(&mut reply.by_state, other.by_state);
        add(&mut reply.by_node, other.by_node);
        add(&mut reply.by_domain, other.by_domain);
        reply.arriving.extend(other.arriving);
        reply.unreachable.extend(other.unreachable);
        reply.more.extend(other.more);
    }
    for state in ["ready", "active", "retry", "held"] {
        reply.by_state.entry(state.to_owned()).or_default();
    }
    Ok(reply)
}

fn add(sums: &mut HashMap<String, u64>, more: HashMap<String, u64>) {
    for (key, count) in more {
        *sums.entry(key).or_default() += count;
    }
}

/// Lists the messages of all nodes, oldest first.
pub(crate) async fn list(context: &Arc<Context>, request: v1::QueueRequest) -> Result<v1::QueueListReply, Status> {
    let (filter, stretch) = stretch(context, &request, filter(&request)?)?;
    if !request.node.is_empty() {
        unknown_node(context, &request.node)?;
    }
    let limit = limit(request.limit);
    let asked = forward(&request);
    let arriving = context.arriving();
    let search = async {
        if !request.in_pages {
            return Ok::<_, QueueError>((context.queue.list(&filter, limit).await?, None));
        }
        let (messages, next) = context.queue.list_span(&filter, stretch, limit).await?;
        Ok((QueueList { matched: messages.len() as u64, messages }, next))
    };
    let (own, came, unreachable) = ask_all(context, &request, search, rpc::QueueList, &asked).await?;
    let mut reply = v1::QueueListReply { unreachable, ..Default::default() };
    if let Some((found, next)) = own {
        reply.arriving = arriving;
        reply.more.extend(more(context, &filter, next));
        reply.matched = found.matched;
        reply.mail_risks.extend(quorum_wait::own_risk(context).await);
        reply.messages = found.messages.into_iter().map(message_out).collect();
    }
    for other in came {
        reply.matched += other.matched;
        reply.mail_risks.extend(other.mail_risks.into_iter().map(|risk| quorum_wait::relayed_risk(context, risk)));
        reply.messages.extend(other.messages);
        reply.arriving.extend(other.arriving);
        reply.unreachable.extend(other.unreachable);
        reply.more.extend(other.more);
    }
    reply.messages.sort_by(|a, b| a.received_at.cmp(&b.received_at).then_with(|| a.id.cmp(&b.id)));
    // A node that returns has messages for a moment that another one has taken over.
    let all = reply.messages.len();
    reply.messages.dedup_by(|a, b| a.id == b.id);
    reply.matched = reply.matched.saturating_sub((all - reply.messages.len()) as u64);
    // Pages are not cut, because each node continues after all rows that it returned.
    if !request.in_pages {
        reply.messages.truncate(limit);
    }
    reply.is_cut = reply.matched > reply.messages.len() as u64 || !reply.more.is_empty();
    Ok(reply)
}

pub(super) fn message_out(message: QueuedMessage) -> v1::QueuedMessage {
    v1::QueuedMessage {
        id: message.id.to_string(),
        node: message.node,
        state: words::queue_state(message.state).into(),
        sender: message.sender,
        recipients: message.recipients,
        connector: message.connector,
        client_ip: message.client_ip.to_string(),
        size: message.size,
        received_at: rfc3339(message.received_at_ms),
        next_attempt_at: rfc3339(message.next_attempt_at_ms),
        attempts: message.attempts,
        awaits_quorum: message.awaits_quorum,
        held_by: message.held_by,
        last_error: message.last_error,
        message_id: message.message_id,
    }
}

/// Retries, deletes, holds, releases, returns or redirects matching messages on all nodes, up to [`CHANGES_MAX`] on
/// each. The caller continues from the positions in the reply.
pub(crate) async fn change(
    context: &Arc<Context>,
    actor: &Actor,
    mut request: v1::QueueRequest,
    verb: Verb,
) -> Result<v1::QueueChangeReply, Status> {
    admit(context, actor, &request)?;
    request.with_aliases.get_or_insert_with(|| !verb.is_final());
    let (filter, to) = check_change(context, &request, verb)?;
    let options = request.options.clone().unwrap_or_default();
    // The reason that is forwarded to other nodes includes the administrator's name, which senders must not see.
    let tell = match request.tell_sender.as_str() {
        "" if !request.this_node_only => options.reason.clone(),
        told => told.to_owned(),
    };
    let goes_on = |name: &str| request.after.is_empty() || request.after.contains_key(name);
    let mut reply = v1::QueueChangeReply { dry_run: options.dry_run, ..Default::default() };
    if includes_us(context, &request.node) && goes_on(&context.node_name) {
        let who = if actor.is_member && !options.reason.is_empty() { String::new() } else { actor.who.clone() };
        let detail = format!("{who} {}", options.reason).trim().to_owned();
        let order = Order { verb, filter, to, tell: tell.clone(), detail, run: Run::dry_if(options.dry_run) };
        change_here(context, &request, order, &mut reply).await?;
    }
    if !request.this_node_only {
        let mut asked = forward(&request);
        let mut said = options;
        said.reason = format!("{} {}", actor.who, said.reason).trim().to_owned();
        asked.options = Some(said);
        asked.tell_sender = tell;
        let wanted = |name: &str| (request.node.is_empty() || name == request.node) && goes_on(name);
        change_elsewhere(context, &asked, verb, wanted, &mut reply).await;
    }
    Ok(reply)
}

/// Refuses a change without a filter, and a redirection that is not possible. Returns the filter and the new next hop.
fn check_change(
    context: &Arc<Context>,
    request: &v1::QueueRequest,
    verb: Verb,
) -> Result<(QueueFilter, Option<SmartHost>), Status> {
    let filter = filter(request)?;
    if !filter.is_chosen() {
        return Err(reject(
            "PH-QUEUE-001",
            "no filter was given",
            "without one, this would change every message of the cluster",
        ));
    }
    if !request.node.is_empty() {
        unknown_node(context, &request.node)?;
    }
    if filter.state == Some(MessageState::Kept) {
        let fix = "use this filter with message resend --status kept, message purge or queue export";
        return Err(status(problem(
            Exit::Invalid,
            "PH-QUEUE-003",
            "this command changes no failed messages",
            "they do not wait for an attempt",
            fix,
        )));
    }
    let to = match (verb, request.to.as_str()) {
        (Verb::Redirect, text) if !text.is_empty() => Some(
            text.parse::<SmartHost>()
                .map_err(|error| reject(code::NEXT_HOP_INVALID, format!("\"{text}\" is not a next hop"), error))?,
        ),
        _ => None,
    };
    let is_bare = filter
        .recipient
        .as_ref()
        .is_some_and(|whom| whom.domain().is_none() && request.recipient.trim().eq_ignore_ascii_case("postmaster"));
    if verb == Verb::Redirect && filter.domain.is_none() && is_bare {
        return Err(reject(
            "PH-QUEUE-015",
            "mail to postmaster cannot be redirected alone",
            "redirects work per recipient domain, and postmaster has none",
        ));
    }
    Ok((filter, to))
}

/// Changes the messages of this node.
async fn change_here(
    context: &Context,
    request: &v1::QueueRequest,
    mut order: Order,
    reply: &mut v1::QueueChangeReply,
) -> Result<(), Status> {
    let (after, before) = begun(context, request)?;
    order.filter = as_begun(order.filter, before);
    let failed = |error| internal("the queue cannot be changed", error);
    let arriving = context.arriving();
    let began = Instant::now();
    // The search includes aliases, so that the reply can name the recipients that the change spares.
    let search = QueueFilter { ignores_aliases: false, ..order.filter.clone() };
    let (chosen, mut next) = context.queue.choose(&search, after, CHANGES_MAX).await.map_err(failed)?;
    let (order, mut changed) = (Arc::new(order), Vec::new());
    let mut partly = BTreeMap::new();
    let mut steps = chosen.chunks(CHANGES_PER_STEP).peekable();
    while let Some(step) = steps.next() {
        let sorted = context.queue.meant_and_spared(step.to_vec(), &order.filter, order.verb == Verb::Redirect);
        let (meant, spared) = sorted.await.map_err(failed)?;
        if order.verb.is_final() {
            reply.add_spared(spared.len() as u64, spared);
        }
        let (ids, left) = match order.verb {
            Verb::Bounce => context.queue.returnable(meant, &order.filter),
            _ => (meant, 0),
        };
        reply.left += left;
        if matches!(order.verb, Verb::Delete | Verb::Bounce) {
            partly.extend(context.queue.partly_matched(&ids, &order.filter).await.map_err(failed)?);
        }
        if matches!(order.verb, Verb::Release | Verb::Retry) {
            let holds = super::queue_rules::holds(&context.view(), context.queue.held_by_rules(&ids));
            add_holds(&mut reply.held_by_rules, holds);
        }
        if matches!(order.verb, Verb::Delete | Verb::Bounce | Verb::Hold) {
            reply.under_way += context.queue.count_under_way(&ids);
        }
        let changing = do_here(context.queue.clone(), Arc::clone(&order), ids);
        let stopping = || Status::unavailable("this node is stopping");
        changed.extend(context.queue.run_to_completion(changing).await.ok_or_else(stopping)?.map_err(failed)?);
        if steps.peek().is_some() && began.elapsed() >= CHANGE_TIME {
            next = step.last().copied();
            break;
        }
    }
    reply.more.extend(more(context, &order.filter, next));
    reply.changed = changed.len() as u64;
    for recipients in changed.iter().filter_map(|id| partly.get(id)) {
        reply.staying += 1;
        reply.recipients += recipients;
    }
    if order.verb == Verb::Retry {
        reply.awaiting_quorum = changed.iter().filter(|id| context.queue.awaits_lease(**id)).count() as u64;
        reply.mail_risks.extend(quorum_wait::own_risk(context).await);
    }
    reply.ids = changed.iter().map(ToString::to_string).collect();
    reply.arriving = arriving;
    Ok(())
}

/// Has the wanted other nodes change their messages.
async fn change_elsewhere(
    context: &Context,
    asked: &v1::QueueRequest,
    verb: Verb,
    wanted: impl Fn(&str) -> bool + Sync,
    reply: &mut v1::QueueChangeReply,
) {
    let call = match verb {
        Verb::Retry => rpc::QueueRetry,
        Verb::Delete => rpc::QueueDelete,
        Verb::Bounce => rpc::QueueBounce,
        Verb::Redirect => rpc::QueueRedirect,
        Verb::Hold => rpc::QueueHold,
        Verb::Release => rpc::QueueRelease,
    };
    let (came, unreachable, errors) = ask_queues(context, &wanted, call, asked).await;
    for other in came {
        reply.changed += other.changed;
        reply.left += other.left;
        reply.under_way += other.under_way;
        reply.add_spared(other.spared, other.spared_addresses);
        reply.staying += other.staying;
        reply.recipients += other.recipients;
        reply.awaiting_quorum += other.awaiting_quorum;
        reply.mail_risks.extend(other.mail_risks.into_iter().map(|risk| quorum_wait::relayed_risk(context, risk)));
        reply.arriving.extend(other.arriving);
        add_holds(&mut reply.held_by_rules, other.held_by_rules);
        reply.ids.extend(other.ids);
        reply.more.extend(other.more);
    }
    (reply.unreachable, reply.errors) = (unreachable, errors);
}

/// The position to continue after, if any, and the id at which the first page ended the search: later messages are
/// excluded.
fn begun(context: &Context, request: &v1::QueueRequest) -> Result<(Option<MessageId>, MessageId), Status> {
    match request.after.get(&context.node_name) {
        Some(text) => place(text).map(|(after, before)| (Some(after), before)),
        None => Ok((None, context.queue.now())),
    }
}

/// Parses a position that this node returned earlier.
fn place(text: &str) -> Result<(MessageId, MessageId), Status> {
    let read = || {
        let (after, before) = text.split_once('.')?;
        Some((after.parse().ok()?, before.parse().ok()?))
    };
    read().ok_or_else(|| {
        reject(
            "PH-QUEUE-012",
            format!("\"{text}\" is not a position to continue from"),
            "it must be the one in the answer before",
        )
    })
}

/// A change to messages of this node.
struct Order {
    verb: Verb,
    filter: QueueFilter,
    to: Option<SmartHost>,
    /// Text for the senders in non-delivery reports.
    tell: String,
    /// The administrator and the reason, for the log.
    detail: String,
    run: Run,
}

/// Makes or tries the change. Returns the messages that it changes.
async fn do_here(queue: QueueHandle, order: Arc<Order>, chosen: Vec<MessageId>) -> Result<Vec<MessageId>, QueueError> {
    let Order { verb, filter, to, tell, detail, run } = &*order;
    let (word, changed) = match verb {
        Verb::Retry => ("retried", queue.retry(&chosen, *run)),
        Verb::Delete => ("deleted", queue.delete(&chosen, filter, detail, *run).await?),
        Verb::Hold => ("held", queue.hold(&chosen, true, detail, *run).await?),
        Verb::Bounce => ("returned", queue.bounce(&chosen, filter, tell, detail, *run).await?),
        Verb::Redirect => {
            let mut changed = Vec::new();
            for (domains, ids) in queue.by_meant_domains(chosen, filter).await? {
                changed.extend(queue.redirect(&ids, to.as_ref(), &domains, detail, *run).await?);
            }
            ("redirected", changed)
        }
        Verb::Release => ("released", queue.hold(&chosen, false, detail, *run).await?),
    };
    if *run == Run::Real && !changed.is_empty() {
        tracing::info!(verb = word, count = changed.len(), %detail, "queue changed by an administrator");
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_becomes_old_enough_or_too_old_while_a_change_goes_on() {
        const MINUTE_MS: i64 = 60_000;
        let now = now_ms();
        let hour_ago = Some(now - 60 * MINUTE_MS);
        let asked = QueueFilter { accepted_before_ms: hour_ago, accepted_since_ms: hour_ago, ..QueueFilter::default() };
        for minutes in [0, 7] {
            let before = MessageId::first_at(now - minutes * MINUTE_MS);
            let meant = as_begun(asked.clone(), before);
            let since = meant.accepted_since_ms.unwrap_or_default();
            // Time has passed since `now`.
            let expected = now - (60 + minutes) * MINUTE_MS;
            assert!((expected - MINUTE_MS..=expected).contains(&since), "{minutes}: {since} {expected}");
            assert_eq!((meant.accepted_before_ms, meant.before), (Some(since), Some(before)));
        }
        // A clock that was set back must not move the age limits.
        assert_eq!(as_begun(asked.clone(), MessageId::first_at(now + 60 * MINUTE_MS)).accepted_since_ms, hour_ago);
    }
}
