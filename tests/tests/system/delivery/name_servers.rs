//! Routes by MX behind name servers that are dead, drop signatures, or are BIND. Mail servers have an address for
//! documentation, and no test connects to them.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{SocketAddr, UdpSocket};

use posthouse_tests::{TestCluster, free_port};

fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

#[test]
fn a_dead_name_server_is_named_in_time() {
    let silent = UdpSocket::bind(local()).unwrap();
    let dns = silent.local_addr().unwrap();
    let cluster = TestCluster::start_with(&format!("[dns]\nservers = [\"{dns}\"]\n"));
    cluster.ctl.ok(&["route", "add", "partner.example", "--mx"]);
    let output = cluster.ctl.run(&["route", "test", "a@partner.example"]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains(&format!("the name servers ({dns}) did not answer")), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}
