//! Many messages through a next hop that fails at random: none is lost.

use std::collections::BTreeSet;
use std::sync::Mutex;

use posthouse_outbound::fake::short_deadlines;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// What the next hop did with each message, by recipient.
#[derive(Default)]
struct Ledger {
    taken: BTreeMap<String, usize>,
    refused: BTreeMap<String, usize>,
    /// Refused recipients whose refusal the client has read.
    informed: BTreeSet<String>,
}

/// Refuses, defers, drops and stalls at random.
async fn unreliable_next_hop(scope: &Scope, seed: u64) -> (std::net::SocketAddr, Arc<Mutex<Ledger>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, ledger) = (listener.local_addr().unwrap(), Arc::<Mutex<Ledger>>::default());
    let (within, kept) = (scope.clone(), Arc::clone(&ledger));
    scope.spawn_until_ended(async move {
        let mut random = StdRng::seed_from_u64(seed);
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let (ledger, random) = (Arc::clone(&kept), StdRng::seed_from_u64(random.random()));
            within.spawn_until_ended(async move {
                serve(stream, &ledger, random).await;
            });
        }
    });
    (addr, ledger)
}

async fn serve(stream: TcpStream, ledger: &Mutex<Ledger>, mut random: StdRng) -> Option<()> {
    let mut stream = BufReader::new(stream);
    let mut percent = move || random.random_range(0..100);
    match percent() {
        0..2 => return stream.write_all(b"421 4.3.2 busy\r\n").await.ok(),
        2..4 => return None,
        _ => stream.write_all(b"220 unreliable\r\n").await.ok()?,
    }
    // Half of the connections offer PIPELINING.
    let ehlo = match percent() {
        0..50 => "250-unreliable\r\n250-8BITMIME\r\n250 SIZE 1000000",
        _ => "250-unreliable\r\n250-PIPELINING\r\n250-8BITMIME\r\n250 SIZE 1000000",
    };
    let (mut has_sender, mut to) = (false, Vec::new());
    // Refused on this connection. A client that sends `QUIT` has read all replies.
    let mut refused: Vec<String> = Vec::new();
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await.ok()? == 0 {
            return None;
        }
        if line.starts_with("QUIT") {
            ledger.lock().unwrap().informed.extend(refused.drain(..));
        }
        // Any command may fail.
        match percent() {
            0..1 => return None,
            1..2 => {
                stream.write_all(b"421 4.3.2 no more\r\n").await.ok()?;
                return None;
            }
            2..3 if !line.starts_with("EHLO") => std::future::pending().await,
            _ => {}
        }
        let path = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
        let reply = match (line.get(..4).unwrap_or_default(), percent()) {
            ("EHLO", _) => ehlo,
            ("MAIL", 0..5) => "451 4.7.1 greylisted",
            ("MAIL", _) => {
                has_sender = true;
                "250 ok"
            }
            ("RCPT", _) if !has_sender => "503 no sender",
            ("RCPT", 0..10) => "450 4.2.0 busy",
            ("RCPT", 10..15) => {
                refused.push(path.clone());
                *ledger.lock().unwrap().refused.entry(path).or_default() += 1;
                "550 5.1.1 no such user"
            }
            ("RCPT", _) => {
                to.push(path);
                "250 ok"
            }
            ("DATA", 0..3) => {
                to.clear();
                "452 4.3.1 full"
            }
            ("DATA", _) if to.is_empty() => "503 no recipients",
            ("DATA", _) => {
                stream.write_all(b"354 go\r\n").await.ok()?;
                loop {
                    let mut data = String::new();
                    if stream.read_line(&mut data).await.ok()? == 0 {
                        return None;
                    }
                    if data == ".\r\n" {
                        break;
                    }
                }
                match percent() {
                    0..3 => "451 4.3.0 not today",
                    3..5 => {
                        to.drain(..).for_each(|path| *ledger.lock().unwrap().refused.entry(path).or_default() += 1);
                        "554 5.6.0 not with me"
                    }
                    chance => {
                        to.drain(..).for_each(|path| *ledger.lock().unwrap().taken.entry(path).or_default() += 1);
                        // The message is taken but the reply is lost, which makes a duplicate unavoidable.
                        if chance < 8 {
                            return None;
                        }
                        "250 2.0.0 taken"
                    }
                }
            }
            ("RSET", _) => {
                (has_sender, to) = (false, Vec::new());
                "250 ok"
            }
            ("QUIT", _) => return stream.write_all(b"221 bye\r\n").await.ok(),
            _ => "250 ok",
        };
        stream.write_all(format!("{reply}\r\n").as_bytes()).await.ok()?;
        if reply.starts_with("451") || reply.starts_with("452") || reply.starts_with("554") || reply.ends_with("taken")
        {
            (has_sender, to) = (false, Vec::new());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: a long run under load"]
async fn nothing_is_lost_by_an_unreliable_next_hop() {
    let usual = if std::env::var_os("POSTHOUSE_TEST_FULL").is_some() { 10_000 } else { 2_000 };
    let messages: usize = std::env::var("POSTHOUSE_TEST_MESSAGES").map_or(usual, |text| text.parse().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let seed = 0x00D1_5EA5;
    let (addr, ledger) = unreliable_next_hop(&scope, seed).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let back = only_for("corp.example", &home);
    let mut out = outbound(None);
    (out.deadlines, out.health) =
        (short_deadlines(), NextHopHealth::new(Duration::from_millis(5), Duration::from_millis(20)));
    let test = TestQueue::start(dir.path(), vec![route(&[addr], SendTls::Off), back], out).await;
    let (numbers, queued): (Vec<usize>, _) = ((0..messages).collect(), &test);
    for some in numbers.chunks(20) {
        wait("there are not too many", || queued.queue.len() < 1000).await;
        let puts = some.iter().map(|index| async move {
            let (from, to) = (format!("s{index}@corp.example"), format!("r{index}@x.example"));
            queued.put(&from, &[&to], MESSAGE).await
        });
        join_all(puts).await;
    }
    test.emptied().await;
    let reports = home.taken();
    let ledger = std::mem::take(&mut *ledger.lock().unwrap());
    println!("seed {seed:#x}: {messages} messages, {} refused, {} reports", ledger.refused.len(), reports.len());
    let (mut lost, mut duplicates) = (Vec::new(), 0);
    for index in 0..messages {
        let (from, to) = (format!("s{index}@corp.example"), format!("r{index}@x.example"));
        let taken = ledger.taken.get(&to).copied().unwrap_or(0);
        let refused = ledger.refused.get(&to).copied().unwrap_or(0);
        // A report that arrives twice counts once.
        let reported: BTreeSet<_> =
            reports.iter().filter(|report| report.to == [from.clone()]).map(|report| &report.data).collect();
        let reported = reported.len();
        duplicates += taken.saturating_sub(1);
        // A refusal whose reply was lost does not count, because the message was tried again.
        let right = match reported {
            0 => taken > 0 && !ledger.informed.contains(&to),
            1 => refused > 0,
            _ => false,
        };
        if !right {
            lost.push(format!("{to}: taken {taken}, refused {refused}, reported {reported}"));
        }
    }
    assert!(lost.is_empty(), "{}", lost.join("\n"));
    assert!(reports.len() > messages / 50, "too few were refused, the test shows nothing");
    assert!(duplicates > 0, "no reply was lost after the end of data, the test shows nothing");
    assert!(reports.iter().all(|report| report.from.is_empty()), "reports have the null reverse-path");
    let traced = test.spool.tracking().search(TrackingFilter { limit: 10, ..TrackingFilter::default() }).await.unwrap();
    assert!(traced.iter().all(|message| message.status != TrackingStatus::Queued));
    test.stop().await;
    scope.end();
}
