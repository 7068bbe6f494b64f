//! The delay of mail alone, and beside people who load reports and searches without a pause. All use the same node.

use std::collections::BTreeMap;
use std::io::{Error, Result};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use posthouse_tests::clients::visitor::Visitor;
use posthouse_tests::{Device, NextHop, Outcome, TestCluster, Wire, free_port, until};

use crate::pages::slower_than;

const PEOPLE: usize = 16;
const DEVICES: usize = 140;
/// Of each device, unless [`FILL_TIME`] ends before.
const MESSAGES: usize = 700;
const FILL_TIME: Duration = Duration::from_secs(40);
/// Both cases take turns, so that a slow minute of the machine meets both.
const TURNS: usize = 3;
const TURN_TIME: Duration = Duration::from_secs(10);
const MESSAGE_PAUSE: Duration = Duration::from_millis(20);
/// The last search finds nothing, so it reads all messages.
const PAGES: [&str; 4] = ["/reports", "/search?q=device17", "/reports?since=365d", "/search?q=nowhere"];

type Times = BTreeMap<String, Vec<Duration>>;

/// Fills the records with real mail, and prints the times. Returns the pages that take one person more than `limit`.
///
/// # Errors
/// When a message is refused or does not arrive, or a page fails.
pub fn measure(cluster: &TestCluster, visitor: &Visitor, limit: Duration) -> Result<Vec<String>> {
    let (address, (arrival, arrivals)) = (SocketAddr::from(([127, 0, 0, 1], free_port())), sync_channel(1));
    NextHop::start_with(address, move |_, promise| {
        let _ = arrival.try_send(Instant::now());
        promise();
    });
    cluster.ctl.says(&format!("route set default --to {address}"), 0, &[]);
    println!("With {} messages of {DEVICES} devices, for one person", fill(cluster)?);
    let (slow, mut times) = (slower_than(limit, visitor, &PAGES, false), Times::new());
    // That of the first message of the fill.
    let _ = arrivals.try_recv();
    let device = Device::new("127.0.31.200", cluster.nodes[0].smtp);
    for people in [0, PEOPLE].repeat(TURNS) {
        let end = Instant::now() + TURN_TIME;
        std::thread::scope(|scope| {
            let readers: Vec<_> =
                (0..people).map(|first| scope.spawn(move || read_pages(visitor, first, end))).collect();
            while Instant::now() < end {
                for (until, took) in ["its 250", "the next hop"].into_iter().zip(time_message(&device, &arrivals)?) {
                    times.entry(format!("mail until {until}, beside {people} people")).or_default().push(took);
                }
                std::thread::sleep(MESSAGE_PAUSE);
            }
            for reader in readers {
                for (path, took) in reader.join().map_err(|_| Error::other("a page has failed"))? {
                    times.entry(format!("{path}, for {people} people")).or_default().push(took);
                }
            }
            Ok::<_, Error>(())
        })?;
    }
    println!("  median      99 %   longest   count  (ms)");
    for (name, mut all) in times {
        all.sort();
        let [median, most, longest] =
            [50, 99, 100].map(|share| all[(all.len() - 1) * share / 100].as_secs_f64() * 1000.0);
        println!("{median:>8.1}  {most:>8.1}  {longest:>8.1}  {:>6}  {name}", all.len());
    }
    Ok(slow)
}

fn fill(cluster: &TestCluster) -> Result<usize> {
    let end = Instant::now() + FILL_TIME;
    let send = |device: usize| {
        let mut wire = Wire::greeted(&format!("127.0.31.{}", device + 1), cluster.nodes[device % 3].smtp)?;
        wire.expect_to(&format!("EHLO device{device}"), "250")?;
        (0..MESSAGES).take_while(|_| Instant::now() < end).try_fold(0, |sent, number| {
            wire.expect_to(&format!("MAIL FROM:<sender{}@corp.example>", device % 37), "250")?;
            wire.expect_to(&format!("RCPT TO:<user{number}@d{}.example>", (device + number) % 800), "250")?;
            wire.expect_to("DATA", "354")?;
            wire.expect_to(&format!("Subject: Document {number}\r\n\r\nPage one.\r\n."), "250").map(|_| sent + 1)
        })
    };
    let sent = std::thread::scope(|scope| {
        let senders: Vec<_> = (0..DEVICES).map(|device| scope.spawn(move || send(device))).collect();
        senders
            .into_iter()
            .map(|sender| sender.join().map_err(|_| Error::other("a device has failed"))?)
            .sum::<Result<usize>>()
    })?;
    until(FILL_TIME * 10, "all deliveries", || {
        (cluster.ctl.try_json(&["report"])?["total"]["delivered_recipients"].as_u64()? >= sent as u64).then_some(())
    });
    Ok(sent)
}

/// From connecting until the session has ended with a `250`, and until the next hop has the message.
fn time_message(device: &Device, arrivals: &Receiver<Instant>) -> Result<[Duration; 2]> {
    let began = Instant::now();
    match device.send("timed", "a@partner.example") {
        Outcome::Promised(_) => Ok([began.elapsed(), arrivals.recv_timeout(FILL_TIME).map_err(Error::other)? - began]),
        other => Err(Error::other(format!("{other:?}"))),
    }
}

/// Each page has its own connection and TLS handshake.
fn read_pages(visitor: &Visitor, first: usize, end: Instant) -> Vec<(&'static str, Duration)> {
    let timed = |path| {
        let began = Instant::now();
        assert_eq!(visitor.get(path).status, 200, "{path}");
        (path, began.elapsed())
    };
    PAGES.into_iter().cycle().skip(first).take_while(|_| Instant::now() < end).map(timed).collect()
}
