//! Prints text for people: finds the terminal's width and colours, and replaces control characters in the text.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};
use posthouse_client::words::is_unsafe;
pub(crate) use posthouse_client::words::{Tone, printable};

/// Width and colours of the output. The default is for a pipe.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Look {
    /// Columns of the terminal.
    pub(super) width: Option<usize>,
    pub(super) has_colour: bool,
    /// `-o wide`.
    pub(super) is_wide: bool,
}

impl Look {
    /// The look of standard output. `NO_COLOR`, `CLICOLOR` and `TERM` are respected.
    pub(super) fn of_stdout(is_wide: bool) -> Self {
        let out = io::stdout();
        Self {
            width: terminal_size::terminal_size_of(&out).map(|(width, _)| usize::from(width.0)),
            has_colour: AutoStream::choice(&out) != ColorChoice::Never,
            is_wide,
        }
    }

    pub(super) fn paint(self, tone: Option<Tone>, text: &str) -> String {
        let colour = match tone {
            Some(_) if !self.has_colour || text.is_empty() => None,
            Some(Tone::Good) => Some(AnsiColor::Green),
            Some(Tone::Warning) => Some(AnsiColor::Yellow),
            Some(Tone::Bad) => Some(AnsiColor::Red),
            None => None,
        };
        let style = Style::new().fg_color(colour.map(Into::into));
        format!("{style}{text}{style:#}")
    }
}

/// JSON with those characters escaped (RFC 8259 §7), so that programs read the text unchanged.
pub(crate) fn escaped(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        // JSON has line ends between its values only.
        if c != '\n' && is_unsafe(c) {
            out.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            out.push(c);
        }
    }
    out
}

/// Prints text for people.
///
/// # Errors
/// When standard output cannot be written.
pub(crate) fn text(text: &str) -> io::Result<()> {
    raw(&printable(text))
}

/// Prints `text` unchanged. It is no error if the reader has closed the pipe (`| head`).
///
/// # Errors
/// When standard output cannot be written.
pub(crate) fn raw(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            READER_IS_GONE.store(true, Ordering::Relaxed);
            Ok(())
        }
        result => result,
    }
}

static READER_IS_GONE: AtomicBool = AtomicBool::new(false);

/// Whether the reader of standard output has closed the pipe. Commands that print until they are interrupted end then.
pub(crate) fn reader_is_gone() -> bool {
    READER_IS_GONE.load(Ordering::Relaxed)
}

/// Prints a line for people on standard error, beside the answer.
pub(crate) fn note(text: &str) {
    complain(&printable(&format!("{text}\n")));
}

/// Prints a rendered failure. When standard error is closed, nothing can be done.
pub(crate) fn complain(text: &str) {
    let is_json = text.starts_with('{');
    let width = terminal_size::terminal_size_of(io::stderr()).filter(|_| !is_json).map(|(width, _)| width.0.into());
    let _ = io::stderr().lock().write_all(super::wrap::fitted(text, width).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_from_outside_can_steer_the_terminal() {
        assert_eq!(printable("a\u{1b}[2J\u{202e}\tb\nc\u{9b}"), "a\u{fffd}[2J\u{fffd} b\nc\u{fffd}");
        assert_eq!(printable("Bürö 印刷 🖨"), "Bürö 印刷 🖨");
    }

    #[test]
    fn json_keeps_the_text_and_steers_no_terminal() {
        let text = "a\u{1b}[2J\u{202e}b\u{9b}31m\u{7f} Bürö 🖨";
        let json = escaped(&serde_json::json!({"note": text}).to_string());
        assert!(json.chars().all(|c| !is_unsafe(c)), "{json}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json).ok(), Some(serde_json::json!({"note": text})));
    }

    #[test]
    fn colours_are_off_in_a_pipe() {
        assert_eq!(Look::default().paint(Some(Tone::Bad), "refused"), "refused");
        let terminal = Look { has_colour: true, ..Look::default() };
        assert_eq!(terminal.paint(Some(Tone::Bad), "refused"), "\u{1b}[31mrefused\u{1b}[0m");
        assert_eq!(terminal.paint(None, "plain"), "plain");
    }
}
