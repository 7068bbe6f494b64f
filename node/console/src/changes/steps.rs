//! The three steps of every change: form, review and result. Only the confirmation of a review changes anything.

use http::StatusCode;
use jiff::Timestamp;
use maud::{Html, html};
use posthouse_client::advice::{is, of_change};
use posthouse_client::messages::{messages, rule_holds, under_way};
use posthouse_client::words::Tone;
use posthouse_policy::state::Task;
use posthouse_proto::problem::code;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, WriteOptions};

use super::call::Outcome;
use super::plan::{Action, Form, Plan, Sequel, write_options};
use super::shown::{self, Shown};
use crate::failure::Failure;
use crate::pages::clients::card;
use crate::pages::nodes;
use crate::pages::sending::dkim;
use crate::params::{AT_FIRST, CARRIED, RETYPE, SecretField, url};
use crate::submissions;
use crate::ui::command::Command;
use crate::ui::forms::{Field, from_setup};
use crate::ui::parts::{answer, begin, changes, check, differences, gap, guard_check, is_blank, mark, problem, shape};
use crate::ui::remedies;
use crate::ui::stopped::stopped_devices;
use crate::ui::text::{capital, count, sentence, text};
use crate::visit::{Page, Visit};

/// How long a result waits until every node uses the change, so that the next page shows it on whichever node.
const NODES_TIMEOUT_MS: u64 = 1500;
const WITH_FILES: &str = "multipart/form-data";
/// Proxies refuse longer addresses.
const QUERY_BYTES_MAX: usize = 4000;

pub(super) async fn steps(visit: &Visit, action: &Action) -> Result<Page, Failure> {
    let shown = if visit.is_post { Shown::sent(&visit.params)? } else { None };
    let mut visit = Visit { change: Some(action.kind), ..visit.clone() };
    if let Some(shown) = &shown {
        visit.params.complete(&shown.fields);
    }
    // So an edit keeps what another person has changed since its form was opened.
    let untouched = visit.params.untouched();
    visit.params.remove(|name| {
        let control = name.strip_prefix(AT_FIRST).unwrap_or(name);
        [shown::FIELD, submissions::FIELD].contains(&name) || untouched.iter().any(|other| other == control)
    });

    // Not `apply`: a node of 0.5.0 obeys that word, and would make the change without the reviewed fields.
    let confirmed = shown.filter(|_| visit.params.text("step") == "confirm");
    let mut page = Box::pin(step(&visit, action, confirmed)).await?;
    if visit.is_post && page.address.is_none() {
        page.address = Some(address_for_history(&visit, action));
    }
    Ok(page)
}

/// What Back and Reload open instead of an answer to a POST. Browsers keep it, so it has no secret.
fn address_for_history(visit: &Visit, action: &Action) -> String {
    let secret = SecretField::ALL.into_iter().find(|field| visit.typed_secret(*field).is_some());
    let needs_form = secret.is_some() || !visit.params.files().is_empty() || visit.params.text("step") == "form";
    let step = if needs_form { "form" } else { "review" };
    // Empty fields stay, because they clear a setting.
    let kept = visit.params.iter().filter(|(name, _)| !["step", RETYPE].contains(name));
    let fields = kept.chain(secret.map(|field| (RETYPE, field.name()))).chain([("step", step)]);
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    if query.len() <= QUERY_BYTES_MAX {
        format!("{}?{query}", action.path)
    } else {
        action.section.entry().0.to_owned()
    }
}

