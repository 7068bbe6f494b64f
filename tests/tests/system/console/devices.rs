//! The page of a refused device names the cause and the cure, and its card has settings that work.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::harm::is_expected;
use posthouse_tests::{TestCluster, Wire, claims, needs};

use super::site::send;

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

impl Site {
    fn refused(&self, address: &str) -> Page {
        self.cluster.ctl.until_it_says("device list --state refused", address);
        self.admin.get(&format!("/devices?address={address}"))
    }

    fn logged_in(&self, address: &str, password: &str) -> Wire {
        let mut wire = Wire::implicit(address, self.cluster.submissions, &self.cluster.trust()).unwrap();
        wire.command("EHLO mfp").unwrap();
        wire.auth_plain(&self.cluster.user, password).unwrap();
        wire
    }
}

#[test]
fn a_refusal_has_its_cause_and_cure() {
    needs!("curl");
    let cluster = TestCluster::one_node_with(CONSOLE);
    let admin = cluster.invited("anna", "admin");
    let mut site = Site { cluster, admin };
    claims! {
        site;
        an_error_without_its_id_finds_the_device,
        a_wrong_password_leads_to_the_login,
        a_wrong_sender_has_a_command_that_helps,
        a_large_message_names_the_limit,
        a_missing_login_is_not_a_missing_connector,
    }
}

fn an_error_without_its_id_finds_the_device(site: &Site) {
    send(site.cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@partner.example"], "Scan");
    send(site.cluster.smtp, ["127.0.44.1", "hall-1"], ["scan@corp.example", "a@partner.example"], "Scan");
    site.refused("127.0.44.1");
    let search = |text: &str| site.admin.get(site.admin.get(&format!("/search?q={text}")).header("location"));
    assert!(!search("550+5.7.54+Unable+to+relay").has(200, &["127.0.44.1"]).text().contains("127.0.31.7"));
    site.admin.get("/search?q=hall-1").has(200, &["127.0.44.1"]);
}

fn a_wrong_password_leads_to_the_login(site: &Site) {
    site.logged_in("127.0.44.2", "wrong");
    let page = site.refused("127.0.44.2");
    page.has(200, &["Wrong password", "New password", "session refused --client-ip 127.0.44.2"]);
    site.admin.get("/devices/card?address=127.0.44.2").has(200, &["User name", &site.cluster.user]);
}

fn a_wrong_sender_has_a_command_that_helps(site: &Site) {
    let mail =
        || site.logged_in("127.0.44.3", &site.cluster.password).command("MAIL FROM:<mfp@printer.local>").unwrap();
    assert!(is_expected(&mail(), "550 5.7.60"));
    let page = site.refused("127.0.44.3");
    let cure = &page.has(200, &["may not send as mfp@printer.local", "Edit the login"]).all_commands()[0];
    site.cluster.ctl.says(cure, 0, &[]);
    assert!(mail().starts_with("250"), "{cure}");
}

fn a_large_message_names_the_limit(site: &Site) {
    site.cluster.ctl.says("connector set printers --max-message-size 1MB", 0, &[]);
    let mut wire = Wire::greeted("127.0.31.10", site.cluster.smtp).unwrap();
    wire.command("EHLO mfp").unwrap();
    assert!(wire.command("MAIL FROM:<scan@corp.example> SIZE=2000000").unwrap().starts_with("552"));
    site.refused("127.0.31.10").has(200, &["Connector printers accepts 1", "Raise the limit"]);
    assert!(!site.cluster.ctl.says("session refused --client-ip 127.0.31.10 -o json", 0, &["552"]).contains("allowed"));
}

fn a_missing_login_is_not_a_missing_connector(site: &Site) {
    let mut wire = Wire::implicit("127.0.44.4", site.cluster.submissions, &site.cluster.trust()).unwrap();
    wire.command("EHLO mfp").unwrap();
    assert!(wire.command("MAIL FROM:<scan@corp.example>").unwrap().starts_with("530"));
    site.refused("127.0.44.4").has(200, &["Port 465 asks for a login", "Give it a login"]);
    site.cluster.ctl.says("connector create erp --from 127.0.52.2 --relay none", 0, &[]);
    site.admin.get("/devices/card?address=127.0.52.2").has(422, &["cannot send without a login"]);
}
