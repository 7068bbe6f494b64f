//! Follows `docs/two-sites.md`. n3 has no virtual IP, as in another network.

use std::collections::BTreeSet;

use posthouse_tests::site::{OFFICE, PRINTER, Page, Site, join_line};
use posthouse_tests::{Device, Harm, Outcome, needs};

use super::{has, in_terminal};

#[test]
#[ignore = "full: CI has a lost site on loopback, and commands that parse"]
fn the_page_on_two_sites_runs() {
    needs!("python3");
    let Some(mut site) = Site::start() else { return };
    let (install, page) = (Page::read("install.md"), Page::read("two-sites.md"));
    site.add_three_machines();
    let printed = site.follow("install.md", &["n1", "n2"]);
    site.machine("n3").run(install.block("apt install"));
    site.machine("n3").run(&page.block("--no-vip").replace("sudo posthouse setup --join", &join_line(&printed)));

    site.machine("n1").type_in(page.block("n2 --label site=north"));
    shows(&site, page.block("site south (n3)"));
    the_larger_site_is_lost(&mut site, &page);

    ["n1", "n2"].into_iter().for_each(|name| site.boot(name));
    site.machine("n1").type_in(page.block("status --strict"));
    site.machine("n1").until("posthousectl queue summary -o json | jq -e '.messages == 0'");
    Harm::Repeated.rule_out(|| {
        assert_eq!(site.mailbox().len(), site.arrived().len(), "a message has arrived twice");
    });

    site.machine("n1").type_in(page.block("witness=yes"));
    shows(&site, page.block("site office"));
    site.machine("n1").until("posthousectl status --strict -o json | jq -e '.warnings | ., . == []'");
    site.power_off("n1");
    site.machine("n2").until("ip address | grep 10.20.0.25/; posthousectl settings set keep_sent_hours=1");
    site.relays("beside-the-witness");
}

fn the_larger_site_is_lost(site: &mut Site, page: &Page) {
    site.stop_mail_server();
    let send = |site: &Site, id: &str, to: &str| {
        let outcome = site.lab.at(OFFICE, || Device::new(PRINTER, to.parse().unwrap()).send(id, "a@partner.example"));
        assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
    };
    let mut ids: BTreeSet<String> = (0..30).map(|number| format!("waiting-{number}")).collect();
    ids.iter().for_each(|id| send(site, id, "10.20.0.25:25"));
    site.machine("n1")
        .until("posthousectl cluster status -o json | jq -e 'all(.members[]; .single_copies_cause == \"\")'");
    ["n1", "n2"].into_iter().for_each(|name| site.power_off(name));
    site.start_mail_server();

    let n3 = site.machine("n3");
    n3.until("{ sudo posthousectl status || true; } | grep -e --with-copies");
    n3.until("{ sudo posthousectl status || true; } | grep 'site north (n1, n2) does not answer'");
    let said = in_terminal(n3, page.block("--with-copies"), "");
    let printed = page.block("has the copies of").lines();
    has(
        &said,
        &printed.filter(|line| line.starts_with('!')).chain(["of n1", "of n2", "n3 delivers"]).collect::<Vec<_>>(),
    );
    send(site, "to-the-south", "10.20.0.13:25");
    ids.insert("to-the-south".to_owned());
    site.all_arrive(&ids);
}

/// Waits until `status` has these lines, and no copies are at the wrong site.
fn shows(site: &Site, lines: &str) {
    let said = site
        .machine("n1")
        .until("posthousectl status --strict > said; cat said; test -z \"$(grep 'wrong site' said)\"");
    has(&said, &[lines]);
}
