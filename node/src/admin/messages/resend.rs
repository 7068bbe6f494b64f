//! Sends delivered messages again that the nodes still store.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::AddressFilter;
use posthouse_storage::spool::{MessageId, RESENDS_MAX, RetainedPosition, Spool, SpoolError, TrackingFilter};
use tonic::{Request, Status};

use super::tracking::messages;
use crate::admin::context::Context;
use crate::admin::peers::{ask_some, unknown_node};
use crate::admin::problem::{internal, reject};
use crate::admin::write::Actor;

/// Most messages that one call sends again on each node. The caller continues from the position in the reply.
const MESSAGES_MAX: usize = 256;
/// How long one call starts further messages. They may be large, and a node that asks another one gives up after five
/// seconds, without learning what was sent or where to continue.
const BEGINS_FOR: Duration = Duration::from_secs(1);

/// The result of one call on one node.
#[derive(Default)]
pub(in crate::admin) struct SentAgain {
    pub(in crate::admin) messages: Vec<MessageId>,
    /// Position to continue after, if there may be more.
    pub(in crate::admin) next: Option<RetainedPosition>,
    /// The first error of a message, or why no more messages can be found.
    trouble: Option<SpoolError>,
}

/// Sends the next matching messages of every node again.
pub(in crate::admin) async fn resend(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::MessageResendRequest,
) -> Result<v1::QueueChangeReply, Status> {
    let is_filtered = request.letters.clone().unwrap_or_default() != v1::LetterFilter::default();
    if !is_filtered && request.node.is_empty() && !request.all {
        return Err(reject(
            "PH-SENT-001",
            "no filter was given",
            "without one, every delivered message that is still stored would be sent again",
        ));
    }
    if !request.node.is_empty() {
        unknown_node(context, &request.node)?;
    }
    let filter = messages(request.letters.as_ref())?;
    if !request.this_node_only && context.view().state.settings.keep_sent_hours == 0 {
        return Err(reject("PH-SENT-002", "delivered messages are not stored", "keep_sent_hours is 0"));
    }
    let options = request.options.clone().unwrap_or_default();
    let is_meant = |name: &str| request.node.is_empty() || name == request.node;
    let goes_on = |name: &str| is_meant(name) && (request.after.is_empty() || request.after.contains_key(name));
    let mut reply = v1::QueueChangeReply { dry_run: options.dry_run, ..Default::default() };
    if goes_on(&context.node_name) {
        let begun = request.after.get(&context.node_name).map(|text| place(text)).transpose()?;
        // Resent messages are stored again, with a time after `until_ms`, so the search does not find them.
        let until_ms = begun.map_or_else(|| request.until_ms.min(now_ms()), |(_, until_ms)| until_ms);
        let failed = |error| internal("messages cannot be sent again", error);
        let (window, after) = ((request.since_ms, until_ms), begun.map(|(place, _)| place));
        let who = if actor.is_member && !options.reason.is_empty() { "" } else { actor.who.as_str() };
        let by = format!("{who} {}", options.reason).trim().to_owned();
        let SentAgain { messages: sent, next, trouble } = if options.dry_run {
            let page = context.spool.tracking().retained(filter, window, after, MESSAGES_MAX).await.map_err(failed)?;
            SentAgain { messages: page.messages, next: page.next, trouble: None }
        } else {
            send_next(&context.spool, &filter, window, after, &by, BEGINS_FOR).await
        };
        if let Some(error) = trouble {
            reply.unreachable.push(context.node_name.clone());
            let why = format!("not every message was sent again (its log says more): {error}");
            reply.errors.insert(context.node_name.clone(), why);
        }
        reply.changed = sent.len() as u64;
        reply.ids = sent.iter().map(ToString::to_string).collect();
        let next = next.map(|(at_ms, id)| (context.node_name.clone(), format!("{at_ms}.{id}.{until_ms}")));
        reply.more.extend(next);
    }
    if !request.this_node_only {
        let mut said = options;
        said.reason = format!("{} {}", actor.who, said.reason).trim().to_owned();
        let asked = v1::MessageResendRequest { this_node_only: true, options: Some(said), ..request.clone() };
        let (came, unreachable, errors) = ask_some(context, goes_on, |mut client| {
            let asked = asked.clone();
            async move { client.message_resend(Request::new(asked)).await }
        })
        .await;
        for other in came {
            reply.changed += other.changed;
            reply.ids.extend(other.ids);
            reply.more.extend(other.more);
            reply.unreachable.extend(other.unreachable);
            reply.errors.extend(other.errors);
        }
        reply.unreachable.extend(unreachable);
        reply.errors.extend(errors);
    }
    Ok(reply)
}

/// Sends matching messages after `after` again, starting new ones for at most `time`.
pub(in crate::admin) async fn send_next(
    spool: &Spool,
    filter: &TrackingFilter,
    window: (i64, i64),
    after: Option<RetainedPosition>,
    by: &str,
    time: Duration,
) -> SentAgain {
    let (mut all, began) = (SentAgain { next: after, ..SentAgain::default() }, Instant::now());
    loop {
        let page = match spool.tracking().retained(filter.clone(), window, all.next, RESENDS_MAX).await {
            Ok(page) => page,
            // Returns what was sent so far; without it the caller would send those messages twice.
            Err(error) => {
                tracing::warn!(%error, "messages that were sent cannot be found");
                all.next = None;
                all.trouble.get_or_insert(error);
                break;
            }
        };
        let (now, mut is_over) = (now_ms(), false);
        let again = page.messages.iter().map(|id| send_again(spool, *id, now, filter.recipient.as_ref(), by));
        for (id, done) in page.messages.iter().zip(join_all(again).await) {
            match done {
                Ok(new) => all.messages.extend(new.map(|_| *id)),
                // An error of one message does not stop the call, because the others would then be sent twice.
                Err(error) => {
                    tracing::warn!(message.id = %id, %error, "message was not sent again");
                    is_over |= matches!(error, SpoolError::Tight | SpoolError::Closed);
                    all.trouble.get_or_insert(error);
                }
            }
        }
        // A failing or nearly full disk cannot store the next ones either, and neither can a node that stops.
        all.next = page.next.filter(|_| !is_over && !spool.is_failing());
        if all.next.is_none() || all.messages.len() >= MESSAGES_MAX || began.elapsed() >= time {
            break;
        }
    }
    if !all.messages.is_empty() {
        tracing::info!(count = all.messages.len(), %by, "messages sent again by an administrator");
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
async fn send_again(
    spool: &Spool,
    id: MessageId,
    at_ms: i64,
    recipient: Option<&AddressFilter>,
    by: &str,
) -> Result<Option<MessageId>, SpoolError> {
    match spool.tracking().resend(id, at_ms, recipient, by).await {
        Err(SpoolError::Busy) => spool.tracking().resend(id, at_ms, recipient, by).await,
        done => done,
    }
}
