//! One change, sent by each interface: by command, by `apply`, by the JSON API and by the forms of the console. All get
//! the same verdict, and store the same object. `table` sends the rows, and the other files have them.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod logins;
mod people;
mod relaying;
mod secrets;
mod table;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::{TestCluster, claims, needs};

use logins::{a_first_login_checks_the_certificate, a_refused_certificate_is_pinned_as_printed};
use people::access_ends_with_its_owner;
use relaying::{
    a_new_connector_has_one_set_of_defaults, ranges_are_read_and_guarded_alike, the_guard_covers_domains_and_aliases,
};
use secrets::{a_directory_keeps_its_password, a_proxy_gets_no_stored_secret, a_route_keeps_its_secret};
use table::Table;

#[test]
#[ignore = "extended: needs slapd"]
fn every_interface_gives_the_same_verdict() {
    needs!("curl", "openssl", "/usr/sbin/slapd");
    let mut table = Table::on(TestCluster::one_node_with(CONSOLE));
    claims! {
        table;
        a_route_keeps_its_secret,
        a_directory_keeps_its_password,
        a_proxy_gets_no_stored_secret,
        a_first_login_checks_the_certificate,
        a_refused_certificate_is_pinned_as_printed,
        ranges_are_read_and_guarded_alike,
        the_guard_covers_domains_and_aliases,
        a_new_connector_has_one_set_of_defaults,
        access_ends_with_its_owner,
    }
}