/// `confirmed` is the review that the visit confirms. Without it, nothing is changed.
async fn step(visit: &Visit, action: &Action, confirmed: Option<Shown>) -> Result<Page, Failure> {
    let is_past_form = matches!(visit.params.text("step"), "review" | "confirm");
    // A POST of a lower role goes on, and the service refuses it.
    if action.form.is_some() && !is_past_form || !visit.is_post && !visit.has(action.role) {
        return form(visit, action, None).await;
    }
    let mut plan = match (action.plan)(visit).await {
        Ok(plan) if plan.connects && !visit.is_post => return form(visit, action, None).await,
        Ok(plan) if visit.params.text("from") == "setup" => Plan { back: "/setup".to_owned(), ..plan },
        Ok(plan) => plan,
        Err(failure) => return form(visit, action, Some(failure)).await,
    };

    let sent = write_options(visit)?;
    let options = WriteOptions { if_revision: sent.if_revision.or(plan.if_revision), ..sent };
    let command = plan.command.clone().switch("accept-risk", options.accept_risk).option("reason", &options.reason);
    let began = Timestamp::now();
    let mut status = StatusCode::OK;
    let confirmation = match &confirmed {
        Some(shown) => confirm(visit, &plan, shown, &options).await,
        None => Ok(None),
    };
    let tried = match confirmation {
        Ok(Some(outcome)) => return Ok(result(visit, plan, &command, &outcome).await),
        Ok(None) => plan.call.clone().make(visit, as_dry_run(&options)).await,
        Err(failure) => Err(failure),
    };
    if confirmed.is_some() {
        let more = "Nothing was changed. This is what it would do now.";
        plan.notice = answer(Tone::Warning, "The change differs from its review.", more);
        status = StatusCode::CONFLICT;
    }

    match tried {
        Ok(outcome) => Ok(Page { status, ..review(visit, action, &plan, &command, (&options, began, Ok(&outcome))) }),
        Err(failure) if visit.may(Task::OverrideGuard) && is_of_guard(&failure.problem.code) => {
            let page = review(visit, action, &plan, &command, (&options, began, Err(&failure)));
            Ok(Page { status: failure.status, ..page })
        }
        Err(failure) if failure.needs_new_sign_in() => {
            let sign_in = url("/sign-in", &[("next", &address_for_history(visit, action))]);
            let content = html! {
                h1 { (text(&plan.title)) }
                div.stack.narrow { (problem(&failure)) div.row { a.button.primary href=(sign_in) { "Sign in again" } } }
            };
            Ok(Page { status: failure.status, ..Page::new(plan.title, content) })
        }
        Err(failure) => form(visit, action, Some(failure)).await,
    }
}

fn as_dry_run(options: &WriteOptions) -> WriteOptions {
    WriteOptions { dry_run: true, names_devices: true, ..options.clone() }
}

/// Makes the change, unless it differs from what its review has `shown`.
async fn confirm(
    visit: &Visit,
    plan: &Plan,
    shown: &Shown,
    options: &WriteOptions,
) -> Result<Option<Outcome>, Failure> {
    let call = plan.call.clone().limited_to(&shown.messages());
    // A dry run that connects is not repeated, because a directory counts wrong passwords.
    let tried = match plan.connects || call.is_of_messages() {
        true => None,
        false => Some(call.clone().make(visit, as_dry_run(options)).await?),
    };
    if !shown.includes(plan, tried.as_ref()) {
        return Ok(None);
    }
    call.make(visit, options.clone()).await.map(Some)
}

fn is_of_guard(refused: &str) -> bool {
    code::OF_GUARD.contains(&refused) || refused == code::RISK_NEEDS_REASON
}

/// The form, with what was wrong with it. Without a form, that is the whole page.
async fn form(visit: &Visit, action: &Action, failure: Option<Failure>) -> Result<Page, Failure> {
    let Some(make) = action.form.filter(|_| visit.has(action.role)) else {
        let cause = || format!("you have the role {}, and this needs {}", visit.visitor.role, action.role.as_str());
        return Err(failure.unwrap_or_else(|| Failure::new(StatusCode::FORBIDDEN, "not permitted", cause())));
    };
    let Form { title, fields, button, has_files, is_whole, lead } = make(visit).await?;
    let content = html! {
        div { h1 { (text(&title)) } @if !lead.is_empty() { p.muted { (text(&lead)) } } }
        @if let Some(failure) = &failure { div.narrow {
            @if failure.is_about_revision() {
                (answer(Tone::Warning, "Another person has changed this meanwhile.", "Nothing was changed. The form has your input; review it again."))
            } @else { (problem(failure)) }
        } }
        @if is_whole { (fields) } @else {
            form.card.detail.narrow method="post" action=(action.path) enctype=[has_files.then_some(WITH_FILES)] {
                div { (fields) (from_setup(visit)) }
                div { div.row {
                    button.primary name="step" value="review" { (button) }
                    a.button href=(action.section.entry().0) { "Cancel" }
                    span.muted.small.end { "Nothing is changed before you have seen the review." }
                } }
            }
        }
    };
    Ok(Page { status: failure.map_or(StatusCode::OK, |failure| failure.status), ..Page::new(title, content) })
}

