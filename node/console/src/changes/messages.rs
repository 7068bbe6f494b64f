//! Changes of messages: those in the queue, kept and quarantined messages, and queue rules.

use maud::{Html, html};
use posthouse_client::parse::words;
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::call::{Call, Outcome, Verb};
use super::plan::{Form, Plan, Undo};
use crate::failure::Failure;
use crate::pages::message;
use crate::pages::queue::Selection;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{Field, hidden};
use crate::ui::parts::check;
use crate::visit::Visit;

const SENT: Undo = Undo::Impossible("A message that was sent cannot be called back.");
const GONE: Undo = Undo::Impossible("This cannot be undone.");

pub(super) async fn retry_one(visit: &Visit) -> Result<Plan, Failure> {
    queue_plan(visit, "retry", visit.params.needed("id")?)
}

pub(super) async fn change(visit: &Visit) -> Result<Plan, Failure> {
    queue_plan(visit, visit.params.text("verb"), visit.params.owned("id"))
}

/// A change of the messages in `id`, or of the messages that the filters select. The service refuses it without both.
fn queue_plan(visit: &Visit, word: &str, id: String) -> Result<Plan, Failure> {
    let selection = Selection::of(visit);
    let (verb, label, done, undo, warning) = match word {
        "retry" => (Verb::Retry, "Retry", "will be tried now", SENT, ""),
        "hold" => (Verb::Hold, "Hold", "held", Undo::Release, "Messages that arrive later are not held."),
        "release" => (Verb::Release, "Release", "released", SENT, ""),
        "bounce" => {
            (Verb::Bounce, "Return", "returned", GONE, "Senders get a non-delivery report, which quotes your reason.")
        }
        "delete" => {
            (Verb::Delete, "Delete", "deleted", GONE, "Deleted messages are not kept, and their senders are not told.")
        }
        _ => return Err(Failure::invalid("the change is not known", format!("it is \"{word}\""))),
    };
    let ids = words(&[id]);
    let all = visit.params.text("all") == "true";
    let command = selection.command(word).option("id", &ids.join(",")).switch("all", all);
    let (what, back) = match ids.as_slice() {
        [] if all => (format!("all {}", selection.words()), "/queue".to_owned()),
        [] => (format!("the {}", selection.words()), "/queue".to_owned()),
        [id] => (format!("message {id}"), url("/messages", &[("id", id)])),
        _ => (format!("these {} messages", ids.len()), "/queue".to_owned()),
    };
    let call = Call::Queue(verb, Box::new(v1::QueueRequest { ids, all, ..selection.request }));
    let checks = if warning.is_empty() { Html::default() } else { check(Tone::Warning, warning) };
    let plan = Plan::new(format!("{label} {what}"), done.to_owned(), command, call, back);
    Ok(Plan { checks, undo, ..plan })
}

pub(super) async fn resend_form(visit: &Visit) -> Result<Form, Failure> {
    let hint = "such as the corrected address; empty: the recipients for which it failed";
    let failed = match visit.params.text("id") {
        "" => Vec::new(),
        id => message::failed_recipients(visit, id).await?,
    };
    let each = failed.iter().map(|recipient| (recipient.as_str(), recipient.as_str()));
    let choices = Vec::from_iter([("", "Choose…")].into_iter().chain(each).chain([("*", "All of them")]));
    let fields = html! {
        @for name in ["id", "sender", "client-ip"] { (hidden(visit, name, "")) }
        @if failed.len() > 1 {
            (Field { choices: &choices, ..Field::new("recipient", "In place of", "it stays kept for the other recipients") }.needed().show(visit))
        } @else { (hidden(visit, "recipient", "")) }
        (Field::new("deliver-to", "Send to", hint).show(visit))
    };
    Ok(Form::new("Send again", fields))
}

