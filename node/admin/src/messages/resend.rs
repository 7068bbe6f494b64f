//! Sends messages again that the nodes still store, delivered or failed ones, and purges failed messages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use posthouse_core::queue::Run;
use posthouse_policy::state::{StateView, Task};
use posthouse_proto::{rpc, v1};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::Mailbox;
use posthouse_storage::spool::{
    MessageId, RESENDS_MAX, ResendOrder, RetainedPage, RetainedPosition, Spool, SpoolError, TrackingFilter,
    TrackingStatus,
};
use tonic::Status;

use super::tracking::messages;
use crate::context::Context;
use crate::input::needs_new_nodes;
use crate::peers::{ask_some, unknown_node};
use crate::problem::reject;
use crate::rights::Actor;

/// Most messages that one call sends again on each node. The caller continues from the position in the reply.
const MESSAGES_MAX: usize = 256;
/// A call starts no further messages when it has spared this many recipients.
const SPARED_MAX: usize = 10_000;
const OTHER_ADDRESSES_MAX: usize = 10;
/// How long one call starts further messages. They may be large, and a node that asks another one gives up after five
/// seconds, without learning what was sent or where to continue.
const BEGINS_FOR: Duration = Duration::from_secs(1);

/// The result of one call on one node.
#[derive(Default)]
pub(crate) struct SentAgain {
    pub(crate) messages: Vec<MessageId>,
    /// Position to continue after, if there may be more.
    pub(crate) next: Option<RetainedPosition>,
    /// They stay kept.
    without_recipient: Vec<MessageId>,
    /// The addresses of the recipients that stay kept, because the filter ignores aliases.
    spared: Vec<String>,
    /// The first error of a message, or why no more messages can be found.
    trouble: Option<SpoolError>,
}

/// What is done with which messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    ResendDelivered,
    ResendFailed,
    Purge,
}

impl Work {
    async fn page(
        self,
        spool: &Spool,
        filter: &TrackingFilter,
        (window, after): ((i64, i64), Option<RetainedPosition>),
        messages_max: usize,
    ) -> Result<RetainedPage, SpoolError> {
        match self {
            Self::ResendDelivered => spool.tracking().retained(filter.clone(), window, after, messages_max).await,
            Self::ResendFailed | Self::Purge => spool.failed().page(filter.clone(), window, after, messages_max).await,
        }
    }

    fn participle(self) -> &'static str {
        if self == Self::Purge { "purged" } else { "sent again" }
    }
}

/// A change to stored messages of this node.
pub(crate) struct Order {
    pub(crate) work: Work,
    pub(crate) filter: TrackingFilter,
    /// The administrator and the reason, for message tracking.
    pub(crate) by: String,
    pub(crate) run: Run,
    /// In place of the recipients.
    pub(crate) deliver_to: Vec<Mailbox>,
    /// The aliases and rewrites that failed messages follow.
    pub(crate) view: Option<Arc<StateView>>,
}

impl Order {
    /// The next messages to change, and the addresses of the recipients that the filter spares.
    async fn page(
        &self,
        spool: &Spool,
        window: (i64, i64),
        after: Option<RetainedPosition>,
    ) -> Result<(RetainedPage, Vec<String>), SpoolError> {
        let search = TrackingFilter { ignores_aliases: false, ..self.filter.clone() };
        let mut page = self.work.page(spool, &search, (window, after), RESENDS_MAX).await?;
        let mut spared = Vec::new();
        if self.filter.ignores_aliases && self.filter.recipient.is_some() {
            for record in spool.records(std::mem::take(&mut page.messages)).await? {
                spared.extend(self.filter.spared(&record).map(|recipient| recipient.path.text()));
                if record.open_recipients().any(|recipient| self.filter.means(recipient)) {
                    page.messages.push(record.id);
                }
            }
        }
        Ok((page, spared))
    }