/// `tried` has the options, the beginning and the result of the dry run; an error is that of the open-relay guard.
fn review(
    visit: &Visit,
    action: &Action,
    plan: &Plan,
    command: &Command,
    tried: (&WriteOptions, Timestamp, Result<&Outcome, &Failure>),
) -> Page {
    let (options, began, tried) = tried;
    let is_at_risk = visit.may(Task::OverrideGuard) && (options.accept_risk || tried.is_err());
    let reason = Field {
        value: &options.reason,
        is_needed: is_at_risk,
        ..Field::new("reason", "Reason", "kept with the change, such as the number of a ticket")
    };
    let content = html! {
        h1 { "Review: " (text(&plan.title)) }
        form.card.detail.narrow method="post" action=(action.path) enctype=[visit.params.files().first().map(|_| WITH_FILES)] {
            div {
                @match tried {
                    Ok(outcome) => { (plan.notice) (effects(visit, plan, outcome, false)) },
                    Err(failure) => (problem(failure)),
                }
                (plan.details)
            }
            div {
                (Shown::new(&visit.params, plan, tried.ok(), began).field())
                (submissions::field())
                @for field in SecretField::ALL { @if let Some(secret) = visit.typed_secret(field) {
                    input type="hidden" name=(field.name()) value=(secret);
                } }
                @for file in visit.params.files() { input type="hidden" name=(CARRIED) value=(file.carried()); }
                @if is_at_risk {
                    label.choice { input type="checkbox" name="accept_risk" value="on" checked[options.accept_risk] required; span { "Override the open-relay guard. The history records it with my name." } }
                }
                // The reason is no part of the object, so it counts also if it is not touched.
                (reason.show(&Visit { change: None, ..visit.clone() }))
                @if let Some(first) = &plan.first_command { (first) }
                (command)
                div.row {
                    @if tried.is_ok() { button.primary name="step" value="confirm" { (text(&plan.title)) } }
                    @else { button.primary name="step" value="review" { "Review with the override" } }
                    @if action.form.is_some() { button name="step" value="form" formnovalidate { "Back to the form" } }
                    // A new object has no page yet.
                    a.button href=(if action.path.starts_with("/change/new-") && plan.back.contains('?') { action.section.entry().0 } else { &plan.back }) { "Cancel" }
                    span.muted.small.end { (plan.undo.promise(tried.ok())) }
                }
            }
        }
    };
    Page::new(format!("Review: {}", plan.title), content)
}

