//! Reads what `posthousectl` prints as a person does: both streams, and the commands that it proposes.

use std::process::Command;

use crate::Ctl;

impl Ctl {
    /// Runs a command line by the shell. Returns the exit code, and standard output with standard error.
    pub fn line(&self, line: &str) -> (i32, String) {
        let ctl = self.command(&[]);
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec \"$@\" {line}"), "sh"]).arg(ctl.get_program()).args(ctl.get_args());
        let output = shell.stdin(std::process::Stdio::null()).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// The text of [`Self::line`], after a check of the exit code and of parts that it must have.
    #[track_caller]
    pub fn says(&self, line: &str, code: i32, parts: &[&str]) -> String {
        let (exit, text) = self.line(line);
        assert_eq!(exit, code, "{line}:\n{text}");
        parts.iter().for_each(|part| assert!(text.contains(part), "{line}: no {part:?} in:\n{text}"));
        text
    }

    /// Runs each command of `advice` that has `part`, as it is printed.
    #[track_caller]
    pub fn follow(&self, advice: &str, part: &str) {
        let commands = advice.lines().filter_map(|line| Some(line.split_once("posthousectl ")?.1));
        let commands: Vec<&str> = commands.filter(|command| command.contains(part)).collect();
        assert!(!commands.is_empty(), "no command with {part:?} in:\n{advice}");
        for command in commands {
            self.says(command, 0, &[]);
        }
    }

    /// Repeats a command until its text has `part`, and returns that text.
    #[track_caller]
    pub fn until_it_says(&self, line: &str, part: &str) -> String {
        let mut is_shown = false;
        crate::until(std::time::Duration::from_secs(60), &format!("{line} says {part:?}"), || {
            let text = self.line(line).1;
            if text.contains(part) {
                return Some(text);
            }
            // For the output of a failed test.
            if !is_shown {
                println!("{line} does not yet say {part:?}:\n{text}");
                is_shown = true;
            }
            None
        })
    }
}