    /// Makes or tries the change of one message. Returns whether it changes the message.
    async fn on(&self, spool: &Spool, id: MessageId) -> Result<bool, SpoolError> {
        let (Self { filter, by, .. }, at_ms) = (self, now_ms());
        let order = ResendOrder { by, deliver_to: &self.deliver_to, view: self.view.as_deref() };
        Ok(match (self.work, self.run) {
            (Work::ResendDelivered, Run::Dry) => spool.dry_run().resend_delivered(id, filter, order).await?,
            (Work::ResendDelivered, Run::Real) => spool.tracking().resend(id, at_ms, filter, order).await?.is_some(),
            (Work::ResendFailed, Run::Dry) => spool.dry_run().resend_failed(id, filter, order).await?,
            (Work::ResendFailed, Run::Real) => spool.failed().resend(id, at_ms, filter, order).await?.is_some(),
            (Work::Purge, Run::Dry) => spool.dry_run().purge(id, filter).await?,
            (Work::Purge, Run::Real) => spool.failed().purge(vec![id], at_ms, filter, by).await? > 0,
        })
    }
}

/// Sends the next matching messages of every node again, or purges them.
pub(crate) async fn resend(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::MessageResendRequest,
    purges: bool,
) -> Result<v1::QueueChangeReply, Status> {
    let is_filtered = request.letters.clone().unwrap_or_default() != v1::LetterFilter::default();
    if request.acknowledge {
        if !purges || is_filtered || request.all || !request.node.is_empty() {
            return Err(reject("PH-SENT-001", "acknowledge selects no messages", "it is given alone, to MessagePurge"));
        }
        return Ok(acknowledge(context, actor, request).await);
    }
    if !is_filtered && request.node.is_empty() && !request.all {
        return Err(reject(
            "PH-SENT-001",
            "no filter was given",
            "without one, this would concern every message that is still stored",
        ));
    }
    if !request.node.is_empty() {
        unknown_node(context, &request.node)?;
    }
    let mut filter = messages(context, actor, request.letters.as_ref())?;
    let work = match filter.is_kept || filter.status == Some(TrackingStatus::Failed) {
        _ if purges => Work::Purge,
        true => Work::ResendFailed,
        false => Work::ResendDelivered,
    };
    if work == Work::ResendDelivered && !request.this_node_only && context.view().state.settings.keep_sent_hours == 0 {
        return Err(reject("PH-SENT-002", "delivered messages are not stored", "keep_sent_hours is 0"));
    }
    let deliver_to = other_addresses(context, actor, &request.deliver_to, work)?;
    // After these changes the selected recipients can never get the message.
    let is_final = work == Work::Purge || work == Work::ResendFailed && !deliver_to.is_empty();
    filter.ignores_aliases = is_final && !request.with_aliases;
    let options = request.options.clone().unwrap_or_default();
    let is_meant = |name: &str| request.node.is_empty() || name == request.node;
    let goes_on = |name: &str| is_meant(name) && (request.after.is_empty() || request.after.contains_key(name));
    let mut reply = v1::QueueChangeReply { dry_run: options.dry_run, ..Default::default() };
    if goes_on(&context.node_name) {
        let begun = request.after.get(&context.node_name).map(|text| place(text)).transpose()?;
        // Resent messages are stored again, with a time after `until_ms`, so the search does not find them.
        let until_ms = begun.map_or_else(|| request.until_ms.min(now_ms()), |(_, until_ms)| until_ms);
        let (window, after) = ((request.since_ms, until_ms), begun.map(|(place, _)| place));
        let who = if actor.is_member && !options.reason.is_empty() { "" } else { actor.who.as_str() };
        let mut by = format!("{who} {}", options.reason).trim().to_owned();
        if !deliver_to.is_empty() {
            by = format!("{by}, to {}", request.deliver_to.join(", "));
        }
        let view = (work == Work::ResendFailed).then(|| context.view());
        let lacks_lease =
            work != Work::ResendDelivered && context.queue.kept().messages > 0 && !context.queue.may_end_kept();
        let SentAgain { messages: sent, next, without_recipient, spared, trouble } = if lacks_lease {
            SentAgain { trouble: Some(SpoolError::NoLease), ..SentAgain::default() }
        } else {
            let (spool, order) = (
                context.spool.clone(),
                Order { work, filter, by, deliver_to, view, run: Run::dry_if(options.dry_run) },
            );
            // Between the new message and the end of the old one, a caller that goes away must not interrupt it.
            let next = async move { send_next(&order, &spool, window, after, BEGINS_FOR).await };
            context.queue.run_to_completion(next).await.ok_or_else(|| Status::unavailable("this node is stopping"))?
        };
        if let Some(error) = trouble {
            reply.unreachable.push(context.node_name.clone());
            let was = if options.dry_run { "would be" } else { "was" };
            let why = format!("not every message {was} {} (its log says more): {error}", work.participle());
            reply.errors.insert(context.node_name.clone(), why);
        }
        reply.changed = sent.len() as u64;
        reply.add_spared(spared.len() as u64, spared);
        reply.without_recipient = without_recipient.iter().map(ToString::to_string).collect();
        reply.ids = sent.iter().map(ToString::to_string).collect();
        let next = next.map(|(at_ms, id)| (context.node_name.clone(), format!("{at_ms}.{id}.{until_ms}")));
        reply.more.extend(next);
    }
    if !request.this_node_only {
        let mut said = options;
        said.reason = format!("{} {}", actor.who, said.reason).trim().to_owned();
        let asked = v1::MessageResendRequest { this_node_only: true, options: Some(said), ..request.clone() };
        let call = if purges { rpc::MessagePurge } else { rpc::MessageResend };
        let (came, unreachable, errors) = ask_some(context, &goes_on, call, &asked).await;
        for other in came {
            reply.changed += other.changed;
            reply.ids.extend(other.ids);
            reply.add_spared(other.spared, other.spared_addresses);
            reply.without_recipient.extend(other.without_recipient);
            reply.more.extend(other.more);
            reply.unreachable.extend(other.unreachable);
            reply.errors.extend(other.errors);
        }
        reply.unreachable.extend(unreachable);
        reply.errors.extend(errors);
        if work != Work::ResendDelivered {
            reply.arriving = context.arriving();
        }
    }
    Ok(reply)
}