/// What a change would do, or what it `has_done`.
fn effects(visit: &Visit, plan: &Plan, outcome: &Outcome, has_done: bool) -> Html {
    let checks = match outcome {
        Outcome::Written(write, _) => write_checks(visit, plan, write, has_done),
        Outcome::Reset(_) => Html::default(),
        Outcome::Messages(reply) => message_checks(reply, has_done),
    };
    let own = if has_done { Html::default() } else { plan.checks.clone() };
    html! {
        @match outcome {
            _ if has_done => {},
            Outcome::Written(write, _) if write.changed => {
                @if let Some(verdict) = &plan.verdict { (verdict) }
                @else if write.stopped.as_ref().is_none_or(|stopped| stopped.count == 0) {
                    (answer(Tone::Good, "The cluster would accept this change.", "It was tried on a copy; nothing has changed yet."))
                }
                @if let Some(stopped) = &write.stopped { (stopped_devices(stopped)) }
            },
            Outcome::Written(..) => (answer(Tone::Warning, "This would change nothing.", "It is so already.")),
            Outcome::Reset(reply) => (answer(Tone::Good, &format!("This forgets {} of the last day.", count(reply.recipients.into(), "recipient")), "Nothing has changed yet.")),
            Outcome::Messages(reply) => (answer(
                if reply.changed == 0 { Tone::Warning } else { Tone::Good },
                &format!("This concerns {}{}.", if reply.more.is_empty() { "" } else { "more than " }, messages(reply.changed)),
                "Nothing has changed yet.",
            )),
        }
        @match outcome {
            Outcome::Written(write, _) => {
                (differences(&write.differences))
                @if write.has_more_differences { p { "More would change than these " (write.differences.len()) " objects." } }
            }
            Outcome::Reset(reply) => (gap(&reply.unreachable, "Its counts may come back.")),
            Outcome::Messages(reply) => (gap(&reply.unreachable, "Its messages are not included.")),
        }
        @if !(is_blank(&own) && is_blank(&checks)) { ul.checks { (own) (checks) } }
        @if let Outcome::Messages(reply) = outcome {
            @for (rule, words) in rule_holds(&reply.held_by_rules) {
                @let id = rule.id.to_string();
                (answer(Tone::Warning, &sentence(&words), "Only the end of the rule lets them go."))
                div.row { (changes(visit, "", &[begin(&format!("Cancel rule {id}"), "/change/cancel-rule", &[("id", &id)])])) }
            }
        }
    }
}

fn write_checks(visit: &Visit, plan: &Plan, write: &v1::WriteReply, has_done: bool) -> Html {
    let mut warnings = of_change(write);
    warnings.retain(|warning| plan.expected.is_none_or(|kind| !is(warning, kind)));
    let of_test = plan.test_warnings.iter().filter(|warning| !write.warnings.contains(warning));
    let when = if has_done { "From now on" } else { "From then on" };
    html! {
        @if let Some(guard) = write.guard.as_ref().filter(|guard| guard.addresses <= guard.addresses_max) { (guard_check(guard)) }
        @for gain in &write.gains {
            (check(Tone::Warning, &format!("{when}, {} may send to anyone without a login, by connector {}.", gain.range, gain.after)))
        }
        @for warning in of_test { (check(Tone::Warning, &capital(warning))) }
        (remedies::warnings(visit, &warnings))
    }
}

fn message_checks(reply: &v1::QueueChangeReply, has_done: bool) -> Html {
    let warning = |words: String| check(Tone::Warning, &words);
    html! {
        @if has_done && !reply.more.is_empty() { (warning("More messages are left. Repeat the change, or use the command.".to_owned())) }
        @if let Some(words) = under_way(reply) { (warning(sentence(&words))) }
        @if reply.left > 0 { (warning(format!("{} without a sender cannot be returned, and stay.", messages(reply.left)))) }
        @if reply.awaiting_quorum > 0 { (warning(format!("{} wait until most nodes are back.", messages(reply.awaiting_quorum)))) }
        @if !reply.arriving.is_empty() { (warning(format!("Messages of {} are being taken over, and are not included.", reply.arriving.join(" and ")))) }
        @for (node, error) in &reply.errors { (check(Tone::Bad, &format!("{node}: {error}"))) }
    }
}

