//! A node's memory use does not depend on the size of a message.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine as _;
use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::clients::tls_dialog::Talk;
use posthouse_tests::cluster::{Proc, Stage, binary};
use posthouse_tests::{TestCluster, needs, until};

const MIB: u64 = 1024 * 1024;
/// The size of one message.
const MESSAGE: u64 = 100 * MIB;
/// Maximum rise of a node's memory during one message. Its first megabytes stay in the cache or in a memtable, and a few
/// more are on their way between the nodes. The release build takes less than 16 MiB (`benches/benches/scale.rs`).
const RISE_MAX: u64 = 20 * MIB;
/// Maximum rise of the first node over all messages.
const TOTAL_RISE_MAX: u64 = MESSAGE / 2;
/// Bytes per write, chosen so that writes do not align with any buffer.
const PIECE: usize = 60_007;

/// How a message is sent.
#[derive(Clone, Copy, Debug)]
enum By {
    Data,
    Bdat,
}

/// Sends one message of [`MESSAGE`] octets, generated during sending.
fn send(target: SocketAddr, by: By) {
    let mut dialog = Dialog::connect("127.0.31.7".parse().unwrap(), target).unwrap();
    dialog.stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    assert!(dialog.reply().unwrap().starts_with("220"));
    for line in ["EHLO device.example", "MAIL FROM:<scan@corp.example>", "RCPT TO:<x@partner.example>"] {
        let reply = dialog.command(line).unwrap();
        assert!(reply.starts_with("250"), "{line}: {reply}");
    }
    let header = b"Subject: large\r\n\r\n";
    let line = [&[b'x'; 76][..], b"\r\n"].concat();
    let piece: Vec<u8> = line.iter().copied().cycle().take(line.len() * (PIECE / line.len())).collect();
    let pieces = MESSAGE / piece.len() as u64;
    match by {
        By::Data => {
            assert!(dialog.command("DATA").unwrap().starts_with("354"));
            dialog.send(header).unwrap();
            for _ in 0..pieces {
                dialog.send(&piece).unwrap();
            }
            dialog.send(b".\r\n").unwrap();
        }
        By::Bdat => {
            // The whole message in one chunk, as sent by clients that have its size in advance.
            let size = header.len() as u64 + pieces * piece.len() as u64;
            dialog.send(format!("BDAT {size} LAST\r\n").as_bytes()).unwrap();
            dialog.send(header).unwrap();
            for _ in 0..pieces {
                dialog.send(&piece).unwrap();
            }
        }
    }
    let reply = dialog.reply().unwrap();
    assert!(reply.starts_with("250 2.6.0"), "{by:?}: {reply}");
    dialog.command("QUIT").unwrap();
}

/// Waits until the sink has the whole message, and removes it there. A report of its failure does not count.
fn take_from_sink(cluster: &TestCluster) {
    let dir = cluster.path().join("maildir/new");
    let file =
        until(Duration::from_secs(120), "the sink has the message", || std::fs::read_dir(&dir).ok()?.next()?.ok());
    let size = file.metadata().unwrap().len();
    assert!(size > MESSAGE / 100 * 95, "the sink has a message of {size} octets");
    std::fs::remove_file(file.path()).unwrap();
}

fn resident(cluster: &TestCluster) -> [u64; 3] {
    [0, 1, 2].map(|index| cluster.procs[index].as_ref().unwrap().resident())
}

/// How far the memory of each node rises at most while the first receives, copies and delivers one message.
fn rise_during_message(cluster: &TestCluster, by: By) -> [u64; 3] {
    let (before, is_done) = (resident(cluster), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let watching = scope.spawn(|| {
            let mut rise = [0; 3];
            while !is_done.load(Ordering::SeqCst) {
                let now = resident(cluster);
                rise = [0, 1, 2].map(|index| now[index].saturating_sub(before[index]).max(rise[index]));
                std::thread::sleep(Duration::from_millis(5));
            }
            rise
        });
        let done = OnDrop(&is_done);
        send(cluster.nodes[0].smtp, by);
        take_from_sink(cluster);
        drop(done);
        watching.join().unwrap()
    })
}

#[test]
#[ignore = "extended: a long run under load"]
fn large_messages_do_not_raise_memory() {
    let mut cluster = TestCluster::start_on(&Stage::loopback());
    let limit = (2 * MESSAGE).to_string();
    cluster.sink.kill();
    let (listen, maildir) = (cluster.sink_addr.to_string(), cluster.path().join("maildir"));
    let args = ["sink", "--listen", &listen, "--maildir", maildir.to_str().unwrap(), "--max-message-size", &limit];
    cluster.sink = Proc::start("sink", cluster.path(), &binary("posthouse"), &args.map(str::to_owned));
    cluster.wait_healthy();
    // With `prefer`, a copy that falls behind the client begins again.
    cluster.ctl.ok(&["connector", "set", "printers", "--max-message-size", &limit, "--shadow", "require"]);
    cluster.settled();
    let cold = resident(&cluster);
    for by in [By::Data, By::Bdat] {
        let rise = rise_during_message(&cluster, by);
        println!("{by:?}: rises of {:?} KiB while a message of 100 MiB passed", rise.map(|one| one / 1024));
        let is_bounded = rise.iter().all(|one| *one <= RISE_MAX);
        assert!(is_bounded, "{by:?}: resident memory rose by {rise:?} bytes");
    }
    let rise = resident(&cluster)[0].saturating_sub(cold[0]);
    println!("all messages together: a rise of {} KiB", rise / 1024);
    assert!(rise <= TOTAL_RISE_MAX, "all messages together raised resident memory by {} KiB", rise / 1024);
}

/// Hashing a password needs 19 MiB, so many failed logins must not exhaust a node's memory.
#[test]
#[ignore = "extended: a long run under load"]
fn failed_logins_do_not_raise_memory() {
    needs!("python3");
    let cluster = TestCluster::one_node();
    let slow = ["--auth-tarpit-interval", "0s", "--max-logon-failures", "0", "--max-protocol-errors", "0"];
    cluster.ctl.ok(&[&["connector", "set", "submission"][..], &slow].concat());
    let node = cluster.procs[0].as_ref().unwrap();
    let guess = |round: usize| {
        let encode = |number: usize| base64::engine::general_purpose::STANDARD.encode(format!("\0u{number}\0guess"));
        let guesses: Vec<String> =
            (0..10).map(|number| format!("AUTH PLAIN {}", encode(round * 10 + number))).collect();
        let steps: Vec<&str> = std::iter::once("EHLO d.example").chain(guesses.iter().map(String::as_str)).collect();
        let heard = Talk::starttls(cluster.nodes[0].submission).say(&steps);
        assert!(heard.last().starts_with("535"), "{heard:?}");
    };
    guess(0);
    let before = node.resident();
    (1..6).for_each(guess);
    let rise = node.resident().saturating_sub(before);
    println!("MEMORY 50 failed logins: {} MiB more", rise / MIB);
    assert!(rise < 100 * MIB, "{} MiB more after 50 failed logins", rise / MIB);
}
