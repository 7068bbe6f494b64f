//! Reads `/etc/aliases` (aliases(5)), and the lines of other tables of Postfix.

/// A line of an aliases file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AliasLine {
    pub line: usize,
    /// In lower case.
    pub name: String,
    pub values: Vec<String>,
}

/// Reads lines such as `root: anna, ops@corp.example`. After a name with `@` the colon may be missing, as in `virtual`.
///
/// # Errors
/// The number of the first line that is none of these, and why.
pub fn read(text: &str) -> Result<Vec<AliasLine>, (usize, &'static str)> {
    let one = |(line, text): (usize, String)| {
        let quoted_end = text.strip_prefix('"').and_then(|rest| Some(rest.find('"')? + 2)).unwrap_or(0);
        let end =
            text[quoted_end..].find(|c: char| c == ':' || c.is_whitespace()).map_or(text.len(), |at| quoted_end + at);
        let (name, rest) = text.split_at(end);
        let rest = match rest.trim_start().strip_prefix(':') {
            Some(rest) => rest,
            None if name.contains('@') => rest,
            None => return Err((line, "a colon is missing after the name")),
        };
        let values = values(rest);
        if name.is_empty() || values.is_empty() {
            return Err((line, "a line is NAME: ADDRESS, and its continuation begins with a space"));
        }
        Ok(AliasLine { line, name: name.trim_matches('"').to_lowercase(), values })
    };
    logical_lines(&text.lines().map(without_comment).collect::<Vec<_>>().join("\n")).into_iter().map(one).collect()
}

/// A line up to the first word that begins with `#` outside quotes and parentheses.
fn without_comment(line: &str) -> &str {
    let (mut is_inside, mut before) = (false, ' ');
    let mut parts = line.split(|c| {
        is_inside ^= matches!(c, '"' | '(' | ')');
        matches!((std::mem::replace(&mut before, c), c), (' ' | '\t' | ',', '#')) && !is_inside
    });
    parts.next().unwrap_or_default()
}

/// The addresses, names, commands and files on the right side of a line.
pub fn values(text: &str) -> Vec<String> {
    let (mut parts, mut is_quoted, mut is_comment) = (vec![String::new()], false, false);
    for c in text.chars() {
        match c {
            '"' => is_quoted = !is_quoted,
            '(' | ')' if !is_quoted => is_comment = c == '(',
            ',' if !is_quoted && !is_comment => parts.push(String::new()),
            _ if is_comment => {}
            _ => parts.last_mut().into_iter().for_each(|part| part.push(c)),
        }
    }
    let words = |part: &str| match part.split_once('<').and_then(|(_, rest)| rest.split_once('>')) {
        _ if is_on_the_machine(part) => vec![part.to_owned()],
        Some((address, _)) => vec![address.trim().to_owned()],
        None => part.split_whitespace().take_while(|word| !word.starts_with('#')).map(str::to_owned).collect(),
    };
    // People end a line that goes on with a backslash, as sendmail allows.
    parts.iter().flat_map(|part| words(part.trim())).filter(|value| value != "\\").collect()
}

/// Whether a value is a command, a file or an `:include:`.
pub fn is_on_the_machine(value: &str) -> bool {
    value.starts_with(['|', '/', ':'])
}

/// Lines with their numbers. A line that begins with a space continues the one before; `#` begins a comment.
pub fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let content = line.trim();
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        match lines.last_mut() {
            Some((_, before)) if line.starts_with(char::is_whitespace) => {
                before.push(' ');
                before.push_str(content);
            }
            _ => lines.push((index + 1, content.to_owned())),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_split_as_by_postalias() {
        let text = "# local\n\nRoot : anna,\n\t\"Doe, J\" <j@a.example> , b@a.example (Bob, B)\nlist: \"|/bin/x a, b\", :include:/l\n";
        let lines = read(text).unwrap();
        assert_eq!((lines[0].line, lines[0].name.as_str()), (3, "root"));
        assert_eq!(lines[0].values, ["anna", "j@a.example", "b@a.example"]);
        assert_eq!(lines[1].values, ["|/bin/x a, b", ":include:/l"]);
        assert_eq!(read("a: b\nroot anna\n").unwrap_err().0, 2);
        assert_eq!(read("root:\n").unwrap_err().0, 1);
    }

    #[test]
    fn a_backslash_at_the_end_is_no_name() {
        let lines = read("root: ops@corp.example, \\\n  oncall@corp.example, \\root\n").unwrap_or_default();
        assert_eq!(lines[0].values, ["ops@corp.example", "oncall@corp.example", "\\root"]);
    }

    #[test]
    fn a_comment_ends_with_its_line() {
        let lines =
            read("root: ops (room #2), # on call, night shift\n  a#b@corp.example # x, y\n").unwrap_or_default();
        assert_eq!(lines[0].values, ["ops", "a#b@corp.example"]);
    }
}
