//! What a site needs to switch off its old relay: a list of its clients, logins of a directory, aliases, quotas and
//! alerts.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod alerts;
mod aliases;
mod directory;
mod import_clients;
mod lockout;
mod narrow;
mod postfix_judge;
mod postfix_tables;
mod quotas;
mod same_values;
mod saved_files;

use std::net::SocketAddr;

use posthouse_tests::cluster::START;
use posthouse_tests::harm::is_expected;
use posthouse_tests::{Filed, TestCluster, Wire, until};

/// Sends one message in an open session. Returns the last reply, which may be a refusal.
pub(crate) fn submit(wire: &mut Wire, [from, to]: [&str; 2], header: &str) -> String {
    let recipients = to.split(' ').map(|to| format!("RCPT TO:<{to}>"));
    for line in [format!("MAIL FROM:<{from}>")].into_iter().chain(recipients).chain(["DATA".to_owned()]) {
        let reply = wire.command(&line).unwrap();
        if !reply.starts_with(['2', '3']) {
            _ = wire.command("RSET");
            return reply;
        }
    }
    wire.command(&format!("{header}\r\n\r\nPage one.\r\n.")).unwrap()
}

/// Sends one message without a login.
fn send(target: SocketAddr, source: &str, [from, to]: [&str; 2], subject: &str) -> String {
    let mut wire = Wire::greeted(source, target).unwrap();
    wire.command("EHLO device.example").unwrap();
    submit(&mut wire, [from, to], &format!("From: Device <{from}>\r\nSubject: {subject}"))
}

/// The first arrival of a subject.
fn arrival(cluster: &TestCluster, subject: &str) -> Filed {
    until(START, subject, || cluster.filed_by_subject().remove(subject)?.pop())
}

/// Writes a file into the cluster's folder, and returns its path.
fn file(cluster: &TestCluster, name: &str, text: &str) -> String {
    let path = cluster.path().join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[track_caller]
fn begins(reply: &str, beginning: &str) {
    assert!(is_expected(reply, beginning), "{reply}");
}

/// Exports the configuration. Returns its folder, after checking that it equals the cluster.
fn exported(cluster: &TestCluster) -> String {
    let folder = cluster.path().join("relay.d");
    _ = std::fs::remove_dir_all(&folder);
    let folder = folder.display().to_string();
    cluster.ctl.ok(&["export", "--out", &folder]);
    cluster.ctl.says(&format!("diff -f {folder}"), 0, &[]);
    folder
}