/// The change is made, so nothing here may fail the page.
async fn result(visit: &Visit, plan: Plan, command: &Command, outcome: &Outcome) -> Page {
    let (tone, title, detail, secret) = match outcome {
        Outcome::Written(write, secret) if write.changed => {
            let (tone, detail) = on_nodes(visit, write.revision).await;
            (tone, plan.done.clone(), detail, secret.as_str())
        }
        Outcome::Written(..) => (Tone::Warning, "Nothing was changed".to_owned(), "It was so already.".to_owned(), ""),
        Outcome::Reset(reply) => {
            visit.console.shared.status.forget().await;
            (
                if reply.unreachable.is_empty() { Tone::Good } else { Tone::Warning },
                plan.done.clone(),
                String::new(),
                "",
            )
        }
        Outcome::Messages(reply) => {
            let shared = &visit.console.shared;
            tokio::join!(shared.queue.forget(), shared.held.forget(), shared.status.forget());
            let is_whole =
                reply.changed > 0 && reply.under_way == 0 && reply.unreachable.is_empty() && reply.more.is_empty();
            let detail = if reply.changed == 0 && reply.held_by_rules.is_empty() {
                "No message matched any more, or it was so already."
            } else {
                ""
            };
            (
                if is_whole { Tone::Good } else { Tone::Warning },
                format!("{} {}", messages(reply.changed), plan.done),
                detail.to_owned(),
                "",
            )
        }
    };
    let undo = plan.undo.address(outcome);
    let (sequel, source) = match &plan.sequel {
        Sequel::Nothing => (Html::default(), None),
        Sequel::Remainder(lists) => (lists.clone(), None),
        Sequel::Card(user) => {
            (card::with_password(visit, user, secret).await, Some(url("/devices/card", &[("user", user)])))
        }
        Sequel::DeviceCard(address) => {
            (card::of_address(visit, address).await, Some(url("/devices/card", &[("address", address)])))
        }
        Sequel::Drained(node) => (nodes::drained(visit, node).await, Some(url("/nodes", &[("node", node)]))),
        Sequel::Join(replaced) => (nodes::join_line(secret, replaced.as_deref()), None),
        Sequel::DnsRecord => (dkim::to_publish(visit, secret).await, None),
        Sequel::Link => {
            (shown_once("link", secret, "Send this link to the person. It works once, within 24 hours."), None)
        }
        Sequel::Token => {
            (shown_once("token", secret, "A script sends this token in the header Authorization: Bearer TOKEN."), None)
        }
    };
    let effects = effects(visit, &plan, outcome, true);
    let content = html! {
        div.verdict { (mark(Some(tone), shape(tone))) div { h1 { (text(&title)) } p.muted { (detail) } } }
        div.stack.narrow {
            @if !is_blank(&effects) { div.stack.unprinted { (effects) } }
            (sequel)
            @if let Some(first) = &plan.first_command { (first) }
            (command)
            div.row {
                a.button.primary href=(plan.back) { "Continue" }
                @if let Some(undo) = undo { a.button href=(undo) { "Undo" } }
            }
        }
    };
    Page { source, address: Some(plan.back), is_result: true, ..Page::new(title, content) }
}

/// `Revision 41, on 3/3 nodes.`
async fn on_nodes(visit: &Visit, revision: u64) -> (Tone, String) {
    let waited =
        visit.ask(rpc::AwaitRevision, &v1::AwaitRevisionRequest { revision, timeout_ms: NODES_TIMEOUT_MS }).await;
    let Ok(v1::AwaitRevisionReply { confirmed, missing, absent, .. }) = waited else {
        return (Tone::Good, format!("Revision {revision}."));
    };
    let others = [missing.as_slice(), &absent].concat();
    let words = format!(
        "Revision {revision}, on {}/{}.",
        confirmed.len(),
        count((confirmed.len() + others.len()) as u64, "node")
    );
    match others.is_empty() {
        true => (Tone::Good, words),
        false => (
            Tone::Warning,
            format!("{words} {} did not answer, and gets the change when it is back.", others.join(" and ")),
        ),
    }
}

fn shown_once(noun: &str, secret: &str, advice: &str) -> Html {
    html! {
        p { (advice) " It is not shown again." }
        p.command { samp id=(noun) { (secret) } button type="button" data-copy=(secret) aria-label={ "Copy the " (noun) } hidden { "Copy" } }
    }
}
