//! Pages of the manual, typed as they are printed, on the cluster that `docs/install.md` makes.

mod backup;
mod migration;
mod proxies;
mod two_sites;
mod virtual_machines;

use std::path::Path;

use posthouse_tests::clients::never_retry::Failed;
use posthouse_tests::faults::netns::in_namespace;
use posthouse_tests::site::{Machine, OFFICE, Page, SOON, Site, VIRTUAL_IP};
use posthouse_tests::{Device, claims, needs, shells, until};

use self::backup::{a_trial_of_a_backup_sends_nothing, backups_restore_objects, empty_machines_are_restored};
use self::migration::exchange_is_switched_off;
use self::proxies::nginx_keeps_the_address_of_a_device;
use self::virtual_machines::{all_machines_are_restored, one_and_two_machines_are_restored};

#[test]
#[ignore = "full: CI has the API, backups, drains, imports and logins on loopback, and commands that parse"]
fn the_manual_runs_on_the_installed_site() {
    needs!("/usr/sbin/samba", "ldbmodify", "faketime", "openssl", "python3");
    let Some(mut site) = Site::start() else { return };
    site.install();
    claims! {
        site;
        powershell_sends_a_message,
        scripts_use_the_api,
        planned_work_loses_nothing,
        nginx_keeps_the_address_of_a_device,
        backups_restore_objects,
        a_trial_of_a_backup_sends_nothing,
        empty_machines_are_restored,
        exchange_is_switched_off,
    }
}

#[test]
#[ignore = "full: CI has restored data directories on loopback, and commands that parse"]
fn restored_machines_follow_their_page() {
    let Some(mut site) = Site::start() else { return };
    site.install();
    claims! {
        site;
        one_and_two_machines_are_restored,
        all_machines_are_restored,
    }
}

/// The only block of `docs/install.md` that a device runs. It finds the virtual IP by the site's name servers.
fn powershell_sends_a_message(site: &Site) {
    let Some(powershell) = shells::powershell() else {
        return needs::skip("Send-MailMessage needs pwsh, or micromamba to install it");
    };
    let mut office = in_namespace(Some(&site.lab.netns(OFFICE)), Path::new("unshare"));
    office.args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#]);
    let name_servers = site.path().join("resolv.conf");
    std::fs::copy(site.machine("n1").path("/etc/resolv.conf"), &name_servers).unwrap();
    office.arg(name_servers).arg(powershell.get_program()).args(powershell.get_args());
    office.envs(powershell.get_envs().filter_map(|(name, value)| Some((name, value?))));

    let output = office.arg(Page::read("install.md").block("Send-MailMessage")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    until(SOON, "the message arrives", || site.mailbox().into_iter().find(|message| message.contains("Subject: Test")));
}

fn scripts_use_the_api(site: &Site) {
    let n1 = site.machine("n1");
    for source in ["10.20.31.7", "10.20.31.99"] {
        site.lab.at(OFFICE, || Device::new(source, (VIRTUAL_IP, 25).into()).send("api", "office@partner.example"));
    }
    n1.until("posthousectl message trace | grep delivered; posthousectl device list | grep 10.20.31.99");

    let page = Page::read("api.md");
    n1.run(page.inline("tls ca"));
    let said = n1.run(&page.blocks("sh").concat());
    has(&said, &["\"healthy\": true", "10.20.31.99", "scan@corp.example\tdelivered"]);
    has(&n1.run("posthousectl history list"), &["tickets", "T-4711", "billing", "kernel update"]);
}

fn planned_work_loses_nothing(site: &mut Site) {
    let page = Page::read("maintenance.md");
    let load = site.start_load(2);
    for block in page.blocks("sh") {
        site.machine("n1").run(block);
    }

    let holder = site.holder();
    site.machine("n1").run(&format!("posthousectl node ok-to-stop {holder} --wait 2m"));
    site.shut_down(&holder);
    assert_ne!(site.holder(), holder);
    site.boot(&holder);
    site.machine(&holder).until("posthousectl status --strict; systemctl is-active keepalived");

    let sent = load.finish(site);
    assert!(sent.failed.iter().all(Failed::is_cut_by_pause));
    println!("PLANNED WORK: accepted {}, lost 0, cut by pauses {}", sent.accepted, sent.failed.len());
}

/// Runs commands in a terminal, agrees to each question, and types this password at each prompt for one.
#[track_caller]
fn in_terminal(machine: &Machine, commands: &str, password: &str) -> String {
    write(machine, "typed", commands);
    machine.run(&format!("timeout 120 python3 - '{password}' <<'END'{TERMINAL}END"))
}

const TERMINAL: &str = r"
import contextlib, os, pty, re, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execvp('bash', ['bash', '-e', 'typed'])
unanswered = b''
with contextlib.suppress(OSError):
    while output := os.read(terminal, 4096):
        os.write(1, output)
        unanswered += output
        for prompt, answer in (rb'\[y/n\] ?\Z', 'y'), (rb'type yes.*: \Z', 'yes'), (rb'(pass|again|repeat).*: \Z', sys.argv[1]):
            if re.search(prompt, unanswered.lower()):
                os.write(terminal, answer.encode() + b'\n')
                unanswered = b''
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
";

fn write(machine: &Machine, file: &str, text: &str) {
    machine.run(&format!("sudo tee {file} <<'END_OF_FILE'\n{text}\nEND_OF_FILE"));
}

#[track_caller]
fn has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}
