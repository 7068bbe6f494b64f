//! Breaks long lines between words. A command is never broken, so that it can be copied.

use unicode_width::UnicodeWidthStr;

/// How the commands in a text begin.
const COMMANDS: [&str; 2] = ["posthousectl ", "sudo "];
/// Labels of lines that can quote a next hop or a client. What reads as a command there does not get a line of its own.
const QUOTING: [&str; 4] = ["!", "Why", "error", "warning"];

/// The words of a text in lines of at most `width` columns.
pub(crate) fn words(text: &str, width: usize) -> Vec<String> {
    joined(text.split_whitespace(), width)
}

/// An empty word stands for a second space.
fn joined<'a>(words: impl Iterator<Item = &'a str>, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if columns(line) + 1 + columns(word) <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ if word.is_empty() => {}
            _ => lines.push(word.to_owned()),
        }
    }
    lines.iter().map(|line| line.trim_end().to_owned()).collect()
}

/// `text` for a terminal of this width; unchanged for a pipe. What follows a break is indented like what follows the
/// label of its line, such as `Why    `.
pub(super) fn fitted(text: &str, width: Option<usize>) -> String {
    let Some(width) = width else { return text.to_owned() };
    let fit = |line: &str| if columns(line) <= width { line.to_owned() } else { broken(line, width) };
    text.split('\n').map(fit).collect::<Vec<_>>().join("\n")
}

fn broken(line: &str, width: usize) -> String {
    let (label, rest) = line.split_at(label_length(line));
    let indent = " ".repeat(columns(label).clamp(2, width.max(4) / 2));
    let (prose, command) = rest.split_at(command_start(rest).unwrap_or(rest.len()));
    let mut lines = joined(prose.split(' '), width.saturating_sub(indent.len()));
    let is_quoting = QUOTING.contains(&anstream::adapter::strip_str(label).to_string().trim());
    match lines.last_mut() {
        _ if command.is_empty() => {}
        Some(last) if is_quoting => *last = format!("{last} {command}"),
        Some(_) => lines.push(format!("  {command}")),
        None => lines.push(command.to_owned()),
    }
    format!("{label}{}", lines.join(&format!("\n{indent}")))
}

/// Leading spaces, the mark of a warning, or a word with two spaces or more behind it.
fn label_length(line: &str) -> usize {
    let first = line.find(' ').unwrap_or(line.len());
    let (word, rest) = line.split_at(first);
    let spaces = rest.len() - rest.trim_start_matches(' ').len();
    if spaces > 1 || columns(word) <= 1 { first + spaces } else { 0 }
}

/// Where the command begins with which a text ends.
fn command_start(text: &str) -> Option<usize> {
    let starts = COMMANDS.iter().flat_map(|start| text.match_indices(start)).map(|(at, _)| at);
    starts.filter(|at| *at == 0 || [": ", "  "].iter().any(|before| text[..*at].ends_with(before))).min()
}

/// The width without the codes of colours.
fn columns(text: &str) -> usize {
    anstream::adapter::strip_str(text).map(UnicodeWidthStr::width).sum()
}

#[cfg(test)]
mod tests {
    use super::fitted;

    #[test]
    fn lines_break_between_words_and_a_command_stays_whole() {
        let why = "Why    the connector with the narrowest range decides\n";
        assert_eq!(fitted(why, Some(32)), "Why    the connector with the\n       narrowest range decides\n");
        assert_eq!(fitted(why, None), why);
        assert_eq!(
            fitted("Fix  name a mailbox for postmaster: posthousectl settings set postmaster=ADDRESS", Some(30)),
            "Fix  name a mailbox for\n     postmaster:\n       posthousectl settings set postmaster=ADDRESS"
        );
        let command = "Fix    posthousectl connector set 'a  b' --tls off";
        assert_eq!(fitted(command, Some(20)), command);
        assert_eq!(fitted("印刷 印刷 印刷", Some(11)), "印刷 印刷\n  印刷");
        assert_eq!(fitted("a b", Some(0)), "a b");
    }

    #[test]
    fn a_quoted_reply_gets_no_line_of_a_command() {
        for label in ["! ", "\u{1b}[33m!\u{1b}[0m ", "Why    ", "warning  "] {
            let fitted =
                fitted(&format!("{label}1 message waits: ask your administrator to run: sudo touch made"), Some(40));
            assert!(fitted.contains('\n') && fitted.ends_with("run: sudo touch made"), "{fitted}");
        }
    }
}
