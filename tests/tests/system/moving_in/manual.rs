//! Follows `docs/migration.md`, with its commands as they are printed.

use std::fs;

use posthouse_tests::faults::netns::{Lab, run};
use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::directory::{DomainController as Dc, PASSWORD};
use posthouse_tests::servers::tls_server::{TestAuthority, TlsServer};
use posthouse_tests::{Ability, TestCluster, Trust, Wire, needs, repository};

use super::import_clients::{follow_advice, in_shell, with_verdict};
use super::{arrival, begins, file, send, submit};
use crate::console::site::blocks;

#[test]
#[ignore = "extended: starts a domain controller"]
fn the_manual_switches_off_exchange() {
    needs!(Ability::Networks, "/usr/sbin/samba", "ldbmodify", "faketime");
    let mut lab = Lab::new();
    lab.host("world", &[]);
    lab.owns("world", "10.0.0.0/8");
    lab.at("world", follow);
}

fn follow() {
    let cluster = TestCluster::start();
    let here = cluster.path();
    // As after `docs/install.md`.
    cluster.ctl.says("allowlist add printers 10.20.31.0/26", 0, &[]);
    let controller = Dc::start(&here.join("dc"));
    let erp = Dc::account("erp", "mail: erp@corp.example\nproxyAddresses: smtp:invoices@corp.example");
    controller.change(2, &[Dc::account("svc-posthouse", ""), erp, Dc::group("SMTP-Relay", &["erp"])].concat());
    let authority = TestAuthority::new(here);
    let certificate = TlsServer::named(here, &["smtp.corp.example", "localhost"], Some(&authority));
    for (from, to) in [
        (&controller.authority, "corp-ca.pem"),
        (&certificate.certificate, "fullchain.pem"),
        (&certificate.key, "privkey.pem"),
    ] {
        fs::copy(from, here.join(to)).unwrap();
    }
    file(&cluster, "secret", PASSWORD);
    file(&cluster, "url", &AlertReceiver::start(&certificate).url());
    let samples = ["logs", "powershell/clixml/."].map(|name| repository().join("ctl/tests/import").join(name));
    run("cp", &["-r", samples[0].to_str().unwrap(), samples[1].to_str().unwrap(), here.to_str().unwrap()]);

    let steps = blocks("docs/migration.md", "sh");
    let [list, import, directory, others, check, watch, back] = steps.as_slice() else { panic!("{steps:?}") };
    let succeeds = |script: &str| {
        let (code, said) = in_shell(&cluster, &script.replace("dc1.corp.example", "localhost"));
        assert_eq!(code, 0, "{script}\n{said}");
        said
    };
    succeeds(list);
    assert!(fs::read_to_string(here.join("clients.csv")).unwrap().contains("CORP\\erp"));
    assert!(in_shell(&cluster, import).1.contains("PH-CONN-005"));
    let again = format!("posthousectl allowlist remove printers 10.20.31.0/26\n{}", import.lines().last().unwrap());
    assert!(!succeeds(&again).contains("--prune"));
    succeeds(directory);
    succeeds("posthousectl settings set virtual_addresses=10.20.0.25; posthousectl tls issue");
    assert!(succeeds(others).contains("is not for 10.20.0.25"));
    succeeds("posthousectl settings reset virtual_addresses");
    let (code, said) = in_shell(&cluster, check);
    assert!(code == 1 && said.contains("NTLM") && !said.contains("login CORP\\erp"), "{said}");
    let logs = format!("{} --domain corp.example", here.join("logs").display());
    println!("{said}{}", follow_advice(&cluster, &logs));
    let accepted = with_verdict(&cluster, &logs, "accepted");
    assert!(["10.20.31.7", "10.30.4.11"].iter().all(|address| accepted.contains(address)), "{accepted}");

    succeeds(&format!("{} --settled 10.20.31.9,10.40.0.1,203.0.113.10,10.30.4.30", check.trim()));

    // The name has moved: the devices of the logs come as they are.
    begins(&send(cluster.smtp, "10.20.31.7", ["scan@corp.example", "a@partner.example root"], "scan"), "250");
    let mut wire = Wire::greeted("10.30.4.11", cluster.submission).unwrap();
    wire.command("EHLO erp1").unwrap();
    let mut wire = wire.starttls(&Trust::of(&authority.certificate)).unwrap();
    wire.command("EHLO erp1").unwrap();
    begins(&wire.auth_plain("CORP\\erp", PASSWORD).unwrap(), "235");
    begins(&submit(&mut wire, ["invoices@corp.example", "a@partner.example"], "Subject: invoice"), "250");
    assert_eq!(arrival(&cluster, "scan").to, ["a@partner.example", "ops@corp.example"]);
    arrival(&cluster, "invoice");
    begins(&send(cluster.smtp, "10.77.0.1", ["a@corp.example", "a@partner.example"], "forgotten"), "5");
    cluster.ctl.until_it_says("device list --state refused", "10.77.0.1");
    assert!(succeeds(watch).contains("10.77.0.1"));
    succeeds(back);
}
