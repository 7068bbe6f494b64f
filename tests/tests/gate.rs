//! The gate repeats a failed test once, and says so: `tests/gate/nextest.sh`, tried on a crate of tests that fail.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use posthouse_tests::{needs, repository};

/// Each test counts its runs in a file of its name.
const FAILING_TESTS: &str = r#"
use harm::Harm;

fn is_first_run(name: &str) -> bool {
    let runs = std::fs::read_to_string(name).unwrap_or_default();
    std::fs::write(name, runs.clone() + "x").unwrap();
    runs.is_empty()
}

#[test] fn passes() { is_first_run("passes"); }
#[test] #[ignore] fn fails_once() { assert!(!is_first_run("fails_once"), "the first run's output"); }
#[test] fn fails_always() { is_first_run("fails_always"); panic!(); }
#[test] fn aborts_once() { if is_first_run("aborts_once") { std::process::abort(); } }
#[test] fn loses_once() { Harm::Lost.rule_out(|| assert!(!is_first_run("loses_once"))); }
#[test] fn relays_once() { assert!(!is_first_run("relays_once") || harm::is_expected("250 2.1.5", "550 5.7.54")); }
#[test] fn defers_once() { assert!(!is_first_run("defers_once") || harm::is_expected("421 4.3.2", "550 5.7.54")); }
#[test] fn crashes_once() {
    let script = if is_first_run("crashes_once") { "kill -SEGV $$" } else { "true" };
    harm::demand_no_crash("n1", std::process::Command::new("sh").args(["-c", script]).status().unwrap());
}
mod spool { #[test] fn breaks_once() { assert!(!super::is_first_run("breaks_once")); } }
"#;

fn command(program: impl AsRef<Path>, dir: &Path) -> Command {
    let mut command = Command::new(program.as_ref());
    command.current_dir(dir).env("CARGO_TARGET_DIR", dir.join("target"));
    command.env_remove("RUSTC_WORKSPACE_WRAPPER").env_remove("POSTHOUSE_TIMES");
    command
}

/// Builds the crate. Returns whether nextest is there.
fn build(dir: &Path) -> bool {
    if !command("cargo", dir).args(["nextest", "--version"]).output().unwrap().status.success() {
        return false;
    }
    // `tests/nextest.toml` names this package.
    let manifest = "[package]\nname = 'posthouse-tests'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n[workspace]\n";
    let harm = repository().join("tests/src/harm.rs");
    std::fs::write(dir.join("Cargo.toml"), manifest).unwrap();
    std::fs::write(dir.join("lib.rs"), format!("#[path = \"{}\"] mod harm;{FAILING_TESTS}", harm.display())).unwrap();

    let list = ["nextest", "list", "--list-type", "binaries-only", "--message-format", "json"];
    let listed = command("cargo", dir).args(list).output().unwrap();
    assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
    std::fs::write(dir.join("binaries.json"), listed.stdout).unwrap();
    true
}

#[test]
fn only_a_harmless_failure_gets_one_repeat() {
    needs!("cargo", "python3");
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    if !build(dir) {
        return needs::skip("needs cargo-nextest");
    }
    let read = |file: &str| std::fs::read_to_string(dir.join(file)).unwrap_or_default();

    for (name, passes, runs, verdict) in [
        ("passes", true, 1, ""),
        ("fails_once", true, 2, "FLAKY: fails_once\n"),
        ("aborts_once", true, 2, "FLAKY: aborts_once\n"),
        ("defers_once", true, 2, "FLAKY: defers_once\n"),
        ("fails_always", false, 2, "FAILED: fails_always, twice\n"),
        ("loses_once", false, 1, "FAILED: loses_once, without a repeat: it has found harm (Lost)\n"),
        ("relays_once", false, 1, "FAILED: relays_once, without a repeat: it has found harm (Relayed)\n"),
        ("crashes_once", false, 1, "FAILED: crashes_once, without a repeat: it has found harm (Panic)\n"),
        ("breaks_once", false, 1, "FAILED: spool::breaks_once, without a repeat"),
        ("no_such_test", false, 0, ""),
    ] {
        let logs = format!("logs-{name}");
        let mut gate = command(repository().join("tests/gate/nextest.sh"), dir);
        let output = gate.args(["binaries.json", &logs, "2", "--include-ignored", name]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.success(), read(name).len()), (passes, runs), "{name}: {said}");

        let verdicts = read(&format!("{logs}/verdicts"));
        assert!(verdicts.starts_with(verdict) && verdicts.is_empty() == verdict.is_empty(), "{name}: {verdicts}");
    }
    assert!(read("logs-fails_once/fails_once/first/output.txt").contains("the first run's output"));
}