/// Sends one kept message again, or all that a search without a subject finds.
pub(super) async fn resend(visit: &Visit) -> Result<Plan, Failure> {
    let id = visit.params.owned("id");
    // A search finds more for a domain without its `@`, but a change takes only that domain.
    let [sender, recipient] = ["sender", "recipient"].map(|name| match visit.params.text(name) {
        text if text.is_empty() || text.contains(['@', '*', '<']) => text.to_owned(),
        domain if domain.contains('.') => format!("@{domain}"),
        part => format!("*{part}*"),
    });
    let client_ip = visit.params.owned("client-ip");
    let command = Command::new("message resend").option("status", "kept").option("id", &id);
    let command = command.option("sender", &sender).option("recipient", &recipient).option("client-ip", &client_ip);
    let is_all = [&id, &sender, &recipient, &client_ip].iter().all(|filter| filter.is_empty());
    let (title, back) = match id.as_str() {
        "" => ("Send the failed messages again".to_owned(), url("/messages", &[("status", "kept")])),
        id => (format!("Send message {id} again"), url("/messages", &[("id", id)])),
    };
    let replaced = if recipient.is_empty() { "its recipients".to_owned() } else { recipient.clone() };
    let letters =
        Some(v1::LetterFilter { id, sender, recipient, client_ip, status: "kept".to_owned(), ..Default::default() });
    // Outlook copies `Anna Berg <anna@partner.example>; `.
    let typed = visit.params.text("deliver-to").split([';', ',', '<', '>', ' ']);
    let mut deliver_to: Vec<String> = typed.filter(|word| word.contains('@')).map(str::to_owned).collect();
    if deliver_to.is_empty() {
        // The service says what is wrong with it.
        deliver_to = words(&[visit.params.owned("deliver-to")]);
    }
    let checks = match deliver_to.as_slice() {
        [] => check(Tone::Good, "A message goes only to the recipients for which it failed."),
        to => check(Tone::Warning, &format!("Each message goes to {} instead of {replaced}.", to.join(", "))),
    };
    let command = command.switch("all", is_all).option("deliver-to", &deliver_to.join(","));
    let request = v1::MessageResendRequest { letters, deliver_to, until_ms: i64::MAX, ..Default::default() };
    let call = Call::Resend(Box::new(request));
    Ok(Plan { checks, undo: SENT, ..Plan::new(title, "sent again".to_owned(), command, call, back) })
}

pub(super) async fn cancel_rule(visit: &Visit) -> Result<Plan, Failure> {
    let id = visit.params.needed("id")?;
    let (title, done) = (format!("Cancel queue rule {id}"), format!("Queue rule {id} is cancelled"));
    let checks = check(Tone::Warning, "Messages that the rule holds are delivered then.");
    let command = Command::new("queue rules cancel").argument(&id);
    Ok(Plan {
        checks,
        undo: SENT,
        ..Plan::new(title, done, command, Call::by_name(rpc::CancelQueueRule, id), "/queue")
    })
}

pub(super) async fn quarantine(visit: &Visit) -> Result<Plan, Failure> {
    let id = visit.params.needed("id")?;
    let (verb, label, done, undo) = match visit.params.text("verb") {
        "release" => ("release", "Release", "released", SENT),
        "delete" => ("delete", "Delete", "deleted", GONE),
        word => return Err(Failure::invalid("the change is not known", format!("it is \"{word}\""))),
    };
    let (title, command) =
        (format!("{label} message {id}"), Command::new(&format!("queue quarantine {verb}")).argument(&id));
    let call = Call::single(
        rpc::QueueQuarantine,
        v1::QuarantineRequest { verb: verb.to_owned(), ids: vec![id], ..Default::default() },
        |v1::QuarantineReply { messages, unreachable, errors, .. }| {
            let changed = messages.len() as u64;
            Outcome::Messages(v1::QueueChangeReply { changed, unreachable, errors, ..Default::default() })
        },
    );
    Ok(Plan { undo, ..Plan::new(title, done.to_owned(), command, call, "/queue") })
}

pub(super) async fn reset_quota(visit: &Visit) -> Result<Plan, Failure> {
    let credential = visit.params.owned("credential");
    let client_ip = if credential.is_empty() { visit.params.needed("client-ip")? } else { String::new() };
    let command = Command::new("quota reset").option("client-ip", &client_ip).option("credential", &credential);
    let (title, done) =
        (format!("Reset the quota of {client_ip}{credential}"), format!("{client_ip}{credential} counts from 0 again"));
    let back = url("/queue", &[("client-ip", &client_ip), ("credential", &credential)]);
    let checks = check(Tone::Warning, "Held messages stay held until you release them.");
    let call = Call::ResetQuota(v1::ResetQuotaRequest { client_ip, credential, this_node_only: false });
    Ok(Plan { checks, undo: GONE, ..Plan::new(title, done, command, call, back) })
}
