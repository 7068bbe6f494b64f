//! Checks that the tests detect mistakes. Each entry of the table is a mistake of a line or two, and the quickest test
//! that must fail because of it. Run this by hand: it makes each mistake in a copy of the work tree, builds it and runs
//! its test (docs/internals/testing.md has the command). It is not part of the normal test run, because the table quotes source
//! text and test names, and every rename would break it. The first test lists outdated entries within a second; adapt
//! them when you run it.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use posthouse_tests::repository;

/// Unit tests in the crate with the mistake; nothing else has to be built for them.
const NODE: &str = "posthouse-node";
/// Tests that start the programs.
const SYSTEM: &str = "posthouse-tests";

/// Exit codes of nextest other than 0.
const NO_TESTS_RUN: i32 = 4;
const TESTS_FAILED: i32 = 100;
const BUILD_FAILED: i32 = 101;

/// A mistake, and the test that must detect it.
struct Break {
    /// The subject; `POSTHOUSE_BREAKS` selects by it.
    what: &'static str,
    /// The effect of the mistake.
    name: &'static str,
    file: &'static str,
    /// Text to replace, which occurs once in the file.
    old: &'static str,
    new: &'static str,
    package: &'static str,
    /// The test's name with its modules; for system tests, the modules are the folder and the file.
    test: &'static str,
}

