//! The compiled program with a scripted member: its requests, output and exit codes.
#![allow(clippy::unwrap_used)]

mod change;
mod connector;
mod credential;
mod endpoints;
#[path = "../fake/mod.rs"]
mod fake;
mod fronts;
mod import;
mod import_clients;
mod import_exports;
mod import_postfix;
mod lists;
mod messages;
#[path = "../../../tests/src/needs.rs"]
mod needs;
mod nodes;
mod status;
mod terminal;
mod tls;
mod which_messages;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use fake::Fake;
use posthouse_proto::v1::{
    AwaitRevisionReply, ClusterStatusReply, Connector, ListConnectorsReply, ListSettingsReply, Member, StringList,
    WriteReply,
};
use serde_json::Value;

/// The result of one run.
struct Ran {
    code: i32,
    out: String,
    err: String,
}

impl Ran {
    #[track_caller]
    fn exits(self, code: i32) -> Self {
        assert_eq!(self.code, code, "stdout:\n{}\nstderr:\n{}", self.out, self.err);
        self
    }

    #[track_caller]
    fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error} in {}", self.out))
    }

    #[track_caller]
    fn problem(&self) -> Value {
        serde_json::from_str(&self.err).unwrap_or_else(|error| panic!("{error} in {}", self.err))
    }
}

/// A scripted member on a socket, and a directory for contexts.
struct Bench {
    fake: Fake,
    dir: tempfile::TempDir,
}

impl Bench {
    fn new() -> Self {
        let bench = Self { fake: Fake::default(), dir: tempfile::tempdir().unwrap() };
        bench.fake.says("list_settings", Ok(ListSettingsReply::default()));
        bench.fake.serve_unix(&bench.socket());
        bench
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join("node.sock")
    }

    /// Runs a command over the socket.
    fn run(&self, line: &str) -> Ran {
        self.run_with(line, "")
    }

    fn run_with(&self, line: &str, stdin: &str) -> Ran {
        let socket = self.socket();
        let words = ["--socket", socket.to_str().unwrap()].into_iter().chain(line.split_whitespace());
        run(self.dir.path(), &words.collect::<Vec<_>>(), stdin)
    }

    /// Makes every change succeed at revision 41, confirmed by n1 and n2 and not by `missing`.
    fn writes(&self, missing: &[&str]) {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let waited = AwaitRevisionReply {
            confirmed: names(&["n1", "n2"]),
            missing: names(missing),
            absent: vec![],
            elapsed_ms: 12,
        };
        self.fake.says("put_connector", Ok(written())).says("await_revision", Ok(waited));
    }
}

fn run(dir: &Path, words: &[&str], stdin: &str) -> Ran {
    let mut command = Command::new(env!("CARGO_BIN_EXE_posthousectl"));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("POSTHOUSECTL_")) {
        command.env_remove(name);
    }
    let mut child = command
        .env("POSTHOUSECTL_CONFIG_DIR", dir.join("ctl"))
        .current_dir(dir)
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A program that does not read its input may have ended already, so a failed write is ignored.
    let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
    let done = child.wait_with_output().unwrap();
    Ran {
        code: done.status.code().unwrap(),
        out: String::from_utf8(done.stdout).unwrap(),
        err: String::from_utf8(done.stderr).unwrap(),
    }
}

fn written() -> WriteReply {
    WriteReply { revision: 41, changed: true, warnings: vec!["host bits".into()], ..WriteReply::default() }
}

fn list(values: &[&str]) -> Option<StringList> {
    Some(StringList { values: values.iter().map(|value| (*value).to_owned()).collect() })
}

fn connectors() -> ListConnectorsReply {
    let scanners = Connector {
        name: "scanners".into(),
        enabled: Some(true),
        bindings: list(&["0.0.0.0:25", "[::]:25"]),
        remote_ip_ranges: list(&["10.20.31.0/26"]),
        auth_mechanism: list(&["tls"]),
        permission_groups: list(&["anonymous_users"]),
        rights: list(&[]),
        relay: "internal".into(),
        revision: 9,
        ..Connector::default()
    };
    ListConnectorsReply { connectors: vec![scanners], revision: 40, ..Default::default() }
}

fn cluster(healthy: bool, address: &str) -> ClusterStatusReply {
    ClusterStatusReply {
        cluster: "test".into(),
        leader: healthy.then(|| "n1".to_owned()),
        revision: 40,
        voters: 1,
        healthy,
        answered_by: "n1".into(),
        members: vec![Member {
            name: "n1".into(),
            role: "leader".into(),
            state: "active".into(),
            reachable: true,
            applied: 40,
            digest: "abc".into(),
            version: "0.1.0".into(),
            address: address.into(),
            ready: true,
            voter: true,
            ..Member::default()
        }],
        ..ClusterStatusReply::default()
    }
}
