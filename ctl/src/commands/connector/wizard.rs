//! `connector create --wizard`: asks for the main settings that are not on the command line, and shows the command that
//! does the same without questions.

use std::io::{self, BufRead, Read, Write};

use clap::ValueEnum;
use posthouse_client::shortcuts::Template;
use posthouse_client::{parse, range_list};
use posthouse_policy::advice::command;

use super::flags::ConnectorFlags;
use crate::error::{Exit, Failure, code};

/// Tries per question, so that a script with wrong answers ends.
const TRIES_MAX: usize = 5;
/// Longest answer, in bytes: some hundred ranges.
const ANSWER_BYTES_MAX: u64 = 16 * 1024;
/// The answer that keeps the cluster's default.
const DEFAULT: &str = "default";

/// Asks on standard error, and reads the answers from standard input.
pub(in crate::commands) struct Wizard<R, W> {
    answers: R,
    questions: W,
}

impl Wizard<io::StdinLock<'static>, io::StderrLock<'static>> {
    /// A wizard on this terminal.
    pub(in crate::commands) fn here() -> Self {
        Self { answers: io::stdin().lock(), questions: io::stderr().lock() }
    }
}

impl<R: BufRead, W: Write> Wizard<R, W> {
    /// Completes `settings`, and returns the flags for the answers.
    ///
    /// # Errors
    /// When there is no valid answer.
    pub(in crate::commands) fn complete(&mut self, settings: &mut ConnectorFlags) -> Result<Vec<String>, Failure> {
        let mut flags = Vec::new();
        if !settings.says_who_may() {
            let template = self.template()?;
            settings.template = Some(template);
            flags.extend(["--template".to_owned(), parse::word(&template)]);
        }
        if settings.remote_ip_ranges.is_none() {
            let asked =
                "Client addresses, such as 10.20.31.0/24, 10.20.31.7 or 10.20.31.10-10.20.31.19, separated by commas";
            let ranges = self.ask(asked, None, |answer| {
                let found = parse::words(&[answer.to_owned()]);
                match range_list::items(&found) {
                    Err((_, cause)) => Err(cause),
                    Ok(_) if found.is_empty() => Err("at least one address is needed".to_owned()),
                    Ok(_) => Ok(found),
                }
            })?;
            flags.extend(["--from".to_owned(), ranges.join(",")]);
            settings.remote_ip_ranges = Some(ranges);
        }
        if !settings.settings.has("bindings") {
            let usual = if matches!(settings.template, Some(Template::Authenticated)) { "587" } else { "25" };
            let ports = self.ask("Port", Some(usual), |answer| {
                let found = parse::words(&[answer.to_owned()]);
                found.iter().try_for_each(|port| parse::binding(port).map(drop))?;
                Ok(found)
            })?;
            flags.extend(["--bind".to_owned(), ports.join(",")]);
            settings.settings.add("bindings", &ports.join(","))?;
        }
        if !settings.settings.has("max_message_size") {
            let chosen = self.ask("Largest message, such as 50MB", Some(DEFAULT), |answer| match answer {
                DEFAULT => Ok(None),
                _ => parse::size(answer).map(|_| Some(answer.to_owned())),
            })?;
            if let Some(text) = chosen {
                settings.settings.add("max_message_size", &text)?;
                flags.extend(["--max-size".to_owned(), text]);
            }
        }
        Ok(flags)
    }

    fn template(&mut self) -> Result<Template, Failure> {
        let mut question = "What is the connector for?\n".to_owned();
        for (number, template) in (1..).zip(Template::value_variants()) {
            let help = template.to_possible_value().and_then(|value| value.get_help().map(ToString::to_string));
            question.push_str(&format!("  {number}  {:<16} {}\n", parse::word(template), help.unwrap_or_default()));
        }
        question.push_str("Number");
        self.ask(&question, None, |answer| {
            let known = Template::value_variants();
            let by_number = answer.parse::<usize>().ok().and_then(|number| known.get(number.checked_sub(1)?));
            let found = by_number.copied().ok_or(()).or_else(|()| Template::from_str(answer, true));
            found.map_err(|_| format!("\"{answer}\" is not a number from 1 to {}", known.len()))
        })
    }

    /// Shows the command that does the same.
    ///
    /// # Errors
    /// When standard error cannot be written.
    pub(in crate::commands) fn show(&mut self, command: &str) -> Result<(), Failure> {
        Ok(writeln!(self.questions, "\nThe same without questions:\n  {command}")?)
    }