/// Reads `deliver_to`.
fn other_addresses(context: &Context, actor: &Actor, texts: &[String], work: Work) -> Result<Vec<Mailbox>, Status> {
    if texts.is_empty() {
        return Ok(Vec::new());
    }
    // The caller can send the message to a mailbox of their own.
    actor.needs(Task::ReadMessages)?;
    needs_new_nodes(context, "sending to another address")?;
    if work == Work::Purge || texts.len() > OTHER_ADDRESSES_MAX {
        return Err(reject(
            "PH-SENT-005",
            "these addresses cannot be used",
            format!("a resend takes up to {OTHER_ADDRESSES_MAX}, and a purge none"),
        ));
    }
    let read = |text: &String| {
        Mailbox::parse_utf8(text).map_err(|error| reject("PH-SENT-005", format!("\"{text}\" is not an address"), error))
    };
    texts.iter().map(read).collect()
}

/// Ends on every node the warning about kept messages that had to make room, and counts these messages.
async fn acknowledge(context: &Context, actor: &Actor, request: v1::MessageResendRequest) -> v1::QueueChangeReply {
    let (dry_run, failed) = (request.options.as_ref().is_some_and(|options| options.dry_run), context.spool.failed());
    let mut reply = v1::QueueChangeReply { dry_run, changed: failed.evicted().messages, ..Default::default() };
    if !dry_run && reply.changed > 0 {
        match failed.acknowledge_evicted().await {
            Ok(messages) => tracing::info!(caller = %actor.who, messages, "deletion of failed messages acknowledged"),
            Err(error) => {
                reply.changed = 0;
                reply.unreachable.push(context.node_name.clone());
                reply.errors.insert(context.node_name.clone(), error.to_string());
            }
        }
    }
    if !request.this_node_only {
        let asked = v1::MessageResendRequest { this_node_only: true, ..request };
        let (came, unreachable, errors) = ask_some(context, &|_| true, rpc::MessagePurge, &asked).await;
        for other in came {
            reply.changed += other.changed;
            reply.unreachable.extend(other.unreachable);
            reply.errors.extend(other.errors);
        }
        reply.unreachable.extend(unreachable);
        reply.errors.extend(errors);
    }
    reply
}

