//! The PowerShell module under a real `pwsh`, and `docs/powershell.md` as it is printed. `checks.ps1` has the claims.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::needs::skip;
use posthouse_tests::shells::powershell;
use posthouse_tests::{TestCluster, needs, repository};

use crate::console::site::{blocks, token};

#[test]
#[ignore = "extended: needs PowerShell"]
fn the_powershell_module_manages_a_cluster() {
    needs!("curl");
    if powershell().is_none() {
        return skip("needs pwsh, or micromamba to install it");
    }
    let mut cluster = TestCluster::start_with(CONSOLE);
    download_the_module(&cluster);
    create_the_token_of_the_page(&cluster);
    token(&cluster, "otto", "operator");
    cluster.wait_healthy();

    run(shell_for(&cluster, "Healthy").env("SSL_CERT_FILE", cluster.authority()));
    run(&mut shell_for(&cluster, "Untrusted"));
    cluster.kill_node(2);
    run(shell_for(&cluster, "NodeDown").env("SSL_CERT_FILE", cluster.authority()));
}

fn download_the_module(cluster: &TestCluster) {
    let viewer = cluster.invited("vera", "viewer");
    viewer.get("/tokens").has(200, &["Download the PowerShell module"]);
    let download = viewer.get("/Posthouse.psm1");
    assert_eq!(download.header("content-disposition"), "attachment; filename=\"Posthouse.psm1\"");
    std::fs::write(cluster.path().join("Posthouse.psm1"), &download.body).unwrap();
}

fn create_the_token_of_the_page(cluster: &TestCluster) {
    let line = blocks("docs/powershell.md", "sh").remove(0);
    let words: Vec<&str> = line.split_whitespace().skip(1).collect();
    assert!(cluster.ctl.command(&words).current_dir(cluster.path()).status().unwrap().success(), "{line}");
}

/// A shell that runs one part of `checks.ps1`, in the directory with the module and the tokens.
fn shell_for(cluster: &TestCluster, part: &str) -> Command {
    let script = repository().join("tests/tests/system/powershell/checks.ps1");
    let console = cluster.stranger(0).origin;
    let mut shell = powershell().unwrap();
    shell.arg(format!("& '{}' -Part {part} -Console {console} -Smtp {}", script.display(), cluster.smtp));
    shell.current_dir(cluster.path());
    shell
}

fn run(shell: &mut Command) {
    let output = shell.output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && said.contains("all claims hold"), "{said}");
}
