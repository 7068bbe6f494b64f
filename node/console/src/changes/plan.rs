//! What an action gives to the steps of a change.

use http::StatusCode;
use maud::Html;
use posthouse_client::words::Tone;
use posthouse_policy::advice::WarningKind;
use posthouse_policy::state::Task;
use posthouse_proto::rpc::{self, Rpc};
use posthouse_proto::v1;
use posthouse_proto::v1::WriteOptions;

use super::call::{Call, Outcome};
use crate::failure::Failure;
use crate::params::url;
use crate::sitemap::Section;
use crate::ui::command::Command;
use crate::ui::parts::check;
use crate::ui::tested;
use crate::ui::text::capital;
use crate::visit::{ChangeKind, Handler, Role, Visit};

pub(crate) struct Action {
    pub(crate) path: &'static str,
    pub(crate) title: &'static str,
    pub(crate) section: Section,
    /// The lowest role that the service lets do some of it.
    pub(crate) role: Role,
    pub(super) kind: ChangeKind,
    /// `None`: the link to it says all.
    pub(super) form: Option<Handler<Form>>,
    pub(super) plan: Handler<Plan>,
}

pub(super) struct Form {
    pub(super) title: String,
    pub(super) fields: Html,
    /// The label of the button that leads to the review.
    pub(super) button: &'static str,
    pub(super) has_files: bool,
    /// `fields` is the whole page below the heading, with its `form` and buttons.
    pub(super) is_whole: bool,
    /// A sentence below the heading.
    pub(super) lead: String,
}

impl Form {
    pub(super) fn new(title: impl Into<String>, fields: Html) -> Self {
        Self { title: title.into(), fields, button: "Review", has_files: false, is_whole: false, lead: String::new() }
    }
}

pub(super) struct Plan {
    /// `Allow 10.20.44.18`: the title of the review, and its button.
    pub(super) title: String,
    /// `10.20.44.18 is allowed`.
    pub(super) done: String,
    pub(super) command: Command,
    pub(super) call: Call,
    /// The page of the object.
    pub(super) back: String,
    /// Lines for the review's list of checks.
    pub(super) checks: Html,
    /// The warnings of a test of the change, which repeat the warnings of its dry run.
    pub(super) test_warnings: Vec<String>,
    /// The first answer of the review, if it is more than that the cluster would accept the change.
    pub(super) verdict: Option<Html>,
    /// Stands above the verdict.
    pub(super) notice: Html,
    /// The change is only for this revision of an object that the history does not keep.
    pub(super) if_revision: Option<u64>,
    /// What else the review depends on, beside the commands and the dry run.
    pub(super) basis: String,
    /// Further parts of the review, inside its form.
    pub(super) details: Html,
    /// The command that comes before `command`.
    pub(super) first_command: Option<Command>,
    pub(super) undo: Undo,
    pub(super) sequel: Sequel,
    /// Its dry run asks another server, which a GET must not cause.
    pub(super) connects: bool,
    /// A warning that is not shown: it follows from the change's own first step, or `details` stands for it.
    pub(super) expected: Option<WarningKind>,
}

pub(super) enum Undo {
    /// By `history undo`.
    History,
    /// By the change at this address.
    Opposite(String),
    /// By the release of the messages that it has held.
    Release,
    /// Why not.
    Impossible(&'static str),
}

/// The most messages whose ids fit into the address of an undo.
const RELEASED_MAX: u64 = 200;

impl Undo {
    /// What the review says about it.
    pub(super) fn promise(&self, tried: Option<&Outcome>) -> &'static str {
        match (self, tried) {
            (Self::Impossible(why), _) => why,
            (Self::Release, Some(Outcome::Messages(reply))) if reply.changed > RELEASED_MAX => {
                "To take it back, release the messages in the queue."
            }
            _ => "You can undo this.",
        }
    }

