//! The `posthousectl` command that shows or does the same as a page.

use maud::{Html, Output, ToHtml, html};
use posthouse_client::advice::command_of;
use posthouse_policy::advice::{CommandLine, command};
use posthouse_proto::v1;

use super::text::{capital, text};

/// A command with a button that copies it.
#[derive(Clone, Debug)]
pub(crate) struct Command(CommandLine);

impl Command {
    /// `words` name a subcommand.
    pub(crate) fn new(words: &str) -> Self {
        Self(command!("posthousectl").values(words.split(' ')))
    }

    /// Advice of the service.
    pub(crate) fn remedy(remedy: &v1::Remedy) -> Html {
        html! {
            @if !remedy.condition.is_empty() { p.small { (text(&capital(&remedy.condition))) } }
            @if let Some(command) = command_of(remedy) { (Self(command)) }
        }
    }

    pub(crate) fn argument(self, value: &str) -> Self {
        Self(self.0.value(value))
    }

    pub(crate) fn switch(self, name: &str, is_on: bool) -> Self {
        Self(self.0.typed(is_on.then(|| format!("--{name}"))))
    }

    /// An option, unless its value is empty.
    pub(crate) fn option(self, name: &str, value: &str) -> Self {
        if value.is_empty() { self } else { self.setting(name, value) }
    }

    /// An option whose value may be empty.
    pub(crate) fn setting(self, name: &str, value: &str) -> Self {
        self.switch(name, true).argument(value)
    }
}

impl ToHtml for Command {
    fn append_html_to(&self, output: &mut Output) {
        // A line breaks between these parts, so an option stays beside its value.
        let mut parts: Vec<String> = Vec::new();
        for word in self.0.printed() {
            match parts.last_mut().filter(|last| last.starts_with("--") && !last.contains([' ', '='])) {
                Some(option) if !word.starts_with("--") => *option = format!("{option} {word}"),
                _ => parts.push(word),
            }
        }
        output.push(html! {
            div.command {
                code { @for (index, part) in parts.iter().enumerate() { @if index > 0 { " " } span { (part) } } }
                button type="button" data-copy=(self.0) aria-label="Copy the command" hidden { "Copy" }
            }
            @if let Some(gap) = self.0.gap() { p.muted.small { (gap) "." } }
        });
    }
}
