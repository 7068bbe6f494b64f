//! The first day: each step with its evidence, and the form that takes it further. The forms belong to other changes.

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_policy::state::Task;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, SetupStep};
use posthouse_proto::words::{MessageStatus, StepState};

use super::clients::server::{Server, console_host};
use super::receiving::directories;
use super::sending::{domains, routes};
use super::{alerts, backup, first_step, test_message};
use crate::basics::{self, Basics};
use crate::failure::Failure;
use crate::params::url;
use crate::progress::Progress;
use crate::ui::command::Command;
use crate::ui::next_hop::{PROVIDERS, provider, stages};
use crate::ui::parts::{gap, icon, mark, problem};
use crate::ui::text::{moment, text};
use crate::ui::uploads;
use crate::visit::{Answer, Page, Visit};

/// The name of each step, its title, what it asks for, and the words that decline it.
const STEPS: [[&str; 4]; 9] = [
    [basics::STEP, "Administrator, time zone and postmaster", "name the administrator and the postmaster", ""],
    ["domains", "Your domains", "name your domain", NOT_NEEDED],
    ["route", "Where mail goes", "choose and test where mail goes", ""],
    ["certificate", "Certificate", "import your certificate", "The cluster’s own certificate is enough"],
    ["devices", "Your devices", "let your devices in", "Our devices send only to our own domains"],
    ["directory", "Active Directory", "decide on Active Directory", NOT_NEEDED],
    ["alerts", "Alerts", "have a chat told when mail is stuck", "We monitor in another way"],
    ["backup", "Backup", "save a backup", "We back up in another way"],
    ["test_message", "A test message", "send a test message", NOT_NEEDED],
];
const NOT_NEEDED: &str = "We do not need this";
const FROM: (&str, &str) = ("from", "setup");

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    show(visit, None).await
}

pub(crate) async fn send(visit: &Visit) -> Result<Answer, Failure> {
    let Err(failure) = test_message::send(visit).await else {
        return Ok(Answer::Redirect("/setup#test".to_owned(), None));
    };
    refused(visit, "test_message", &failure).await
}

pub(crate) async fn save_basics(visit: &Visit) -> Result<Answer, Failure> {
    match first_step::save(visit).await {
        Ok(cookie) => Ok(Answer::Redirect("/setup".to_owned(), cookie)),
        Err(failure) => refused(visit, basics::STEP, &failure).await,
    }
}

async fn refused(visit: &Visit, step: &str, failure: &Failure) -> Result<Answer, Failure> {
    let page = show(visit, Some((step, failure))).await?;
    Ok(Answer::Page(Page { status: failure.status, address: Some("/setup".to_owned()), ..page }))
}

async fn show(visit: &Visit, failed: Option<(&str, &Failure)>) -> Result<Page, Failure> {
    let failure_of = |name| failed.filter(|(step, _)| *step == name).map(|(_, failure)| failure);
    let (setup, status, basics) = tokio::try_join!(visit.setup(), visit.status(), visit.basics())?;
    let certificates = visit.ask(rpc::ListCertificates, &v1::ListRequest::default()).await?.certificates;
    let (route, Progress { done, needed, .. }) = (visit.route(&setup.route).await.ok(), Progress::of(&setup));
    let next = setup.steps.iter().find(|step| step.state() == StepState::Open).map(|step| step.name.as_str());
    // The links between the kinds of exports come back to their step.
    let unfolded = if visit.params.text("product").is_empty() { next } else { Some("devices") };
    let unfolded = if failure_of(basics::STEP).is_some() { Some(basics::STEP) } else { unfolded };
    let is_delivered = setup.test_message.as_ref().is_some_and(|message| message.status() == MessageStatus::Delivered);
    let content = html! {
        div.row {
            div {
                h1 { @match next {
                    None => "The setup is finished",
                    Some(next) => {
                        @if is_delivered && next != "route" { "Mail goes out. " }
                        @if done == 0 { "First, " } @else { "Next, " } (words(next)[2])
                    }
                } }
                p.muted { "Each step is read from the cluster, so work done with posthousectl or Ansible counts too." }
            }
            div.end.progress {
                p.small { strong { (done) " of " (needed) } " " span.muted { "steps are done" } }
                svg.meter aria-hidden="true" { rect width="100%" height="100%" {} rect.good width={ (100 * done / needed.max(1)) "%" } height="100%" {} }
            }
        }
        (gap(&setup.unreachable, "Its tests and backups may be missing."))
        @if let Some(failure) = failure_of(basics::STEP) { (problem(failure)) }
        div.beside {
            ol.card.steps { @for (index, step) in setup.steps.iter().enumerate() { li {
                details id={ "step-" (step.name) } open[unfolded == Some(&step.name)] {
                    (summary(index + 1, step, next == Some(&step.name)))
                    div.pad { (controls(visit, step, &basics, route.as_ref())) @if visit.may(Task::Administer) { (decline(step)) } }
                }
            } } }
            aside.stack aria-label="Test" { (test_message::card(visit, setup.test_message.as_ref(), failure_of("test_message"))) (needs(visit, &status, &certificates)) }
        }
        (Command::new("status").switch("setup", true))
    };
    let source = setup.test_message.filter(test_message::waits).map(|_| "/setup".to_owned());
    Ok(Page { source, ..Page::new("Setup", content) })
}

fn words(name: &str) -> [&str; 4] {
    STEPS.into_iter().find(|[own, ..]| *own == name).unwrap_or([name, name, name, ""])
}

pub(crate) fn title(name: &str) -> &str {
    words(name)[1]
}