    /// The address of the change that takes `outcome` back.
    pub(super) fn address(&self, outcome: &Outcome) -> Option<String> {
        match (self, outcome) {
            (_, Outcome::Written(v1::WriteReply { changed: false, .. }, _)) => None,
            (Self::History, Outcome::Written(write, _)) => {
                Some(url("/change/undo", &[("revision", &write.revision.to_string())]))
            }
            (Self::Opposite(address), _) => Some(address.clone()),
            (Self::Release, Outcome::Messages(reply)) if (1..=RELEASED_MAX).contains(&reply.changed) => {
                Some(url("/change/queue", &[("verb", "release"), ("id", &reply.ids.join(","))]))
            }
            _ => None,
        }
    }
}

/// What the result shows in addition.
pub(super) enum Sequel {
    Nothing,
    /// What an import has left to do.
    Remainder(Html),
    /// The settings card of this login, with its new password.
    Card(String),
    /// The settings card of the device at this address.
    DeviceCard(String),
    /// Whether this node may be switched off.
    Drained(String),
    /// The record of a new DKIM key.
    DnsRecord,
    Token,
    /// The line for a new machine, with the node that it replaces.
    Join(Option<String>),
    /// The link of an invitation.
    Link,
}

impl Plan {
    /// Tests the unsaved object from every node, and puts the result into the review.
    pub(super) async fn tested(
        self,
        visit: &Visit,
        request: v1::TestChangeRequest,
        passed: &str,
    ) -> Result<Self, Failure> {
        if !visit.is_post || visit.params.text("step") != "review" {
            return Ok(Self { connects: true, ..self });
        }
        let reply = visit.send(rpc::TestChange, &request).await?;
        Ok(self.with_test(reply, passed))
    }

    pub(super) fn with_test(self, mut reply: v1::TestReply, passed: &str) -> Self {
        let test_warnings = std::mem::take(&mut reply.warnings);
        let checks = maud::html! { (tested::checks(&reply)) (self.checks) };
        Self { verdict: Some(tested::verdict(&reply, passed)), checks, test_warnings, ..self }
    }

    pub(super) fn new(title: String, done: String, command: Command, call: Call, back: impl Into<String>) -> Self {
        Self {
            title,
            done,
            command,
            call,
            back: back.into(),
            checks: Html::default(),
            test_warnings: Vec::new(),
            verdict: None,
            notice: Html::default(),
            if_revision: None,
            basis: String::new(),
            details: Html::default(),
            first_command: None,
            undo: Undo::History,
            sequel: Sequel::Nothing,
            connects: false,
            expected: None,
        }
    }
}

/// The options that the review has sent.
pub(super) fn write_options(visit: &Visit) -> Result<WriteOptions, Failure> {
    Ok(WriteOptions {
        reason: visit.params.or("reason", visit.params.text("ticket")).to_owned(),
        if_revision: visit.params.parsed("if_revision")?,
        dry_run: false,
        cascade: visit.params.text("cascade") == "true",
        keep_access: visit.params.text("keep_access") == "true",
        names_devices: false,
        // A link cannot tick the box.
        accept_risk: visit.is_post && !visit.params.text("accept_risk").is_empty(),
    })
}

/// The uploaded files with their names. They are read before the service is asked, so the role is checked here.
pub(super) fn uploads(visit: &Visit) -> Result<Vec<(&str, &[u8])>, Failure> {
    if !visit.may(Task::Administer) {
        let cause = format!("you have the role {}, and an upload needs admin", visit.visitor.role);
        return Err(Failure::new(StatusCode::FORBIDDEN, "not permitted", cause));
    }
    Ok(visit.params.files().iter().map(|file| (file.name.as_str(), &*file.bytes)).collect())
}

/// Removes the object in the field `name`. `noun` is also the command's, and `effect` is what the review warns of.
pub(super) fn removal(
    visit: &Visit,
    noun: &str,
    back: &str,
    effect: &str,
    delete: Rpc<v1::NameRequest, v1::WriteReply>,
) -> Result<Plan, Failure> {
    let name = visit.params.needed("name")?;
    let (title, done) = (format!("Remove {noun} {name}"), format!("{} {name} is removed", capital(noun)));
    let command = Command::new(&format!("{noun} remove")).argument(&name);
    Ok(Plan {
        checks: check(Tone::Warning, effect),
        ..Plan::new(title, done, command, Call::by_name(delete, name), back)
    })
}
