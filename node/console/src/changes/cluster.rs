//! Changes of the cluster itself: nodes, fronts and settings, and the undo of a change.

use http::StatusCode;
use maud::html;
use posthouse_client::history::change;
use posthouse_client::words::Tone;
use posthouse_policy::setting::{Kind, Record, Setting};
use posthouse_policy::state::Settings;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_proto::words::{MachineRole, NodeState};

use super::call::{Call, Outcome};
use super::plan::{Form, Plan, Sequel, Undo};
use crate::failure::Failure;
use crate::pages::history::record;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{control_name, grouped, sent, setting_field, shown_revision};
use crate::ui::parts::check;
use crate::ui::text::moment;
use crate::visit::Visit;

/// Whether the field `verb` is the `first` of two opposite words.
pub(super) fn is_first(visit: &Visit, first: &str, second: &str) -> Result<bool, Failure> {
    match visit.params.text("verb") {
        verb if verb == first || verb == second => Ok(verb == first),
        verb => Err(Failure::invalid("the change is not known", format!("\"{verb}\" is not {first} or {second}"))),
    }
}

/// Drains or resumes a node or a front; `call` gets its name and state.
fn machine(visit: &Visit, noun: &str, call: impl FnOnce(String, String) -> Call) -> Result<Plan, Failure> {
    let (name, drains) = (visit.params.needed("name")?, is_first(visit, "drain", "resume")?);
    let (verb, label, state, opposite) = if drains {
        ("drain", "Drain", NodeState::Draining, "resume")
    } else {
        ("resume", "Resume", NodeState::Active, "drain")
    };
    let undo = Undo::Opposite(url(&visit.path, &[("name", &name), ("verb", opposite)]));
    let (title, done, command) = (
        format!("{label} {name}"),
        format!("{name} is {}", state.as_str()),
        Command::new(&format!("{noun} {verb}")).argument(&name),
    );
    Ok(Plan { undo, ..Plan::new(title, done, command, call(name, state.into()), "/nodes") })
}

pub(super) async fn node(visit: &Visit) -> Result<Plan, Failure> {
    let drains = is_first(visit, "drain", "resume")?;
    let plan = machine(visit, "node", |node, state| {
        Call::write(
            rpc::SetNodeState,
            v1::SetNodeStateRequest { node, state, move_queue: drains, ..Default::default() },
        )
    })?;
    if !drains {
        return Ok(plan);
    }
    let checks =
        check(Tone::Good, "It gets no new connections, open sessions finish, and its messages move to another node.");
    let sequel = Sequel::Drained(visit.params.owned("name"));
    Ok(Plan { checks, sequel, command: plan.command.clone().switch("move-queue", true), ..plan })
}

pub(super) async fn front(visit: &Visit) -> Result<Plan, Failure> {
    machine(visit, "front", |front, state| {
        Call::write(rpc::SetFrontState, v1::SetFrontStateRequest { front, state, options: None })
    })
}

/// Makes the join token for a further machine, or for one in place of the node `replaces`.
pub(super) async fn add_machine(visit: &Visit) -> Result<Plan, Failure> {
    if !visit.has_tls() {
        let cause = "this console has no TLS, so use posthousectl cluster join-token create";
        return Err(Failure::new(StatusCode::FORBIDDEN, "a join token is shown only over HTTPS", cause));
    }
    let replaced = Some(visit.params.owned("replaces")).filter(|name| !name.is_empty());
    if let Some(name) = &replaced {
        let status = visit.status().await?;
        let member = status.members.iter().find(|member| member.name == *name);
        if member.ok_or_else(|| Failure::not_found("node", name))?.reachable {
            let cause = "only a node that is down can be replaced";
            return Err(Failure::new(StatusCode::CONFLICT, format!("node {name} answers"), cause));
        }
    }

    let checks = html! {
        (check(Tone::Good, "You get a command and a token for the new machine. The nodes stay as they are until then."))
        (check(Tone::Warning, "A machine with the token gets all keys and rights of the cluster. Making the token causes an alert."))
        @if let Some(name) = &replaced {
            (check(Tone::Warning, &format!("That removes {name} for good, and ends the context that setup gave it, such as admin@{name}. Messages without a copy on another node stay on its disk. If {name} can run again, start it instead.")))
        }
    };
    let title = replaced.as_ref().map_or_else(|| "Add a machine".to_owned(), |name| format!("Replace {name}"));
    let done = "Run this line on the new machine".to_owned();
    let request =
        v1::CreateJoinTokenRequest { role: MachineRole::Voter.into(), ttl_secs: 3600, uses: 1, options: None };
    let plan = Plan::new(
        title,
        done,
        Command::new("cluster join-token create"),
        Call::single(rpc::CreateJoinToken, request, |reply| {
            let write = v1::WriteReply { revision: reply.revision, changed: true, ..Default::default() };
            Outcome::Written(write, reply.token)
        }),
        "/nodes",
    );
    let undo = Undo::Impossible("The token works once, within an hour.");
    Ok(Plan { checks, undo, sequel: Sequel::Join(replaced), ..plan })
}

pub(super) async fn undo(visit: &Visit) -> Result<Plan, Failure> {
    let revision: u64 = visit.params.parsed("revision")?.unwrap_or_default();
    let made = record(visit, revision).await?;
    let checks = check(
        Tone::Good,
        &format!(
            "Only this is taken back: {} ({}, {}). Later changes stay.",
            change(&made),
            made.who,
            moment(&made.time)
        ),
    );
    let command = Command::new("history undo").argument(&revision.to_string());
    let (title, done) = (format!("Undo change {revision}"), format!("Change {revision} is undone"));
    Ok(Plan {
        checks,
        ..Plan::new(
            title,
            done,
            command,
            Call::write(rpc::Undo, v1::UndoRequest { revision, options: None }),
            "/history",
        )
    })
}

fn present<'a>(all: &'a v1::ListSettingsReply, setting: &Setting) -> &'a str {
    all.settings.iter().find(|found| found.key == setting.name).map_or("", |found| &found.value)
}

pub(super) async fn settings_form(visit: &Visit) -> Result<Form, Failure> {
    let all = visit.ask(rpc::ListSettings, &v1::ListRequest::default()).await?;
    let fields = html! {
        (shown_revision(all.revision))
        (grouped(Settings::settings().filter(|setting| setting.kind != Kind::Pem), |setting| setting_field(visit, setting, present(&all, setting))))
    };
    Ok(Form::new("Edit the settings", fields))
}

pub(super) async fn settings(visit: &Visit) -> Result<Plan, Failure> {
    let all = visit.ask(rpc::ListSettings, &v1::ListRequest::default()).await?;
    let (mut command, mut values) = (Command::new("settings set"), Vec::new());
    for setting in Settings::settings() {
        let before = present(&all, setting);
        if let Some(value) = sent(visit, &control_name(setting), setting, before).filter(|value| value != before) {
            command = command.argument(&format!("{}={value}", setting.name));
            values.push(v1::SettingValue { key: setting.name.to_owned(), value: Some(value) });
        }
    }
    if values.is_empty() {
        return Err(Failure::invalid("no setting was changed", ""));
    }
    let call = Call::write(rpc::SetSettings, v1::SetSettingsRequest { values, ..Default::default() });
    Ok(Plan::new("Change the settings".to_owned(), "The settings are changed".to_owned(), command, call, "/settings"))
}
