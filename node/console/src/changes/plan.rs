//! What an action gives to the steps of a change.

use maud::Markup;

use super::call::Call;
use crate::sitemap::Section;
use crate::ui::command::Command;
use crate::visit::{Handler, Role};

pub(crate) struct Action {
    pub(crate) path: &'static str,
    pub(crate) title: &'static str,
    pub(crate) section: Section,
    /// The lowest role that the service lets do some of it.
    pub(crate) role: Role,
    /// `None`: the link to it says all.
    pub(super) form: Option<Handler<Form>>,
    pub(super) plan: Handler<Plan>,
}

pub(super) struct Form {
    pub(super) title: String,
    pub(super) fields: Markup,
    /// The label of the button that leads to the review.
    pub(super) button: &'static str,
    pub(super) has_files: bool,
    /// `fields` is the whole page below the heading, with its `form` and buttons.
    pub(super) is_whole: bool,
    /// A sentence below the heading.
    pub(super) lead: String,
}

impl Form {
    pub(super) fn new(title: impl Into<String>, fields: Markup) -> Self {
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
    pub(super) checks: Markup,
    /// The first answer of the review, if it is more than that the cluster would accept the change.
    pub(super) verdict: Option<Markup>,
    pub(super) undo: Undo,
    pub(super) sequel: Sequel,
}

pub(super) enum Undo {
    /// By `history undo`.
    History,
    /// By the change at this address.
    Opposite(String),
    /// Why not.
    Impossible(&'static str),
}

/// What the result shows in addition.
pub(super) enum Sequel {
    Nothing,
    /// The settings card of this login, with its new password.
    Card(String),
    /// Whether this node may be switched off.
    Drained(String),
    /// The link of an invitation.
    Link,
}

impl Plan {
    pub(super) fn new(title: String, done: String, command: Command, call: Call, back: impl Into<String>) -> Self {
        Self {
            title,
            done,
            command,
            call,
            back: back.into(),
            checks: Markup::default(),
            verdict: None,
            undo: Undo::History,
            sequel: Sequel::Nothing,
        }
    }
}