/// Works on the matching messages after `after`, starting new ones for at most `time`.
pub(crate) async fn send_next(
    order: &Order,
    spool: &Spool,
    window: (i64, i64),
    after: Option<RetainedPosition>,
    time: Duration,
) -> SentAgain {
    let Order { work, by, run, .. } = order;
    let (mut all, began) = (SentAgain { next: after, ..SentAgain::default() }, Instant::now());
    loop {
        let (page, spared) = match order.page(spool, window, all.next).await {
            Ok(found) => found,
            // Returns what was sent so far; without it the caller would send those messages twice.
            Err(error) => {
                tracing::warn!(%error, "messages that were sent cannot be found");
                all.next = None;
                all.trouble.get_or_insert(error);
                break;
            }
        };
        all.spared.extend(spared);
        let mut is_over = false;
        let again = page.messages.iter().map(|id| with_retry(order, spool, *id));
        for (id, done) in page.messages.iter().zip(join_all(again).await) {
            match done {
                Ok(is_done) => all.messages.extend(is_done.then_some(*id)),
                Err(SpoolError::NoRecipient { id }) => all.without_recipient.push(id),
                // An error of one message does not stop the call, because the others would then be sent twice.
                Err(error) => {
                    tracing::warn!(message.id = %id, %error, "message was not sent again");
                    is_over |= matches!(error, SpoolError::Tight | SpoolError::Closed | SpoolError::NotCopied);
                    all.trouble.get_or_insert(error);
                }
            }
        }
        // A failing or nearly full disk cannot store the next ones either, and neither can a node that stops.
        all.next = page.next.filter(|_| !is_over && !spool.is_failing());
        if all.next.is_none()
            || all.messages.len() + all.without_recipient.len() >= MESSAGES_MAX
            || all.spared.len() >= SPARED_MAX
            || began.elapsed() >= time
        {
            break;
        }
    }
    if *run == Run::Real && !all.messages.is_empty() {
        match work {
            Work::Purge => tracing::info!(count = all.messages.len(), %by, "messages purged by an administrator"),
            _ => tracing::info!(count = all.messages.len(), %by, "messages sent again by an administrator"),
        }
    }
    all
}

/// Parses a position that this node returned earlier, with the end of the search.
fn place(text: &str) -> Result<(RetainedPosition, i64), Status> {
    let read = || {
        let (at_ms, rest) = text.split_once('.')?;
        let (id, until_ms) = rest.split_once('.')?;
        Some(((at_ms.parse().ok()?, id.parse::<MessageId>().ok()?), until_ms.parse().ok()?))
    };
    read().ok_or_else(|| {
        reject(
            "PH-SENT-003",
            format!("\"{text}\" is not a position to continue from"),
            "it must be the one in the answer before",
        )
    })
}

/// Retries once if a compaction is in the way. The new attempt gets a newer id, which the compaction does not cover.
async fn with_retry(order: &Order, spool: &Spool, id: MessageId) -> Result<bool, SpoolError> {
    match order.on(spool, id).await {
        Err(SpoolError::Busy) => order.on(spool, id).await,
        done => done,
    }
}
