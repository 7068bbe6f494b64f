//! Scripts run by their name, as the manual has them.
#![allow(clippy::unwrap_used)]

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use posthouse_tests::needs::skip;
use posthouse_tests::{needs, repository};

#[test]
fn scripts_are_executable_on_disk() {
    let mut scripts = Vec::new();
    [".ci", "benches", "deploy", "tests"].iter().for_each(|dir| find_scripts(&repository().join(dir), &mut scripts));
    assert!(scripts.contains(&repository().join("deploy/packages.sh")), "{scripts:?}");
    scripts.retain(|script| script.metadata().unwrap().permissions().mode() & 0o100 == 0);
    assert!(scripts.is_empty(), "run chmod +x for {scripts:#?}");
}

/// Git ignores the mode on disk where `core.fileMode` is false, as on Windows.
#[test]
fn scripts_are_executable_in_git() {
    needs!("git");
    if !repository().join(".git").exists() {
        skip("these sources are not a clone");
        return;
    }
    let output = Command::new("git").args(["ls-files", "--stage", "-z"]).current_dir(repository()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let index = String::from_utf8(output.stdout).unwrap();
    let plain = index.split('\0').filter_map(|entry| Some(entry.strip_prefix("100644 ")?.split_once('\t')?.1));
    let scripts: Vec<&str> = plain.filter(|path| is_script(&repository().join(path))).collect();
    assert!(scripts.is_empty(), "run git update-index --chmod=+x for {scripts:#?}");
}

fn find_scripts(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("target") {
            find_scripts(&path, found);
        } else if is_script(&path) {
            found.push(path);
        }
    }
}

fn is_script(path: &Path) -> bool {
    std::fs::read(path).is_ok_and(|bytes| bytes.starts_with(b"#!/"))
}
