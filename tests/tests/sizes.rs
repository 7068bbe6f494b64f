//! `tests/run.sh` and `tests/nextest.toml` select tests by name. A wrong name or size would leave a test out unnoticed.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use posthouse_tests::{needs, repository};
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

/// Runs commands in `dir` with the functions of `tests/gate/parts.sh`.
fn with_parts(dir: &Path, commands: &str) -> String {
    let mut bash = Command::new("bash");
    bash.args(["-euc", &format!(". \"$0\"\n{commands}")]).arg(repository().join("tests/gate/parts.sh"));
    let output = bash.current_dir(dir).env("XDG_CACHE_HOME", dir.join(".git")).output().unwrap();
    assert!(output.status.success(), "{commands}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn each_test_of_full_runs_in_one_part() {
    let listed = with_parts(&repository(), "tests_of_parts");
    let listed: Vec<(&str, &str)> = listed.lines().map(|line| line.split_once(' ').unwrap()).collect();
    assert_eq!(listed.len(), tests().iter().filter(|test| ["full", "larger"].contains(&test.size.as_str())).count());
    for (part, path) in &listed {
        assert_ne!(*part, "none", "{path} needs a part in tests/gate/parts.txt");
        // The gate selects a test by its name.
        let name = path.rsplit("::").next().unwrap();
        assert!(listed.iter().all(|(other, path)| other == part || !path.contains(name)), "{name} runs in two parts");
    }

    for part in with_parts(&repository(), "parts | awk '$2 != \"-\" { print $1 }'").lines() {
        assert!(listed.iter().any(|(found, _)| *found == part), "the part {part} has no test");
    }
}

#[test]
fn a_part_has_passed_only_for_its_commit() {
    needs!("git");
    let clone = tempfile::tempdir().unwrap();
    let commit = "git add .; git -c user.name=test -c user.email=test@example.org commit -qm change";
    let is_open_after = |commands: &str| {
        let open = with_parts(clone.path(), &format!("{{ {commands}; }} </dev/null >&2; open_parts"));
        assert!(open.contains("faults\n"), "{open}");
        open.contains("times\n")
    };
    let pass = "note_part times \"$(clean_commit)\"";

    assert!(is_open_after(&format!("git init -q; echo 1 >file; {commit}")));
    assert!(is_open_after(&format!("echo 2 >file; {pass}; git checkout -q file")), "changed before the run");
    let changed = "began=$(clean_commit); echo 2 >file; note_part times $began; git checkout -q file";
    assert!(is_open_after(changed), "changed during the run");
    assert!(is_open_after(&format!("echo 'FLAKY: name' | {pass}")), "a flaky test");
    assert!(is_open_after(&format!("echo 'SKIPPED name: needs root' | {pass}")), "a skipped test");
    assert!(!is_open_after(pass));
    assert!(is_open_after("echo 2 >file"), "changed after the run");
    assert!(is_open_after(commit), "another commit");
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
