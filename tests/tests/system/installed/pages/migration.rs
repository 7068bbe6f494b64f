//! Follows `docs/migration.md`, with Samba as the domain controller.

use std::collections::BTreeSet;

use posthouse_tests::servers::directory::{DomainController as Dc, PASSWORD};
use posthouse_tests::servers::tls_server::{TestAuthority, TlsServer};
use posthouse_tests::site::{Machine, OFFICE, PRINTER, Page, Site, VIRTUAL_IP};
use posthouse_tests::{Device, Outcome, Trust, Wire, repository};

use super::{has, in_terminal, write};
use crate::moving_in::submit;

const FORGOTTEN: &str = "10.77.0.1";

pub(super) fn exchange_is_switched_off(site: &Site) {
    let n1 = site.machine("n1");
    let controller = site.lab.at(OFFICE, || Dc::start(&site.path().join("dc")));
    let erp = Dc::account("erp", "mail: erp@corp.example\nproxyAddresses: smtp:invoices@corp.example");
    controller.change(2, &[Dc::account("svc-posthouse", ""), erp, Dc::group("SMTP-Relay", &["erp"])].concat());
    let authority = TestAuthority::new(site.path());
    bring_files(n1, &controller, &TlsServer::named(site.path(), &["smtp.corp.example", "localhost"], Some(&authority)));

    let page = Page::read("migration.md");
    let [list, import, directory, others, check, _cutover, watch, _rollback, back] =
        page.blocks("sh").try_into().unwrap();
    n1.run(list);
    has(&n1.run("cat clients.csv"), &["CORP\\erp"]);
    has(&n1.fails(import), &["PH-CONN-005"]);
    let delete = page.inline("connector delete");
    has(
        &n1.fails("posthousectl allowlist list printers -o name | xargs posthousectl allowlist remove printers"),
        &[delete],
    );
    n1.run(&format!("{delete} --yes"));
    assert!(!n1.run(import.lines().last().unwrap()).contains("--prune"));
    n1.run(directory);
    has(&in_terminal(n1, others, PASSWORD), &["is not for 10.20.0.25"]);

    let said = n1.fails(check);
    assert!(said.contains("NTLM") && !said.contains("login CORP\\erp"), "{said}");
    follow_advice(n1, check);
    n1.run(&format!("{} --settled 10.20.31.9,10.40.0.1,203.0.113.10,10.30.4.30", check.trim()));

    site.lab.owns(OFFICE, FORGOTTEN);
    site.lab.at(OFFICE, || devices_come_as_they_are(&authority));
    site.relays("moved");
    site.all_arrive(&BTreeSet::from(["cron", "invoice"].map(str::to_owned)));
    assert!(site.mailbox().iter().any(|message| message.contains("<cron@") && message.contains("ops@corp.example")));
    n1.run(page.inline("console_url="));
    n1.bring(&authority.certificate);
    n1.run("curl -fsS --cacert ca.crt https://smtp.corp.example:8443/sign-in");

    n1.until(&format!("posthousectl device list --state refused | grep {FORGOTTEN}"));
    has(&n1.type_in(watch), &[FORGOTTEN]);
    n1.run(back);
}

/// The files that the page has its reader copy or write.
fn bring_files(machine: &Machine, controller: &Dc, certificate: &TlsServer) {
    let samples = ["logs", "powershell/clixml"].map(|name| repository().join("ctl/tests/import").join(name));
    for file in samples.iter().chain([&controller.authority, &certificate.certificate, &certificate.key]) {
        machine.bring(file);
    }
    machine.run(&format!(
        "mv clixml/* .; mv ca.crt corp-ca.pem
         openssl pkcs12 -export -in smtp.*.crt -inkey smtp.*.key -passout pass:{PASSWORD} -out smtp.pfx"
    ));
    write(machine, "secret", PASSWORD);
    write(machine, "url", "https://mail.corp.example/alerts");
}

/// Runs the commands that the check prints, until there are none.
fn follow_advice(machine: &Machine, check: &str) {
    for _ in 0..5 {
        let (_, said) = machine.try_run(check);
        let commands = said.lines().filter(|line| line.contains("posthousectl ")).collect::<Vec<_>>().join("\n");
        if commands.is_empty() {
            return;
        }
        for file in commands.split_whitespace().filter(|word| word.ends_with(".password")) {
            write(machine, file, "the password of the old server");
        }
        machine.run(&commands);
    }
    panic!("the advice does not help:\n{}", machine.try_run(check).1);
}

fn devices_come_as_they_are(authority: &TestAuthority) {
    let outcome = Device::new(PRINTER, (VIRTUAL_IP, 25).into()).send("cron", "root");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    let outcome = Device::new(FORGOTTEN, (VIRTUAL_IP, 25).into()).send("forgotten", "a@partner.example");
    assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");

    let mut wire = Wire::greeted("10.30.4.11", (VIRTUAL_IP, 587).into()).unwrap();
    wire.command("EHLO erp1").unwrap();
    let mut wire = wire.starttls(&Trust::of(&authority.certificate)).unwrap();
    wire.command("EHLO erp1").unwrap();
    has(&wire.auth_plain("CORP\\erp", PASSWORD).unwrap(), &["235 "]);
    has(&submit(&mut wire, ["invoices@corp.example", "a@partner.example"], "Message-ID: <invoice@erp1>"), &["250 "]);
}