    /// Asks whether to create the connector.
    ///
    /// # Errors
    /// When the answer is no.
    pub(in crate::commands) fn decide(&mut self, warnings: &[String]) -> Result<(), Failure> {
        let mut question: String = warnings.iter().map(|warning| format!("warning  {warning}\n")).collect();
        question.push_str("Create it? yes or no");
        let agreed = self.ask(&question, Some("yes"), |answer| match answer.to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(true),
            "n" | "no" => Ok(false),
            _ => Err("yes or no".to_owned()),
        })?;
        if agreed {
            return Ok(());
        }
        Err(Failure::new(Exit::Usage, code::CONFIRM, "not created", "the answer was no", "nothing was changed"))
    }

    /// Asks until the answer is valid. An empty one means `usual`.
    fn ask<T>(
        &mut self,
        question: &str,
        usual: Option<&str>,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, Failure> {
        let unanswered = |cause: String| {
            let fix = "answer at a terminal, or give the settings as options: posthousectl connector create --help";
            Failure::new(Exit::Usage, code::CONFIRM, "the wizard got no answer", cause, fix)
        };
        let usual_words = usual.map(|usual| format!(" [{usual}]")).unwrap_or_default();
        let mut question = format!("{question}{usual_words}: ");
        for _ in 0..TRIES_MAX {
            let asked = self.questions.write_all(question.as_bytes()).and_then(|()| self.questions.flush());
            asked.map_err(|error| unanswered(error.to_string()))?;
            let mut answer = String::new();
            let read_bytes = Read::take(&mut self.answers, ANSWER_BYTES_MAX).read_line(&mut answer);
            if read_bytes.map_err(|error| unanswered(error.to_string()))? == 0 {
                return Err(unanswered("the input has ended".to_owned()));
            }
            let answer = Some(answer.trim()).filter(|answer| !answer.is_empty()).or(usual);
            match read(answer.unwrap_or_default()) {
                Ok(found) => return Ok(found),
                Err(wrong) => question = format!("{wrong}{usual_words}: "),
            }
        }
        Err(unanswered(format!("{TRIES_MAX} answers were not valid")))
    }
}

/// The command line with `flags` instead of `--wizard`, for pasting into a shell.
pub(in crate::commands) fn command(typed: impl Iterator<Item = String>, flags: &[String]) -> String {
    let kept = typed.filter(|word| word != "--wizard").chain(flags.iter().cloned());
    command!("posthousectl").typed(kept).to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn wizard(answers: &str) -> Wizard<&[u8], Vec<u8>> {
        Wizard { answers: answers.as_bytes(), questions: Vec::new() }
    }

    #[test]
    fn an_answer_that_cannot_be_read_is_asked_for_again() {
        let mut wizard = wizard("9\n1\nprinters\n10.0.0.0/33\n\n10.0.0.0/24, 10.0.1.7\n99999\n\n10XB\n10MB\n");
        let mut settings = ConnectorFlags::default();
        let flags = wizard.complete(&mut settings).unwrap();
        let expected = "--template anonymous-relay --from 10.0.0.0/24,10.0.1.7 --bind 25 --max-size 10MB";
        assert_eq!(flags.join(" "), expected);
        let asked = String::from_utf8(wizard.questions).unwrap();
        let complaints =
            ["\"9\" is not a number", "\"printers\" is not an address", "at least one address", "write a port"];
        for wrong in complaints {
            assert!(asked.contains(wrong), "{wrong}: {asked}");
        }
    }

    #[test]
    fn it_ends_without_answers() {
        for answers in ["", "1\n", &"nonsense\n".repeat(TRIES_MAX + 1)] {
            let failure = wizard(answers).complete(&mut ConnectorFlags::default()).unwrap_err();
            assert_eq!(failure.code(), code::CONFIRM, "{answers}");
        }
        assert!(wizard("no\n").decide(&[]).is_err() && wizard("\n").decide(&[]).is_ok());
    }

    #[test]
    fn the_command_can_be_pasted() {
        let typed = ["connector", "create", "it's", "--wizard", "--comment", "3rd floor"].map(str::to_owned);
        let text = command(typed.into_iter(), &["--bind".to_owned(), "25".to_owned()]);
        assert_eq!(text, r#"posthousectl connector create "it's" --comment '3rd floor' --bind 25"#);
    }
}
