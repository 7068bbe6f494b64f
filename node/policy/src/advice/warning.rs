//! A warning of `status`, or about a change, with its remedies.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{CommandLine, WarningKind};

/// Stands between the text and the remedies in the sentence of a warning. Released clients split there.
const SEPARATOR: &str = "   ";

/// Something that an administrator should know. [`fmt::Display`] makes the sentence that released clients get.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Warning {
    /// What it is about.
    pub kind: WarningKind,
    /// Noun and name, such as `node` and `n2`; `None` if it is not about a single object.
    pub object: Option<(String, String)>,
    /// What is wrong. It may quote a next hop, a client or a directory.
    pub summary: String,
    /// Why; may be empty.
    pub cause: String,
    /// How many messages it concerns; 0 if none, or if that is unknown.
    pub messages: u64,
    /// The safest first.
    pub remedies: Vec<Remedy>,
    /// For how long it is known to have lasted. An alert need not wait for that time again.
    #[serde(skip)]
    pub lasted_secs: u64,
}

/// A step that helps.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Remedy {
    /// When, where or why to run the command; may be empty. Without a command, what to do.
    pub condition: String,
    /// The command, if there is one.
    pub command: Option<CommandLine>,
}

impl Warning {
    /// A warning without object, cause and remedies.
    pub fn new(kind: WarningKind, summary: impl AsRef<str>) -> Self {
        let summary = single_spaced(summary.as_ref());
        Self { kind, object: None, summary, cause: String::new(), messages: 0, remedies: Vec::new(), lasted_secs: 0 }
    }

    /// A warning about a change on which nothing decides.
    pub fn remark(summary: impl AsRef<str>) -> Self {
        Self::new(WarningKind::Remark, summary)
    }

    /// The warning that an administrator has accepted what the open-relay guard refuses.
    pub fn overridden_guard(refusal: impl fmt::Display) -> Self {
        Self::new(WarningKind::GuardOverridden, "open-relay guard overridden").because(refusal.to_string())
    }

    /// A remark with the words of a warning. No part of them counts as a command.
    #[must_use]
    pub fn of_sentence(sentence: &str) -> Self {
        Self::remark(sentence.replace(SEPARATOR, ": "))
    }

    /// Names the object.
    #[must_use]
    pub fn about(self, noun: &str, name: impl ToString) -> Self {
        Self { object: Some((noun.to_owned(), name.to_string())), ..self }
    }

    /// Gives the cause.
    #[must_use]
    pub fn because(self, cause: impl AsRef<str>) -> Self {
        Self { cause: single_spaced(cause.as_ref()), ..self }
    }

    /// Gives the number of messages.
    #[must_use]
    pub fn messages(self, messages: u64) -> Self {
        Self { messages, ..self }
    }

    /// Gives the time for which it has lasted.
    #[must_use]
    pub fn lasted(self, lasted_secs: u64) -> Self {
        Self { lasted_secs, ..self }
    }

    /// Adds a command. `condition` says when and where to run it, and may be empty.
    #[must_use]
    pub fn remedy(mut self, condition: impl Into<String>, command: CommandLine) -> Self {
        self.remedies.push(Remedy::run(condition, command));
        self
    }

    /// Adds a step that has no command.
    #[must_use]
    pub fn step(mut self, words: impl Into<String>) -> Self {
        self.remedies.push(Remedy::words(words));
        self
    }

    /// The name of its object, if that is a `noun`.
    #[must_use]
    pub fn name_of(&self, noun: &str) -> Option<&str> {
        self.object.as_ref().filter(|(own, _)| own == noun).map(|(_, name)| name.as_str())
    }

    /// `node/n2`; empty without an object.
    #[must_use]
    pub fn path(&self) -> String {
        self.object.as_ref().map(|(noun, name)| format!("{noun}/{name}")).unwrap_or_default()
    }

    /// What stays the same while the warning lasts, whatever its words and numbers: the key of its alerts.
    #[must_use]
    pub fn key(&self) -> String {
        let (word, topic) = (self.kind.word(), self.kind.topic());
        match &self.object {
            // Objects come and go while such a warning lasts.
            _ if matches!(self.kind, WarningKind::Waiting | WarningKind::SharedAddress) => format!("{word}:"),
            Some((_, name)) if self.kind.severity().is_mail_risk() => format!("{word}:{name}"),
            Some(_) if !topic.is_empty() => format!("{word}:{topic}:{}", self.path()),
            _ => format!("{word}:{topic}{}", self.path()),
        }
    }

    /// Summary and cause.
    #[must_use]
    pub fn text(&self) -> String {
        if self.cause.is_empty() { self.summary.clone() } else { format!("{}: {}", self.summary, self.cause) }
    }

    /// All remedies in one line.
    #[must_use]
    pub fn remedies_in_words(&self) -> String {
        self.remedies.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    /// The sentence for a text and its remedies in words.
    #[must_use]
    pub fn sentence(text: &str, remedies: &str) -> String {
        if remedies.is_empty() { text.to_owned() } else { format!("{text}{SEPARATOR}{remedies}") }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Self::sentence(&self.text(), &self.remedies_in_words()))
    }
}

impl Remedy {
    /// A command. `condition` may be empty.
    pub fn run(condition: impl Into<String>, command: CommandLine) -> Self {
        Self { condition: condition.into(), command: Some(command) }
    }

    /// A step that has no command.
    pub fn words(words: impl Into<String>) -> Self {
        Self { condition: words.into(), command: None }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.command {
            None => f.write_str(&self.condition),
            Some(command) if self.condition.is_empty() => command.fmt(f),
            Some(command) => write!(f, "{}: {command}", self.condition),
        }
    }
}

/// So that a quoted text neither has the [`SEPARATOR`] nor begins a line.
fn single_spaced(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;
    use crate::command;

    proptest! {
        #[test]
        fn a_released_client_finds_only_our_command(summary in "[a \t\n;:]{0,12}", cause in "[a \t\n;:]{0,12}") {
            let warning = Warning::remark(format!("x{summary}")).because(cause);
            prop_assert!(!warning.to_string().contains(SEPARATOR));
            let sentence = warning.remedy("", command!("posthousectl queue shape")).to_string();
            prop_assert_eq!(sentence.split_once(SEPARATOR).unwrap().1, "posthousectl queue shape");
        }
    }

    #[test]
    fn keys_of_0_3_0_stay() {
        let key = |kind, noun, name| Warning::new(kind, "in any words").about(noun, name).key();
        assert_eq!(key(WarningKind::Quota, "address", "10.20.31.7"), "quota:address/10.20.31.7");
        assert_eq!(key(WarningKind::Node, "node", "n2"), "node:node/n2");
        assert_eq!(key(WarningKind::Disk, "node", "n2"), "disk:n2");
        assert_eq!(key(WarningKind::WaitsForNextHop, "next_hop", "hub.example"), "waits_for_next_hop:hub.example");
        assert_eq!(Warning::new(WarningKind::NoQuorum, "").key(), "no_quorum:");
        assert_eq!(
            key(WarningKind::Waiting, "next_hop", "a.example"),
            key(WarningKind::Waiting, "next_hop", "b.example")
        );
    }

    #[test]
    fn a_kind_of_a_later_version_is_a_remark() {
        let later = serde_json::to_string(&Warning::new(WarningKind::NoAdmin, "x")).unwrap().replace("no_admin", "new");
        assert_eq!(serde_json::from_str::<Warning>(&later).unwrap(), Warning::remark("x"));
    }
}
