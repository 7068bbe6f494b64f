//! A test without its program is skipped by `cargo test`, and fails under `tests/run.sh`.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use posthouse_tests::needs;

const PROGRAM: &str = "POSTHOUSE_NEEDED_PROGRAM";

/// Runs the test below in a process of its own. Returns whether it passed, and all that it printed.
fn run_with(program: &str, is_gate: bool) -> (bool, String) {
    let list = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--show-output", "a_needed_program_runs"]).env(PROGRAM, program);
    if is_gate {
        command.env("POSTHOUSE_GATE", list.path());
    } else {
        command.env_remove("POSTHOUSE_GATE");
    }
    let output = command.output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_needed_program_runs() {
    let program = std::env::var(PROGRAM).unwrap_or_else(|_| "true".to_owned());
    needs!(program.as_str());
    assert!(Command::new(&program).status().unwrap().success());
    println!("{program} has run");
}

#[test]
fn a_program_that_is_there_skips_nothing() {
    for program in ["true", "/bin/true"] {
        let (passed, said) = run_with(program, false);
        assert!(passed && said.contains("true has run") && !said.contains("SKIPPED"), "{said}");
    }
}

#[test]
fn a_missing_program_skips_the_test() {
    for program in ["no-such-program", "/no/such/program"] {
        let (passed, said) = run_with(program, false);
        assert!(passed && said.contains(&format!("SKIPPED a_needed_program_runs: {program} is missing")), "{said}");
    }
}

#[test]
fn a_missing_program_fails_the_gate() {
    let (passed, said) = run_with("no-such-program", true);
    assert!(!passed && said.contains("no-such-program is missing, although"), "{said}");
}
