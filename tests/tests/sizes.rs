//! `tests/run.sh` and `tests/nextest.toml` select tests by name. A wrong name or size would leave a test out unnoticed.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use posthouse_tests::repository;
use regex::Regex;

/// A line of `tests/src/sizes.sh`.
struct Test {
    size: String,
    /// Modules and name. A system test has the path that nextest shows.
    path: String,
}

impl Test {
    fn name(&self) -> &str {
        self.path.rsplit("::").next().unwrap()
    }
}

fn tests() -> Vec<Test> {
    let output = Command::new(repository().join("tests/src/sizes.sh")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let parse = |line: &str| {
        let mut fields = line.split('\t');
        let size = fields.next().unwrap().to_owned();
        let path = fields.next().unwrap().trim_start_matches("tests::tests::system::").replace("::mod::", "::");
        Test { size, path }
    };
    String::from_utf8(output.stdout).unwrap().lines().map(parse).collect()
}

#[test]
fn each_ignored_test_has_a_known_size() {
    let sizes = ["quick", "extended", "full", "by hand", "larger"];
    let tests = tests();
    for test in &tests {
        let form = r#"#[ignore = "SIZE: REASON"] on one line, with the size extended, full or by hand"#;
        assert!(sizes.contains(&test.size.as_str()), "{}: write {form}", test.path);
    }
    for size in sizes {
        assert!(tests.iter().any(|test| test.size == size), "no test has the size {size}");
    }
}

/// A filter also matches the longer names that contain it. Every size skips the tests that are run by hand.
#[test]
fn a_name_selects_no_test_of_another_size() {
    let tests = tests();
    let has_size = |path: &str, size: &str| tests.iter().any(|test| test.path == path && test.size == size);
    for named in tests.iter().filter(|test| !["quick", "extended"].contains(&test.size.as_str())) {
        for other in tests.iter().filter(|test| test.size != "by hand" && test.path.contains(named.name())) {
            assert!(has_size(&other.path, &named.size), "{} also selects {}", named.name(), other.path);
        }
    }
}

#[test]
fn filters_of_nextest_name_existing_tests() {
    let tests = tests();
    let config = std::fs::read_to_string(repository().join("tests/nextest.toml")).unwrap();
    let filter = Regex::new(r"\btest\((?:/(?<pattern>[^/]+)/|(?<part>[^)]+))\)").unwrap();
    assert!(filter.is_match(&config));
    for found in filter.captures_iter(&config) {
        let pattern = found.name("pattern").map(|pattern| Regex::new(pattern.as_str()).unwrap());
        let part = found.name("part").map_or("", |part| part.as_str());
        let matches = |path: &str| pattern.as_ref().map_or_else(|| path.contains(part), |regex| regex.is_match(path));
        assert!(tests.iter().any(|test| matches(&test.path)), "{} matches no test", &found[0]);
    }
}
