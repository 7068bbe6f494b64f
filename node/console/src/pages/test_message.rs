//! The test message of the setup: its form, and its way through the cluster.

use std::time::Duration;

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_policy::state::Task;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, TraceEvent, TracedMessage};
use posthouse_proto::words::{MessageEvent, MessageStatus};

use super::message::short_timeline;
use crate::failure::Failure;
use crate::params::url;
use crate::ui::parts::{answer, problem};
use crate::visit::Visit;

/// How long Send waits for the first attempt, so that the next page has its result also without script.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn send(visit: &Visit) -> Result<(), Failure> {
    let request = v1::SendTestMessageRequest { recipient: visit.params.owned("recipient") };
    let id = visit.ask(rpc::SendTestMessage, &request).await?.id;
    let request =
        v1::MessageTraceRequest { letters: Some(v1::LetterFilter { id, ..Default::default() }), ..Default::default() };
    let is_untried =
        |found: v1::MessageTraceReply| found.messages.iter().all(|message| message.status() == MessageStatus::Queued);
    let attempt = async {
        while visit.ask(rpc::MessageTrace, &request.clone()).await.is_ok_and(is_untried) {
            tokio::time::sleep(PAUSE).await;
        }
    };
    _ = tokio::time::timeout(ATTEMPT_TIMEOUT, attempt).await;
    Ok(())
}

pub(super) fn waits(message: &TracedMessage) -> bool {
    message.status().is_waiting()
}

/// `failure` says why a further message was not sent.
pub(super) fn card(visit: &Visit, last: Option<&TracedMessage>, failure: Option<&Failure>) -> Html {
    let own = Some(&visit.visitor.user).filter(|user| user.contains('@'));
    let usual = last.and_then(|last| last.recipients.first()).or(own).map_or("", String::as_str);
    html! {
        section.card #test {
            header { h2 { "Your test message" } @if let Some(last) = last { a href=(url("/messages", &[("id", &last.id)])) { "Details" } } }
            div.pad {
                @match (failure, last) {
                    (Some(failure), _) => div.small { (problem(failure)) },
                    (None, Some(last)) => div.stack #way data-live { div.small { (verdict(last)) } (short_timeline(last)) },
                    (None, None) => p.muted.small { "It has a fixed text, and goes through the queue and the route like any other message." },
                }
                @if visit.may(Task::Test) {
                    form.fields.send method="post" action="/setup/test-message" {
                        label { "Send a test to" input type="email" name="recipient" value=(visit.params.or("recipient", usual)) required; }
                        button { "Send" }
                    }
                } @else {
                    p.muted.small { "Sending needs the role " (Task::Test.role().as_str()) "." }
                }
            }
        }
    }
}

fn verdict(message: &TracedMessage) -> Html {
    match message.events.iter().find(|event| event.event() == MessageEvent::Delivered) {
        Some(TraceEvent { next_hop, time, .. }) => {
            let [from, to] =
                [&message.received_at, time].map(|time| time.parse::<jiff::Timestamp>().unwrap_or_default());
            let (host, secs) =
                (next_hop.split(' ').next().unwrap_or_default(), to.duration_since(from).as_secs_f32().max(0.1));
            let more = format!("Look in the inbox of {}, and in its junk folder.", message.recipients.join(", "));
            answer(Tone::Good, &format!("{host} accepted it in {secs:.1} seconds."), &more)
        }
        None if waits(message) => answer(Tone::Warning, "It is not delivered yet.", "It waits in the queue."),
        None if message.status() == MessageStatus::Unknown => answer(Tone::Warning, "No record has its end.", ""),
        None => answer(Tone::Bad, "It was not delivered.", ""),
    }
}