const BREAKS: &[Break] = &[
    Break {
        what: "killed nodes",
        name: "after a restart the newest message is not sent",
        file: "node/storage/src/spool/recovery/recover.rs",
        old: "if id > backlog.last {",
        new: "if id >= backlog.last {",
        package: NODE,
        test: "spool::tests::small_and_large_messages_read_back_after_a_restart",
    },
    Break {
        what: "power cuts",
        name: "a message is written and not synced",
        file: "node/storage/src/spool/write/write_batch/mod.rs",
        old: "self.sync = true;\n        self.totals.commits += 1;",
        new: "self.totals.commits += 1;",
        package: NODE,
        test: "spool::tests::concurrent_commits_share_syncs",
    },
    Break {
        what: "promises",
        name: "a message is acknowledged before it is written",
        file: "node/storage/src/spool/write/write_batch/mod.rs",
        old: "let answer = PendingAnswer::Done(done);\n                        self.accept(arrival, answer, is_copied);",
        new: "drop(done.send(Ok(())));\n                        self.arrivals.push(arrival);",
        package: NODE,
        test: "spool::tests::nothing_is_acknowledged_after_a_failed_write",
    },
    Break {
        what: "copies",
        name: "a message is acknowledged before the second node has it",
        file: "node/storage/src/spool/copies/frame_queue.rs",
        old: "Some(ticket) if state.link == Some(ticket.link) && ticket.number > state.confirmed => {",
        new: "Some(ticket) if state.link.is_none() && ticket.number > state.confirmed => {",
        package: NODE,
        test: "spool::copies::tests::a_250_waits_for_the_second_copy",
    },
    Break {
        what: "copies",
        name: "another node delivers a message that crashed workers",
        file: "node/storage/src/spool/recovery/quarantine.rs",
        old: "record.held.get_or_insert(held);",
        new: "let _ = held;",
        package: NODE,
        test: "spool::copies::held_tests::a_message_that_crashes_workers_is_held_by_the_successor",
    },
    Break {
        what: "copies",
        name: "a message is delivered without the lease although it got a copy later",
        file: "node/storage/src/spool/copies/frame_queue.rs",
        old: "if self.has_unmarked.load(Ordering::SeqCst) {",
        new: "if false && self.has_unmarked.load(Ordering::SeqCst) {",
        package: NODE,
        test: "spool::copies::wait_tests::a_slow_node_delays_messages_by_a_second_only",
    },
    Break {
        what: "copies",
        name: "a delivery ends although another node has taken the message over",
        file: "node/core/src/queue/attempt/fence.rs",
        old: "let may_end = !self.all.has_given_up(self.id) && ",
        new: "let may_end = ",
        package: NODE,
        test: "queue::attempt::fence::tests::a_message_that_was_given_up_does_not_end",
    },
    Break {
        what: "copies",
        name: "the second node keeps what was delivered",
        file: "node/storage/src/spool/write/write_batch/copies.rs",
        old: "self.batch.delete(copy_key(id, owner));\n            self.delete_chunks(id, chunks);",
        new: "self.delete_chunks(id, chunks);",
        package: NODE,
        test: "spool::copies::tests::a_copy_ends_with_its_message",
    },
    Break {
        what: "logins",
        name: "two nodes use a refresh token at the same time",
        file: "node/outbound/src/oauth/refresh.rs",
        old: "if since.elapsed() < self.turn_max {",
        new: "if since.elapsed() > self.turn_max {",
        package: NODE,
        test: "oauth::refresh::tests::nodes_take_turns_with_a_replaced_token",
    },
    Break {
        what: "failing disks",
        name: "a message that the disk did not take is acknowledged",
        file: "node/storage/src/spool/write/change.rs",
        old: "Self::Done(done) => drop(done.send(Err(error.clone()))),",
        new: "Self::Done(done) => drop(done.send(Ok(()))),",
        package: NODE,
        test: "spool::tests::nothing_is_acknowledged_after_a_failed_write",
    },
    Break {
        what: "failing disks",
        name: "after a failed sync the next one is believed",
        file: "node/storage/src/spool/db/store.rs",
        old: "if let Some(reason) = self.failing.get() {\n            \
              return Err(SpoolError::Failing(reason.clone()));\n        }\n",
        new: "",
        package: NODE,
        test: "spool::tests::nothing_is_acknowledged_after_a_failed_write",
    },
    Break {
        what: "failing disks",
        name: "whoever shares a sync that fails is promised his message, and only who comes later is refused",
        file: "node/storage/src/spool/db/store.rs",
        old: "written.map_err(|error| self.write_error(&error))",
        new: "let _ = written.map_err(|error| self.write_error(&error));\n        Ok(())",
        package: SYSTEM,
        test: "durability::disk_errors::messages_on_a_failing_disk_get_no_250",
    },
    Break {
        what: "damaged messages",
        name: "a message with a wrong checksum is logged, and sent",
        file: "node/storage/src/spool/db/reader.rs",
        old: "return Err(self.damaged(\"the checksum is wrong\".to_owned()));",
        new: "tracing::error!(message.id = %self.id, \"the checksum is wrong\");",
        package: NODE,
        test: "spool::tests::changed_content_is_reported_as_damaged",
    },
    Break {
        what: "damaged messages",
        name: "a spool that has lost its newest log starts without the messages in it, and says nothing",
        file: "node/storage/src/disk/watermark.rs",
        old: "if found < confirmed.write {",
        new: "if false && found < confirmed.write {",
        package: NODE,
        test: "spool::recovery::damage_tests::a_damaged_spool_loses_no_message_silently",
    },
    Break {
        what: "deliveries cut short",
        name: "a delivered message stays in the spool, and every restart sends it again",
        file: "node/storage/src/spool/write/write_batch/mod.rs",
        old: "self.batch.delete_cf(&self.families.meta, key(record.id));\n        self.delete_chunks(",
        new: "self.delete_chunks(",
        package: NODE,
        test: "spool::tests::a_message_is_deleted_with_its_last_recipient",
    },
    Break {
        what: "deliveries cut short",
        name: "a message whose end was never answered counts as delivered",
        file: "node/smtp/src/smtp/client/transaction.rs",
        old: "let deferred = || Outcome::deferred(otherwise);",
        new: "let deferred = || Outcome::Delivered { reply: otherwise.clone() };",
        package: NODE,
        test: "smtp::client::tests::the_message_waits_when_the_connection_ends_after_the_dot",
    },
    Break {
        what: "raft store",
        name: "the last purged entry stays in the log",
        file: "node/core/src/raft/storage/log_store.rs",
        old: "log_id.index.saturating_add(1).to_be_bytes()",
        new: "log_id.index.to_be_bytes()",
        package: NODE,
        test: "raft::storage::store_tests::the_openraft_storage_suite_passes",
    },
    Break {
        what: "changes at once",
        name: "a change that was made for an older revision replaces a newer one",
        file: "node/policy/src/state/apply.rs",
        old: "Some(wanted) if actual.unwrap_or(0) != wanted",
        new: "Some(wanted) if actual.unwrap_or(0) < wanted",
        package: NODE,
        test: "state::tests::a_stale_revision_is_a_conflict",
    },
    Break {
        what: "changes at once",
        name: "a change is sent again that its leader may still make",
        file: "node/core/src/raft/propose.rs",
        old: "(last.leader_id.term, last.leader_id.node_id) > leader",
        new: "(last.leader_id.term, last.leader_id.node_id) >= leader",
        package: NODE,
        test: "raft::cluster_tests::the_log_settles_a_change_whose_answer_was_lost",
    },
    Break {
        what: "same state",
        name: "a kind of object is missing in snapshots",
        file: "node/policy/src/state/snapshot.rs",
        old: "ObjectKind::ALL.iter().flat_map(",
        new: "ObjectKind::ALL.iter().filter(|kind| **kind != ObjectKind::JoinToken).flat_map(",
        package: NODE,
        test: "state::tests::the_same_log_gives_the_same_state_also_through_a_snapshot",
    },
    Break {
        what: "revocation",
        name: "a session goes on with a password that was replaced",
        file: "node/policy/src/credential/mod.rs",
        old: "Proof::Password(secret) if !self.is_secret_live(secret, now_ms) => Err(CredentialRefusal::Secret),",
        new: "Proof::Password(_) => self.facts_ok(source, connector, now_ms),",
        package: NODE,
        test: "credential::tests::a_session_whose_password_was_replaced_is_refused",
    },
    Break {
        what: "revocation",
        name: "a node that was stopped takes what its leader said before for news",
        file: "node/core/src/raft/staleness.rs",
        old: "if now < self.contact_since + SETTLING_MS || as_of < self.contact_since {",
        new: "if now < self.contact_since + SETTLING_MS {",
        package: NODE,
        test: "raft::staleness::tests::messages_delayed_by_a_pause_confirm_nothing",
    },
    Break {
        what: "membership",
        name: "the last voter removes itself",
        file: "node/core/src/raft/membership/mod.rs",
        old: "(Some(&voter), None) if voters.len() > 1 =>",
        new: "(Some(&voter), None) =>",
        package: NODE,
        test: "raft::membership::tests::removed_members_leave_except_the_last_voter",
    },
    Break {
        what: "snapshots",
        name: "a snapshot is current that was not installed to its end",
        file: "node/core/src/raft/storage/state_machine.rs",
        old: "|meta| meta.last_log_id <= last && meta.last_log_id >= purged",
        new: "|meta| meta.last_log_id >= purged",
        package: NODE,
        test: "raft::storage::store_tests::a_snapshot_newer_than_the_state_is_deleted",
    },
    Break {
        what: "sick nodes",
        name: "a node that refuses gets connections when nobody else is left",
        file: "node/front/src/backends/backend.rs",
        old: "self < Self::Refusing",
        new: "self <= Self::Refusing",
        package: NODE,
        test: "backends::balance::tests::draining_and_refusing_are_never_chosen_and_nobody_is_tried_twice",
    },
    Break {
        what: "smuggling in",
        name: "a dot and a bare LF end the message",
        file: "node/smtp/src/smtp/data.rs",
        old: r"(At::DotCr, b'\n') => {",
        new: r"(At::Dot | At::DotCr, b'\n') => {",
        package: NODE,
        test: "smtp::data::tests::only_crlf_dot_crlf_ends_mail_data",
    },
    Break {
        what: "smuggling out",
        name: "only a dot alone on its line is doubled",
        file: "node/smtp/src/smtp/client/stuffing.rs",
        old: "if self.at_line_start && first == b'.' {",
        new: r"if self.at_line_start && first == b'.' && bytes.get(1) == Some(&b'\r') {",
        package: NODE,
        test: "smtp::client::stuffing::tests::known_messages_become_known_bytes",
    },
    Break {
        what: "smuggling out",
        name: "a bare CR or LF goes out as it is",
        file: "node/smtp/src/smtp/client/stuffing.rs",
        old: "_ => {\n                    self.put_space(out);",
        new: "_ => {\n                    out.push(first);",
        package: NODE,
        test: "smtp::client::stuffing::tests::known_messages_become_known_bytes",
    },
    Break {
        what: "starttls",
        name: "what a client sends behind STARTTLS in the clear is passed over",
        file: "node/smtp/src/smtp/session/commands.rs",
        old: "if !self.input.is_empty() {\n            return self.desynchronized();\n        }\n        \
              self.send(&reply::tls_ready());",
        new: "self.send(&reply::tls_ready());",
        package: NODE,
        test: "smtp::session::tests::nothing_said_in_the_clear_survives_starttls",
    },
    Break {
        what: "starttls",
        name: "a next hop that has no TLS for now gets the message in the clear, although its route requires TLS",
        file: "node/smtp/src/smtp/client/opening.rs",
        old: "} else if self.config.tls == TlsUse::Required {",
        new: "} else if self.config.tls == TlsUse::Required && reply.code.is_permanent() {",
        package: NODE,
        test: "smtp::client::tests::required_tls_never_falls_back",
    },
    Break {
        what: "logins",
        name: "a no comes sooner where there is no such user",
        file: "node/policy/src/credential/verifier.rs",
        old: "(tried..VERIFIERS_MAX).for_each(",
        new: "(tried..1).for_each(",
        package: NODE,
        test: "credential::verifier::tests::a_no_costs_the_same_whoever_the_user_is",
    },
    Break {
        what: "order of commands",
        name: "BDAT is taken without a recipient",
        file: "node/smtp/src/smtp/session/commands.rs",
        old: "(Data | Bdat(_), Some(0)) => Some(reply::need_rcpt_command()),",
        new: "(Data, Some(0)) => Some(reply::need_rcpt_command()),",
        package: NODE,
        test: "smtp::session::extensions_tests::illegal_orders_make_no_message",
    },
    Break {
        what: "relaying",
        name: "of the ways to name another domain in a local part only the percent sign is known",
        file: "node/policy/src/connector/permission/mod.rs",
        old: "Some(_) if !relays && is_routed(mailbox.local_part()) => {",
        new: "Some(_) if !relays && mailbox.local_part().contains('%') => {",
        package: NODE,
        test: "connector::permission::tests::no_form_of_a_relay_test_gets_past_a_client_that_may_not_relay",
    },
    Break {
        what: "choice of a connector",
        name: "the first connector by name wins, not the one with the narrowest range",
        file: "node/policy/src/connector/ranges/segments.rs",
        old: "Reverse((*last - *first, *owner, range))",
        new: "Reverse((*owner, *last - *first, range))",
        package: NODE,
        test: "connector::ranges::table::tests::most_specific_range_wins",
    },
    Break {
        what: "proxy headers",
        name: "who is listed as a balancer needs no signature at the address of a front",
        file: "node/core/src/inbound/header.rs",
        old: "if is_front_address(view, peer) {\n        ProxyHeaderPolicy::Signed\n    } else if \
              shared.options.proxy.trusted.iter().any(|trusted| trusted.contains(peer)) {\n        \
              ProxyHeaderPolicy::Required",
        new: "if shared.options.proxy.trusted.iter().any(|trusted| trusted.contains(peer)) {\n        \
              ProxyHeaderPolicy::Required\n    } else if is_front_address(view, peer) {\n        \
              ProxyHeaderPolicy::Signed",
        package: SYSTEM,
        test: "front::health::fronts_on_one_cluster",
    },
    Break {
        what: "limits",
        name: "a line without an end is kept however long it gets",
        file: "node/smtp/src/smtp/line.rs",
        old: "return (self.len() + 2 > limit).then(|| Err(self.refuse(LineError::TooLong)));",
        new: "return None;",
        package: NODE,
        test: "smtp::line::tests::a_megabyte_without_a_line_end_is_answered_at_once_and_not_kept",
    },
    Break {
        what: "floods",
        name: "an address may have one connection more than its limit",
        file: "node/front/src/proxy/sources.rs",
        old: "source.open >= limits.connections",
        new: "source.open > limits.connections",
        package: NODE,
        test: "proxy::sources::tests::one_source_has_so_many_connections_and_its_neighbour_too",
    },
    Break {
        what: "reports",
        name: "a report has a sender, and can be answered with another report",
        file: "node/core/src/queue/results/dsn.rs",
        old: "..Envelope::new(ReversePath::Null, paths)",
        new: "..Envelope::new(ReversePath::Mailbox(to.clone()), paths)",
        package: NODE,
        test: "queue::tests::dsn::sender_gets_one_delay_and_one_failure_report",
    },
    Break {
        what: "loops",
        name: "a node does not know another one among the mail servers of a domain",
        file: "node/outbound/src/resolve.rs",
        old: "if route.mx && (self.fqdn.eq_ignore_ascii_case(host) || cluster.has_name(host)) {",
        new: "if route.mx && self.fqdn.eq_ignore_ascii_case(host) {",
        package: NODE,
        test: "tests::dns::only_definite_dns_answers_are_permanent",
    },
    Break {
        what: "dns",
        name: "name servers that fail or are silent end a message",
        file: "node/outbound/src/dns/name_server.rs",
        old: "other => DnsFailure::Passing(other.to_string()),",
        new: "_ => DnsFailure::NoData,",
        package: NODE,
        test: "tests::dns::only_definite_dns_answers_are_permanent",
    },
    Break {
        what: "dns",
        name: "a domain with a null MX is tried for days",
        file: "node/outbound/src/resolve.rs",
        old: "Err(lasting(domain.as_str(), 556, (1, 10), text))",
        new: "Err(passing(domain.as_str(), (1, 10), text))",
        package: NODE,
        test: "tests::dns::only_definite_dns_answers_are_permanent",
    },
    Break {
        what: "secrets in logs",
        name: "a password that is said on a line of its own after an AUTH is written down",
        file: "node/smtp/src/smtp/session/transcript.rs",
        old: "if auth_seen || names_auth(line) {",
        new: "if auth_seen && names_auth(line) {",
        package: NODE,
        test: "smtp::session::transcript::tests::secrets_are_masked_and_nothing_else",
    },
    Break {
        what: "identities",
        name: "the certificate of any member speaks for every other",
        file: "node/core/src/raft/network/service.rs",
        old: "(Some(member), _) => member.value.name == caller.name && member.value.has_key(&caller.key),",
        new: "(Some(_), _) => true,",
        package: NODE,
        test: "raft::network::service::tests::a_member_cannot_act_as_another",
    },
    Break {
        what: "identities",
        name: "a front's certificate, and none at all, open the administrator's services",
        file: "node/admin/src/rights.rs",
        old: "| PeerIdentity::Anonymous => None,",
        new: "| PeerIdentity::Anonymous => everything(),",
        package: NODE,
        test: "access_tests::a_certificate_opens_what_its_role_needs_and_nothing_else",
    },
    Break {
        what: "repairs",
        name: "a repaired spool has messages again that were delivered",
        file: "node/storage/src/spool/recovery/repair/mod.rs",
        old: "if completed.get(&id) == Some(&true) {",
        new: "if completed.get(&id) == Some(&true) && self.record(id).is_none() {",
        package: NODE,
        test: "spool::recovery::damage_tests::a_repair_repeats_no_delivery",
    },
    Break {
        what: "snapshots",
        name: "the log goes before the state of a received snapshot is there",
        file: "node/core/src/raft/storage/log_store.rs",
        old: "store.expects_snapshot() &&",
        new: "false &&",
        package: NODE,
        test: "raft::storage::store_tests::a_crash_before_a_snapshot_install_keeps_the_log",
    },
    Break {
        what: "old copies",
        name: "a member that led leads on from an old copy of its data",
        file: "node/core/src/raft/storage/log_store.rs",
        old: "Some(vote) if vote.committed && vote.leader_id.node_id == node_id => {",
        new: "Some(vote) if !vote.committed && vote.leader_id.node_id == node_id => {",
        package: NODE,
        test: "raft::storage::log_store::tests::a_restarted_leader_must_be_elected_again",
    },
    Break {
        what: "upgrades",
        name: "a member passes over a change that only newer versions know",
        file: "node/core/src/raft/storage/state_machine.rs",
        old: "let command = Command::decode(&proposal.0)?;",
        new: "let Ok(command) = Command::decode(&proposal.0) else { continue };",
        package: NODE,
        test: "raft::storage::store_tests::an_unknown_command_stops_the_member",
    },
];

