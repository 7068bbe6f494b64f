//! Follows a page of the manual as it is printed.

use regex::Regex;

use super::{Machine, Site};
use crate::repository;

/// The command that asks for a join token.
const JOIN: &str = "sudo posthouse setup --join";

/// A page in `docs`.
pub struct Page {
    text: String,
}

impl Page {
    pub fn read(name: &str) -> Self {
        Self { text: std::fs::read_to_string(repository().join("docs").join(name)).unwrap() }
    }

    /// All blocks of a language, such as `sh`.
    pub fn blocks(&self, language: &str) -> Vec<&str> {
        self.introduced(language).into_iter().map(|(_, block)| block).collect()
    }

    /// The first block of any language that has this text.
    #[track_caller]
    pub fn block(&self, text: &str) -> &str {
        self.blocks(r"\w+").into_iter().find(|block| block.contains(text)).expect(text)
    }

    /// The first command within a sentence or table that has this text.
    #[track_caller]
    pub fn inline(&self, text: &str) -> &str {
        let mut spans = self.text.split("```").step_by(2).flat_map(|prose| prose.split('`').skip(1).step_by(2));
        spans.find(|span| span.contains(text)).expect(text)
    }

    /// The blocks of commands whose paragraph says where they run: "on each machine", "on n1" or "on n2 and n3".
    pub fn steps(&self) -> Vec<(Vec<&str>, &str)> {
        let place = Regex::new(r"\b[Oo]n\s(each\smachine|n\d(\sand\sn\d)?)\b").unwrap();
        let steps = self.introduced("sh").into_iter().filter_map(|(paragraph, block)| {
            let named = place.captures_iter(paragraph).last()?.get(1)?.as_str();
            let named = if named.starts_with("each") { "n1 n2 n3" } else { named };
            Some((named.split_whitespace().filter(|word| *word != "and").collect(), block))
        });
        steps.collect()
    }

    /// Each block with the paragraph before it.
    fn introduced(&self, language: &str) -> Vec<(&str, &str)> {
        let block = Regex::new(&format!(r"(?ms)^ *```{language}\n(.*?)^ *```$")).unwrap();
        let blocks = block.captures_iter(&self.text).map(|found| {
            let before = self.text[..found.get(0).unwrap().start()].trim_end();
            (before.rsplit("\n\n").next().unwrap(), found.get(1).unwrap().as_str())
        });
        blocks.collect()
    }
}

impl Site {
    /// Boots n1, n2 and n3, and follows `docs/install.md`. Returns what the commands have printed.
    pub fn install(&mut self) -> String {
        self.add_three_machines();
        self.follow("install.md", &["n1", "n2", "n3"])
    }

    /// Runs the [steps](Page::steps) of a page, on these machines only and in their order. Returns the commands and
    /// what they have printed.
    pub fn follow(&self, page: &str, machines: &[&str]) -> String {
        let mut printed = String::new();
        for (places, block) in Page::read(page).steps() {
            for name in machines.iter().filter(|name| places.contains(name)) {
                let block = if block.contains(JOIN) { &block.replace(JOIN, &join_line(&printed)) } else { block };
                printed += &format!("{name}$ {block}{}", self.machine(name).type_in(block));
            }
        }
        assert!(!printed.is_empty(), "{page} has no steps for {machines:?}");
        self.step(&format!("{page} was followed"));
        printed
    }
}

impl Machine {
    /// Runs a block of the manual. From `status` on it is repeated: administrators look again until all is well.
    #[track_caller]
    pub fn type_in(&self, block: &str) -> String {
        let status = Regex::new(r"(?m)^(sudo )?posthousectl status").unwrap();
        let Some(status) = status.find(block) else { return self.run(block) };
        let (change, look) = block.split_at(status.start());
        self.run(change) + &self.until(look)
    }
}

/// The command for a further machine, with the last token in the output of commands as its standard input. Flags may follow.
#[track_caller]
pub fn join_line(printed: &str) -> String {
    format!("{JOIN} <<<{}", join_token(printed))
}

/// The last join token in the output of commands.
#[track_caller]
pub fn join_token(printed: &str) -> &str {
    printed.lines().map(str::trim).rfind(|line| line.starts_with("PHJ1-")).expect(printed)
}
