//! Limits hold for the whole cluster: a device that uses all nodes gets no more than one that uses a single node.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::wire::base64;
use posthouse_tests::{TestCluster, Wire, claims, http_get, until};
use rustix::process::Signal;

/// Shorter than the minute in which nodes count, and than the timeout of an idle session.
const SOON: Duration = Duration::from_secs(30);

/// Repeats a wrong login until a node defers it. The tries are too few to reach a limit by themselves.
#[track_caller]
fn until_put_off(what: &str, log_in: impl Fn() -> Vec<String>) {
    until(SOON, &format!("the node puts {what} off"), || {
        if log_in()[0].starts_with("454 4.7.0") {
            return Some(());
        }
        std::thread::sleep(SOON / 10);
        None
    });
}

/// Opens a session and sends `EHLO`. The error is the refusal.
fn open(source: &str, target: std::net::SocketAddr) -> Result<Dialog, String> {
    let mut dialog = Dialog::connect(source.parse().unwrap(), target).map_err(|error| error.to_string())?;
    let banner = dialog.reply().map_err(|error| error.to_string())?;
    if !banner.starts_with("220") {
        return Err(banner);
    }
    dialog.command("EHLO device.example").unwrap();
    Ok(dialog)
}

/// Clients without `SIZE=` that read the reply only after the whole message.
fn much_too_large_message_is_refused_at_its_end(cluster: &TestCluster) {
    let mut wire = Wire::greeted("127.0.31.7", cluster.smtp).unwrap();
    for line in ["HELO printer.example", "MAIL FROM:<scan@corp.example>", "RCPT TO:<ops@corp.example>"] {
        wire.expect_to(line, "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    let megabyte = format!("{}\r\n", "x".repeat(998)).repeat(1_000);
    for _ in 0..150 {
        wire.send(&megabyte).unwrap();
    }
    wire.expect_to(".", "552 5.3.4").unwrap();
    wire.expect_to("NOOP", "250").unwrap();
}

/// Sends a message. The error is the first negative reply.
fn message(dialog: &mut Dialog, id: &str) -> Result<(), String> {
    let body = format!("Message-ID: <{id}@device.example>\r\n\r\n{id}\r\n.");
    for line in ["MAIL FROM:<scan@corp.example>", "RCPT TO:<a@corp.example>", "DATA", &body] {
        let reply = dialog.command(line).map_err(|error| error.to_string())?;
        if !reply.starts_with('2') && !reply.starts_with('3') {
            return Err(reply);
        }
    }
    Ok(())
}

/// The replies to logins with a wrong password, each for another user.
fn guess(source: &str, target: std::net::SocketAddr, tries: usize) -> Vec<String> {
    static USERS: AtomicU32 = AtomicU32::new(0);
    let names = (0..tries).map(|_| format!("nobody{}", USERS.fetch_add(1, Ordering::Relaxed)));
    log_in(source, target, names.map(|name| (name, "wrong".to_owned())))
}

/// The replies to logins with these names and passwords.
fn log_in(source: &str, target: std::net::SocketAddr, tries: impl Iterator<Item = (String, String)>) -> Vec<String> {
    let mut dialog = open(source, target).expect("a session");
    let line = |(name, password)| format!("AUTH PLAIN {}", base64(format!("\0{name}\0{password}")));
    tries.map(|login| dialog.command(&line(login)).unwrap_or_else(|error| error.to_string())).collect()
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn limits_on_one_cluster() {
    let mut cluster = TestCluster::start_with("[xclient]\ntrusted = [\"127.0.7.1\"]\n");
    claims! {
        cluster;
        password_guessing_is_limited_on_every_node,
        rate_and_connection_limits_are_cluster_wide,
        message_rates_count_by_user_or_by_both,
        much_too_large_message_is_refused_at_its_end,
        one_session_at_a_time_fits_a_limit_of_one,
        a_node_without_the_others_counts_alone,
    }
}

fn password_guessing_is_limited_on_every_node(cluster: &TestCluster) {
    cluster.wait_healthy();
    let create = "connector create guessed --from 127.0.51.0/24 --auth-mechanism tls,basic_auth --permission-groups \
                  exchange_users --auth-tarpit-interval 0s --max-logon-failures 0 --max-protocol-errors 0";
    cluster.ctl.ok(&create.split_ascii_whitespace().collect::<Vec<_>>());
    // 34 on each node, so no node alone counts a hundred. All nodes at once, because the hundred hashes must fit into a
    // minute on a busy machine.
    std::thread::scope(|scope| {
        for node in &cluster.nodes {
            scope.spawn(|| {
                let told = guess("127.0.51.1", node.smtp, 34);
                assert!(told.iter().filter(|reply| reply.starts_with("535 5.7.3")).count() >= 30, "{told:?}");
            });
        }
    });
    for node in &cluster.nodes {
        until_put_off("the address", || guess("127.0.51.1", node.smtp, 1));
        assert!(guess("127.0.51.2", node.smtp, 1)[0].starts_with("535 5.7.3"), "another address answers for itself");
        let page = http_get(node.http, "/metrics").1;
        let counted = |words: &[&str]| page.lines().any(|line| words.iter().all(|word| line.contains(word)));
        assert!(counted(&["posthouse_inbound_auth_total", "put_off"]), "{page}");
        let refused = ["posthouse_inbound_rejections_total", "guessed", "\"535\"", "\"5.7.3\""];
        assert!(counted(&refused), "{page}");
    }

    // One name, with four different passwords on each node. A device that repeats its old password is no guesser.
    let of = |name: &str, passwords: std::ops::Range<u32>| {
        passwords.map(|number| (name.to_owned(), format!("wrong{number}"))).collect::<Vec<_>>().into_iter()
    };
    for (index, node) in (0..).zip(&cluster.nodes) {
        log_in("127.0.51.3", node.smtp, of("erp", index * 4..index * 4 + 4));
        log_in("127.0.51.3", node.smtp, of("scanner", 0..1).cycle().take(20));
    }
    for node in &cluster.nodes {
        until_put_off("the name", || log_in("127.0.51.3", node.smtp, of("erp", 99..100)));
        assert!(log_in("127.0.51.3", node.smtp, of("scanner", 0..1))[0].starts_with("535 5.7.3"), "the others go on");
    }
}

fn rate_and_connection_limits_are_cluster_wide(cluster: &TestCluster) {
    cluster.wait_healthy();
    cluster.ctl.ok(&[
        "connector",
        "create",
        "slow",
        "--from",
        "127.0.50.0/24",
        "--relay",
        "internal",
        "--rate",
        "60/min",
        "--max-inbound-connection-per-source",
        "6",
    ]);

    // One device sends in turn through one session to each node, until every node refuses. It gets 60 messages, and
    // those sent in the half second before all nodes have the new counts.
    let (mut accepted, mut sent, mut refused) = (0_u32, 0_u32, 0_u32);
    let began = Instant::now();
    let mut in_flight_max = 0;
    let mut recent = std::collections::VecDeque::new();
    while refused < 30 {
        assert!(began.elapsed() < Duration::from_secs(50), "{accepted} accepted, {refused} refused");
        for (index, node) in cluster.nodes.iter().enumerate() {
            let mut dialog = open("127.0.50.1", node.smtp).expect("a session");
            for turn in 0..5 {
                match message(&mut dialog, &format!("rate-{index}-{sent}-{turn}")) {
                    Ok(()) => {
                        accepted += 1;
                        recent.push_back(Instant::now());
                        while recent.front().is_some_and(|at| at.elapsed() > Duration::from_millis(1500)) {
                            recent.pop_front();
                        }
                        in_flight_max = in_flight_max.max(u32::try_from(recent.len()).unwrap());
                    }
                    Err(reply) => {
                        assert!(reply.starts_with(TOO_FAST), "{reply}");
                        assert!(reply.ends_with(']'), "the session id: {reply}");
                        assert!(dialog.command("NOOP").is_err(), "421 closes");
                        refused += 1;
                        break;
                    }
                }
            }
            sent += 1;
        }
    }
    println!("{accepted} messages accepted of 60; at most {in_flight_max} came in 1.5 s");
    assert!(accepted >= 60, "{accepted}: the limit is not lower than it says");
    // Without common counts it would be three times the limit.
    assert!(accepted <= 60 + in_flight_max.min(59), "{accepted} accepted, {in_flight_max} within 1.5 s");
    // Other devices have their own count.
    message(&mut open("127.0.50.2", cluster.nodes[0].smtp).unwrap(), "other").unwrap();

    // Six sessions, two on each node; a seventh is refused on every node.
    let held: Vec<Dialog> =
        (0..6).map(|index| open("127.0.50.9", cluster.nodes[index % 3].smtp).expect("one of six")).collect();
    let full = "421 4.3.2 The maximum number of concurrent server connections has exceeded a per-source limit";
    for node in &cluster.nodes {
        let reply = until(SOON, "the other nodes' sessions are known", || open("127.0.50.9", node.smtp).err());
        assert!(reply.starts_with(full) && reply.ends_with(']'), "{reply}");
    }
    let counted = |reason: &str| -> f64 {
        let series = format!("posthouse_inbound_limit_refusals_total{{connector=\"slow\",reason=\"{reason}\"}} ");
        let pages = cluster.nodes.iter().map(|node| http_get(node.http, "/metrics").1);
        let lines: Vec<String> = pages.flat_map(|page| page.lines().map(str::to_owned).collect::<Vec<_>>()).collect();
        lines.iter().filter_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok()).sum()
    };
    assert!((counted("message_rate") - f64::from(refused)).abs() < 0.5, "{}", counted("message_rate"));
    assert!(counted("max_connections_per_source") >= 3.0);
    drop(held);
    until(SOON, "there is room again", || open("127.0.50.9", cluster.nodes[0].smtp).ok());
}

const TOO_MANY: &str = "421 4.3.2 The maximum number of concurrent server connections has exceeded a limit";
const TOO_FAST: &str = "421 4.4.2 Message submission rate for this client has exceeded the configured limit";

/// The limit is six sessions over all nodes. A node without contact to the others counts only its own.
fn a_node_without_the_others_counts_alone(cluster: &TestCluster) {
    cluster.wait_healthy();
    let create = "connector create few --from 127.0.54.0/24 --relay internal --max-inbound-connection 6 \
                  --max-inbound-connection-percentage-per-source 100";
    cluster.ctl.ok(&create.split_ascii_whitespace().collect::<Vec<_>>());
    let one = |number: usize, node: usize| open(&format!("127.0.54.{number}"), cluster.nodes[node].smtp);
    let mut held: Vec<Dialog> = (0..6).map(|number| one(1 + number, number % 3).expect("one of six")).collect();
    for node in 0..3 {
        let refused = until(SOON, "the other nodes' sessions are known", || one(20, node).err());
        assert!(refused.starts_with(TOO_MANY) && refused.ends_with(']'), "{refused}");
    }
    // The other nodes are stopped, so this node counts only its own two of the six sessions.
    for other in [1, 2] {
        cluster.procs[other].as_ref().unwrap().signal(Signal::STOP);
    }
    held.extend((30..34).map(|number| until(SOON, "the silent nodes' sessions are forgotten", || one(number, 0).ok())));
    let refused = one(34, 0).err().expect("its own limit holds");
    assert!(refused.starts_with(TOO_MANY), "{refused}");
}

/// One account used from many addresses, and many accounts from one address.
fn message_rates_count_by_user_or_by_both(cluster: &TestCluster) {
    cluster.wait_healthy();
    for (name, range, source) in [("by-user", "127.0.55.0/24", "user"), ("by-both", "127.0.56.0/24", "all")] {
        let create = format!(
            "connector create {name} --from {range} --auth-mechanism tls,basic_auth --permission-groups exchange_users \
             --message-rate-limit 6 --message-rate-source {source}"
        );
        cluster.ctl.ok(&create.split_ascii_whitespace().collect::<Vec<_>>());
    }
    let secret = cluster.path().join("secret");
    std::fs::write(&secret, "paper tray").unwrap();
    for user in ["erp", "crm", "hr"] {
        let file = secret.to_str().unwrap();
        cluster.ctl.ok(&["credential", "create", user, "--sender", "*", "--password-file", file]);
    }
    // Messages are spread over the nodes, so that no node alone reaches the limit.
    let send = |user: &str, source: &str, node: usize| {
        let mut dialog = open(source, cluster.nodes[node].smtp)?;
        let login = base64(format!("\0{user}\0paper tray"));
        let told = dialog.command(&format!("AUTH PLAIN {login}")).unwrap();
        assert!(told.starts_with("235"), "{told}");
        message(&mut dialog, &format!("{user}-{source}-{node}-{:?}", Instant::now()))
    };
    let refused_everywhere = |user: &str, source: &str| {
        // Nodes exchange their counts within half a second.
        std::thread::sleep(Duration::from_secs(1));
        for node in 0..3 {
            // A node may not have received the counts yet after a pause. One more message does not reach the limit of a
            // single node.
            let told = send(user, source, node).err().or_else(|| {
                std::thread::sleep(Duration::from_secs(1));
                send(user, source, node).err()
            });
            let told = told.expect("one too many");
            assert!(told.starts_with(TOO_FAST), "{user} from {source}: {told}");
        }
    };
    for number in 0..6 {
        send("erp", &format!("127.0.55.{}", 1 + number), number % 3).expect("one of six");
    }
    refused_everywhere("erp", "127.0.55.100");
    send("crm", "127.0.55.1", 0).expect("another user, from an address that has sent");

    for number in 0..6 {
        send(if number < 3 { "erp" } else { "crm" }, "127.0.56.1", number % 3).expect("one of six");
    }
    refused_everywhere("hr", "127.0.56.1");
    for number in 0..3 {
        send("erp", &format!("127.0.56.{}", 10 + number), number).expect("three more of this user");
    }
    refused_everywhere("erp", "127.0.56.100");
    send("hr", "127.0.56.2", 0).expect("neither the user nor the address has sent much");
}

/// Where a slow client is in the dialogue.
#[derive(Clone, Copy, Debug)]
enum Within {
    Command,
    Data,
    Chunk,
    Handshake,
}

/// Sends one octet a second. Returns the time until the connection ended, and the last reply.
fn dribble(cluster: &TestCluster, source: &str, within: Within) -> (Duration, String) {
    let node = &cluster.nodes[0];
    let mut wire = match within {
        Within::Handshake => Wire::connect(source.parse().unwrap(), node.submissions).unwrap(),
        _ => Wire::greeted(source, node.smtp).unwrap(),
    };
    let lines: &[(&str, &str)] = match within {
        Within::Command | Within::Handshake => &[],
        Within::Data => {
            &[("EHLO x.example", "250"), ("MAIL FROM:<>", "250"), ("RCPT TO:<a@corp.example>", "250"), ("DATA", "354")]
        }
        Within::Chunk => &[("EHLO x.example", "250"), ("MAIL FROM:<>", "250"), ("RCPT TO:<a@corp.example>", "250")],
    };
    for (line, beginning) in lines {
        wire.expect_to(line, beginning).unwrap();
    }
    if matches!(within, Within::Chunk) {
        wire.send("BDAT 100000 LAST\r\n").unwrap();
    }
    // The start of a handshake record (RFC 8446 §5.1) with a length of 500 octets.
    let begin: &[u8] =
        if matches!(within, Within::Handshake) { &[0x16, 0x03, 0x01, 0x01, 0xf4, 0x01] } else { b"X-SLOW" };
    let mut octets = begin.iter().copied().chain(std::iter::repeat(b'x'));
    let began = Instant::now();
    loop {
        // A closed connection may be detected only when the next octet is sent.
        let _ = wire.send([octets.next().unwrap()]);
        if let Some(said) = wire.until_closed(Duration::from_secs(1)) {
            return (began.elapsed(), String::from_utf8_lossy(&said).into_owned());
        }
        assert!(began.elapsed() < Duration::from_secs(60), "{within:?}: for ever");
    }
}

/// Maximum refusals among twelve sessions: a busy node may report the end of a session too late.
const LATE: usize = 6;

/// Other nodes learn of the end of a session a moment later. A device that reconnects in that time must not be refused.
fn one_session_at_a_time_fits_a_limit_of_one(cluster: &TestCluster) {
    cluster.wait_healthy();
    let create = "connector create one --from 127.0.53.0/24 --relay internal --max-inbound-connection-per-source 1";
    cluster.ctl.ok(&create.split_ascii_whitespace().collect::<Vec<_>>());
    let mut refused = Vec::new();
    for _ in 0..12 {
        match open("127.0.53.7", cluster.smtp) {
            Ok(mut dialog) => drop(dialog.command("QUIT").unwrap()),
            Err(told) => refused.push(told),
        }
    }
    assert!(refused.len() <= LATE, "{refused:?}");
    let held = until(SOON, "a session", || open("127.0.53.7", cluster.smtp).ok());
    let second = until(SOON, "a second session at the same time is refused", || open("127.0.53.7", cluster.smtp).err());
    assert!(second.starts_with("421 4.3.2"), "{second}");
    drop(held);
    // The same applies behind a proxy that uses XCLIENT.
    let mut refused = Vec::new();
    for number in 0..12 {
        let mut dialog = open("127.0.7.1", cluster.nodes[number % 3].smtp).unwrap();
        let told = dialog.command("XCLIENT ADDR=127.0.53.8").unwrap();
        if told.starts_with("220") {
            dialog.command("QUIT").unwrap();
        } else {
            refused.push(told);
        }
    }
    assert!(refused.len() <= LATE, "{refused:?}");
}

/// One octet a second in a command, in mail data, in a chunk and in a TLS handshake. (In a PROXY header:
/// `proxy_table`.)
#[test]
#[ignore = "extended: a long run under load"]
fn slow_clients_cost_bounded_time_and_memory() {
    const EACH: usize = 40;
    let cluster = TestCluster::start();
    cluster.wait_healthy();
    let create = "connector create slow --from 127.0.52.0/24 --relay internal --connection-inactivity-timeout 4s \
                  --max-inbound-connection-per-source unlimited";
    cluster.ctl.ok(&create.split_ascii_whitespace().collect::<Vec<_>>());
    let node = cluster.procs[0].as_ref().unwrap();
    let before = node.resident() / 1024;
    let ways = [Within::Command, Within::Data, Within::Chunk, Within::Handshake];
    let (outcomes, held) = std::thread::scope(|scope| {
        let clients: Vec<_> = ways
            .iter()
            .flat_map(|&within| (0..EACH).map(move |number| (within, format!("127.0.52.{}", 1 + number % 200))))
            .map(|(within, source)| {
                let cluster = &cluster;
                (within, scope.spawn(move || dribble(cluster, &source, within)))
            })
            .collect();
        std::thread::sleep(Duration::from_secs(3));
        let held = node.resident() / 1024;
        (clients.into_iter().map(|(within, client)| (within, client.join().unwrap())).collect::<Vec<_>>(), held)
    });
    let handshakes = outcomes.iter().filter(|(within, _)| matches!(within, Within::Handshake));
    let first_handshake = handshakes.map(|(_, (took, _))| took).min().unwrap();
    for (within, (took, said)) in &outcomes {
        // The connector's timeout ends a session before the longer timeout of a handshake would.
        let is_right = match within {
            Within::Handshake => took.as_secs() >= 25,
            _ => took.as_secs() >= 3 && took < first_handshake,
        };
        assert!(is_right, "{within:?}: {took:?}, and the first handshake ended after {first_handshake:?}");
        match within {
            Within::Handshake => {}
            _ => assert!(said.starts_with("421 4.7.0 Timeout waiting for client input"), "{within:?}: {said}"),
        }
    }
    let each = held.saturating_sub(before) / (ways.len() * EACH) as u64;
    println!("{} slow clients held {each} KiB each", ways.len() * EACH);
    assert!(each <= 128, "{each} KiB for each slow client");
    // Other devices are still served.
    let mut dialog = open("127.0.52.250", cluster.nodes[0].smtp).expect("a session");
    message(&mut dialog, "after-the-slow").unwrap();
}