impl Break {
    /// The `src` directory of the crate with the mistake. It also contains the test, except for system tests.
    fn own_sources(&self) -> &Path {
        Path::new(self.file).ancestors().find(|path| path.ends_with("src")).expect("a source file")
    }

    /// The file of the test: that of the innermost module that has one.
    fn source(&self) -> Option<PathBuf> {
        let sources = if self.package == NODE { self.own_sources() } else { Path::new("tests/tests/system") };
        let root = repository().join(sources);
        let path = root.join(self.test.replace("::", "/"));
        let modules = path.ancestors().skip(1).take_while(|module| *module != root);
        modules.flat_map(|module| [module.with_extension("rs"), module.join("mod.rs")]).find(|file| file.is_file())
    }

    /// Where the entry does not match the sources.
    fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let text = std::fs::read_to_string(repository().join(self.file)).unwrap_or_default();
        let times = text.matches(self.old).count();
        if times != 1 {
            faults.push(format!("{} has {times} times, not once: {}", self.file, self.old));
        }
        if self.old == self.new {
            faults.push(format!("nothing is changed: {}", self.old));
        }
        let (_, function) = self.test.rsplit_once("::").unwrap();
        let source = self.source().map(|file| std::fs::read_to_string(file).unwrap()).unwrap_or_default();
        if !source.contains(&format!("fn {function}(")) {
            faults.push(format!("there is no test {}", self.test));
        }
        faults
    }

    /// Makes the mistake in the copy, runs the test, and reverts the mistake. The error explains why the test did not
    /// detect it.
    fn make_in(&self, copy: &Path) -> Result<(), String> {
        let file = copy.join(self.file);
        let right = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, right.replacen(self.old, self.new, 1)).unwrap();
        let ended = self.run_test(copy);
        std::fs::write(&file, right).unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        let why = match ended.status.code() {
            // A test that hangs is stopped after some minutes and has detected nothing.
            Some(TESTS_FAILED) if said.contains(" 1 timed out") => "the test hung",
            Some(TESTS_FAILED) => return Ok(()),
            Some(0) if said.contains("SKIPPED ") => "the test was skipped",
            Some(0) => "the test passed",
            Some(NO_TESTS_RUN) => "no test ran",
            Some(BUILD_FAILED) => "it does not build",
            _ => "cargo failed",
        };
        let lines: Vec<&str> = said.lines().collect();
        Err(format!("{why}\n{}", lines[lines.len().saturating_sub(30)..].join("\n")))
    }

    fn run_test(&self, copy: &Path) -> Output {
        let manifest = copy.join(self.own_sources()).with_file_name("Cargo.toml").display().to_string();
        let target: &[&str] = match self.package {
            NODE => &["--manifest-path", &manifest, "--lib"],
            system => &["-p", system, "--test", "system"],
        };
        // A system test starts the programs beside its executable, so build them, too.
        if self.package == SYSTEM {
            let built = cargo(copy, &["build", "--locked", "--workspace"]);
            if !built.status.success() {
                return built;
            }
        }
        let chosen = format!("test(={})", self.test);
        let run = [
            "nextest",
            "run",
            "--locked",
            "--config-file",
            "tests/nextest.toml",
            "--run-ignored=all",
            "--success-output=final",
        ];
        cargo(copy, &[&run[..], target, &["-E", chosen.as_str()]].concat())
    }
}

