//! Checks that the table of planted mistakes fits the code: each quoted text occurs once in its file, and each named
//! test exists. It plants nothing; docs/internals/mistakes.md has the commands for that.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use posthouse_tests::{needs, repository};

#[test]
fn planted_mistakes_fit_the_code() {
    needs!("python3");
    let runner = repository().join("tests/mistakes/run.py");
    let checked = Command::new("python3").arg(runner).arg("--check").output().unwrap();
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
}
