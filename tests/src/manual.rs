//! The commands shown in the manual. Both programs compile this file into their unit tests and parse their own
//! commands.

use std::fs;
use std::path::{Path, PathBuf};

/// A Markdown file of this repository.
pub(crate) struct Page {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

/// A command shown on a page.
pub(crate) struct Shown {
    /// `docs/queue.md:12`.
    pub(crate) place: String,
    /// The program's name and its arguments.
    pub(crate) words: Vec<String>,
    /// Text and tables may name a command without its arguments; in code blocks it must be complete.
    pub(crate) may_be_partial: bool,
}

/// The root of the repository, found from the directory of the tested crate.
pub(crate) fn root() -> PathBuf {
    // At run time, because cargo reuses what was built in another clone from the same sources.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("..")
}

/// The pages in the root directory and in `docs`, and the alert rules, which name commands too.
pub(crate) fn pages() -> Vec<Page> {
    let path = root().join("deploy/monitoring/alerts.yml");
    let text = fs::read_to_string(&path).unwrap().replace("{{ $labels.instance }}", "n1");
    let mut pages = vec![Page { path, text }];
    let mut directories = vec![root()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && (path.ends_with("docs") || path.starts_with(root().join("docs"))) {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                pages.push(Page { text: fs::read_to_string(&path).unwrap(), path });
            }
        }
    }
    pages
}

/// Every line with its number and, inside a code block, the block's language.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, &str, Option<&str>)> {
    let mut block = None;
    (1..).zip(text.lines()).filter_map(move |(number, line)| {
        if let Some(language) = line.trim_start().strip_prefix("```") {
            block = if block.is_none() { Some(language) } else { None };
            return None;
        }
        Some((number, line, block))
    })
}

/// Every command of `program` that a page shows.
pub(crate) fn commands(program: &str) -> Vec<Shown> {
    let mut all = Vec::new();
    for page in pages() {
        let path = page.path.strip_prefix(root()).unwrap().display().to_string();
        let mut continued = String::new();
        for (number, line, block) in lines(&page.text) {
            let mut add = |text: &str, may_be_partial: bool| {
                for words in commands_in(text, program) {
                    all.push(Shown { place: format!("{path}:{number}"), words, may_be_partial });
                }
            };
            if let Some(language) = block {
                // In sample output, only text after a prompt is a command.
                match line.trim().strip_prefix("$ ") {
                    Some(command) => continued.push_str(command),
                    None if language == "sh" || !continued.is_empty() => continued.push_str(line.trim()),
                    None => continue,
                }
                if continued.ends_with('\\') {
                    continued.pop();
                } else {
                    add(&std::mem::take(&mut continued), false);
                }
            } else {
                let spans = line.split('`').skip(1).step_by(2);
                spans.for_each(|span| add(&span.replace("\\|", "|"), true));
            }
        }
    }
    all
}

/// The commands of `program` in a shell line. Skips a name without arguments and commands abbreviated with an ellipsis.
fn commands_in(line: &str, program: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for words in shell_words(line) {
        let mut rest = words.as_slice();
        loop {
            rest = match rest {
                [option, _, rest @ ..] if option == "-u" => rest,
                [first, rest @ ..] if first == "sudo" || first.contains('=') => rest,
                _ => break,
            };
        }
        let mut words = rest.to_vec();
        if words.first().is_some_and(|first| first == "$PH_CTL") {
            words[0] = "posthousectl".to_owned();
        }
        let is_ours = words.len() > 1 && words[0] == program;
        if is_ours && !words.iter().any(|word| word == "…") {
            found.push(words);
        }
    }
    found
}

/// Splits a line as a shell does: quotes, comments, and commands joined by `|`, `;` or `&`. Omits what follows a
/// redirection.
fn shell_words(line: &str) -> Vec<Vec<String>> {
    let (mut commands, mut word) = (vec![Vec::new()], None::<String>);
    let (mut quote, mut redirected) = (None, false);
    // The added space ends the last word.
    for c in line.chars().chain([' ']) {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (Some(_), _) => word.get_or_insert_default().push(c),
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, '#') if word.is_none() => break,
            (None, ' ' | '|' | ';' | '&' | '<' | '>') => {
                if let (Some(word), false, Some(command)) = (word.take(), redirected, commands.last_mut()) {
                    command.push(word);
                }
                match c {
                    '<' | '>' => redirected = true,
                    ' ' => {}
                    _ => {
                        commands.push(Vec::new());
                        redirected = false;
                    }
                }
            }
            (None, _) => word.get_or_insert_default().push(c),
        }
    }
    commands
}