fn summary(number: usize, step: &SetupStep, is_next: bool) -> Html {
    html! { summary {
        @match step.state() {
            StepState::Done => span.mark.good { (icon("ok")) span.unseen { "Done: " } },
            StepState::Declined => (mark(None, "dash")),
            _ => span.mark.now[is_next] { (number) },
        }
        span {
            strong { (title(&step.name)) }
            span.muted.small { (text(&step.evidence)) @if !step.time.is_empty() { " · " (moment(&step.time)) } }
        }
        @if is_next { span.badge.todo { "Next" } }
        @else if step.state() == StepState::Declined { span.badge { "Not needed" } }
        @else if step.state() == StepState::Open && step.name == "directory" { span.badge { "Optional" } }
        (icon("next"))
    } }
}

fn controls(visit: &Visit, step: &SetupStep, basics: &Basics, route: Option<&v1::Route>) -> Html {
    let form = |action: &str, fields: Html, button: &str, [list, label]: [&str; 2]| {
        html! { form.stack method="post" action=(action) enctype=[(step.name == "certificate").then_some("multipart/form-data")] {
            (fields) (to_review())
            div.row { button { (button) } a.small href=(list) { (label) } }
        } }
    };
    match step.name.as_str() {
        "test_message" => html! { p.small { a href="#test" { "Send one, and see its way" } } },
        "route" => next_hop(visit, step, route),
        _ if !visit.may(Task::Administer) => needs_admin(),
        basics::STEP => first_step::form(visit, basics),
        "domains" => form("/change/add-domain", domains::fields(visit), "Add…", ["/domains", "All domains"]),
        "certificate" => form(
            "/change/import-certificate",
            uploads::certificate_fields(),
            "Import…",
            ["/certificates", "All certificates"],
        ),
        "devices" => devices(visit),
        "directory" => form(
            "/change/new-directory",
            directories::fields(visit, None),
            "Test and review…",
            ["/directories", "All directories"],
        ),
        "alerts" => {
            form("/change/new-alert", alerts::fields(visit, None), "Test and review…", ["/alerts", "All receivers"])
        }
        "backup" => backup::form(visit),
        _ => Html::default(),
    }
}

fn needs_admin() -> Html {
    html! { p.muted.small { "This step needs the role " (Task::Administer.role().as_str()) "." } }
}

fn to_review() -> Html {
    html! { input type="hidden" name="step" value="review"; input type="hidden" name=(FROM.0) value=(FROM.1); }
}

fn decline(step: &SetupStep) -> Html {
    let (verb, label) = match (step.state(), words(&step.name)[3]) {
        (StepState::Declined, _) => ("resume", "We need this after all"),
        (StepState::Done, _) | (_, "") => return Html::default(),
        (_, label) => ("", label),
    };
    html! { p.small { a href=(url("/change/setup-step", &[("name", &step.name), ("verb", verb)])) { (label) } } }
}

fn next_hop(visit: &Visit, step: &SetupStep, route: Option<&v1::Route>) -> Html {
    let is_done = step.state() == StepState::Done;
    html! {
        @if visit.may(Task::Administer) {
            div.options { @for [name, title, includes] in PROVIDERS {
                a.option href=(url("/change/new-route", &[("provider", name), FROM])) aria-current=[(route.map(provider) == Some(name)).then_some("true")] {
                    strong { (title) } span.muted { (includes) }
                }
            } }
        } @else { (needs_admin()) }
        @if let Some(route) = route { div.inset {
            @if is_done { ol.path { @for stage in stages(route) {
                li.good { (mark(Some(Tone::Good), "ok")) strong { (stage.title) } p { (text(&stage.passed)) } }
            } } }
            div.row { span.muted.small { "The test sends no message." } div.end { (routes::test_button(visit, route)) } }
        } }
    }
}

fn devices(visit: &Visit) -> Html {
    let product = visit.params.or("product", "exchange");
    html! {
        form.inset method="post" action="/change/import" enctype="multipart/form-data" {
            div.row {
                div { h2 { "Coming from another server?" } p.muted.small { "Upload its export. You see what would change first." } }
                div.end { div.segments { @for (name, label) in uploads::PRODUCTS {
                    a href={ "/setup?product=" (name) "#step-devices" } aria-current=[(name == product).then_some("true")] { (label) }
                } } }
            }
            (uploads::export_fields(product))
            (to_review())
        }
        form.inset method="post" action="/change/allow" {
            div.row { h2 { "Or start with one device" } a.end.small href=(url("/change/new-login", &[FROM])) { "Give it a login instead" } }
            div.fields.send {
                label { "Its IP address" input name="address" placeholder="such as 10.20.31.7" required; }
                label { "What it is" input name="note" placeholder="such as Scanner, reception" required; }
                button { "Allow…" }
            }
            (to_review())
        }
    }
}

fn needs(visit: &Visit, status: &v1::ClusterStatusReply, certificates: &[v1::Certificate]) -> Html {
    let server = Server::of(status, 25).named(status, certificates, "default", &console_host(visit));
    let with_login = Server::of(status, 587).port;
    html! { @if server.port > 0 { section.card {
        header { h2 { "What devices need" } }
        div.pad {
            dl.needs.small {
                dt { "Server" } dd { (server) }
                dt { "Port" } dd { (server.port) @if with_login > 0 { ", or " (with_login) " with a login" } }
            }
            (server.warning())
            p.muted.small { "Each device that you allow gets a card to print, with its encryption and limits." }
        }
    } } }
}