/// Runs cargo in the copy, with a separate build directory that is kept, so that the next run need not build the
/// libraries again.
fn cargo(copy: &Path, args: &[&str]) -> Output {
    let built = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    Command::new("cargo")
        .args(args)
        .current_dir(copy)
        .env("CARGO_TARGET_DIR", repository().join(built).join("broken"))
        // Only two files change from one mistake to the next.
        .env("CARGO_INCREMENTAL", "1")
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

/// Copies the work tree without ignored files.
fn copy_work_tree(to: &Path) {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(repository());
    let listed = git.output().unwrap();
    assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
    for name in String::from_utf8(listed.stdout).unwrap().split_terminator('\0') {
        let (from, to) = (repository().join(name), to.join(name));
        // git lists removed files until the removal is committed.
        if from.exists() {
            std::fs::create_dir_all(to.parent().unwrap()).unwrap();
            std::fs::copy(from, to).unwrap();
        }
    }
}

#[test]
#[ignore = "quotes source text; run it by hand before the test below"]
fn every_mistake_has_its_place_and_its_test() {
    let faults: Vec<String> = BREAKS.iter().flat_map(Break::faults).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
#[ignore = "builds the node once for each mistake; docs/internals/testing.md has the command"]
fn every_mistake_is_noticed() {
    let wanted = std::env::var("POSTHOUSE_BREAKS").unwrap_or_default();
    let is_wanted = |one: &&Break| wanted.split(',').any(|words| one.what.contains(words.trim()));
    let chosen: Vec<&Break> = BREAKS.iter().filter(is_wanted).collect();
    assert!(!chosen.is_empty(), "POSTHOUSE_BREAKS={wanted} chooses none");
    let copy = tempfile::Builder::new().prefix("posthouse-broken-").tempdir().unwrap();
    copy_work_tree(copy.path());
    let mut missed = Vec::new();
    for one in chosen {
        let noticed = one.make_in(copy.path());
        println!("{} {}: {}", if noticed.is_ok() { "caught" } else { "MISSED" }, one.what, one.name);
        missed.extend(noticed.err().map(|why| format!("{}: {}: {why}", one.what, one.name)));
    }
    assert!(missed.is_empty(), "{}", missed.join("\n\n"));
}
