//! The `posthousectl` command that shows or does the same as a page.

use maud::{Markup, Render, html};
use posthouse_client::words::quoted;

use super::text::{capital, text};

/// The command with its arguments, then each option.
#[derive(Clone, Debug)]
pub(crate) struct Command(Vec<String>);

impl Command {
    pub(crate) fn new(words: &str) -> Self {
        Self(vec![format!("posthousectl {words}")])
    }

    /// Advice of the service. Only a whole command can be copied, because words may have text of a device.
    pub(crate) fn advice(fix: &str) -> Markup {
        let parts = fix.split(" --").enumerate().map(|(at, part)| format!("{}{part}", if at > 0 { "--" } else { "" }));
        html! { @if fix.starts_with("posthousectl ") { (Self(parts.collect())) } @else { p.small { (text(&capital(fix))) } } }
    }

    pub(crate) fn argument(mut self, value: &str) -> Self {
        self.0.push(quoted(value));
        self
    }

    pub(crate) fn switch(mut self, name: &str, is_on: bool) -> Self {
        self.0.extend(is_on.then(|| format!("--{name}")));
        self
    }

    /// An option, unless its value is empty.
    pub(crate) fn option(self, name: &str, value: &str) -> Self {
        if value.is_empty() { self } else { self.setting(name, value) }
    }

    /// An option whose value may be empty.
    pub(crate) fn setting(mut self, name: &str, value: &str) -> Self {
        // Otherwise the value would be read as the next option.
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        self.0.push(format!("--{name}{separator}{}", quoted(value)));
        self
    }
}

impl Render for Command {
    fn render(&self) -> Markup {
        html! {
            div.command {
                code { @for (index, part) in self.0.iter().enumerate() { @if index > 0 { " " } span { (part) } } }
                button type="button" data-copy=(self.0.join(" ")) aria-label="Copy the command" hidden { "Copy" }
            }
        }
    }
}
