//! Devices. Each message is sent once, to any node that runs.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use posthouse_simulated_machine::net::TcpStream;
use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::true_ms;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use super::Connector;
use super::next_hop::{LATER, NEVER, NOW};
use crate::checks::{self, rights};
use crate::host::Host;
use crate::plan::FAULTS_MS;
use crate::world::{World, sleep};

const SESSION_MAX: Duration = Duration::from_secs(20);
/// Some devices wait before the end of the mail data, so that faults meet half a message.
const PAUSE_MAX_MS: u64 = 15_000;

pub(crate) async fn send_mail(world: &'static World, until_ms: u64) {
    let mut random = Random::new(!world.plan.seed);
    let until_ms = if world.plan.goes_idle { until_ms - FAULTS_MS * 3 / 4 } else { until_ms };
    while true_ms() < until_ms {
        // Sometimes several at once, so that they share a write.
        let pause_ms = if random.one_in(4) { 0 } else { random.within(200..=1_400) };
        sleep(pause_ms).await;
        let host = &world.hosts[random.below(world.hosts.len())];
        let host = if host.is_running() { host } else { &world.hosts[random.below(world.plan.nodes)] };
        send_one(world, host, &mut random);
    }
}

pub(crate) fn send_one(world: &World, host: &Host, random: &mut Random) {
    let kinds: [&[&str]; 9] =
        [&[NOW], &[NOW], &[NOW], &[LATER], &[LATER], &[LATER], &[NEVER], &[NOW, LATER], &[NEVER, LATER, NOW]];
    let (connector, domains) = (random.pick(world.plan.connectors), random.pick(&kinds));
    // One chunk, several chunks, chunks that wait in the cache, or a table file of its own.
    let lines = random.pick(&[1, 1, 1, 1, 40, 128, 150]);
    let number = checks::new_message(connector, lines);
    let sender = format!("s{number}@{}", random.pick(&[NOW, LATER]));
    let recipients = domains.iter().map(|domain| format!("r{number}@{domain}")).collect();
    let to = SocketAddr::new(host.machine.ip(), connector.port());
    let pause = Duration::from_millis(if random.one_in(8) { random.within(0..=PAUSE_MAX_MS) } else { 0 });
    world.outside(
        async move { timeout(SESSION_MAX + pause, send(to, (number, lines), pause, sender, recipients)).await },
    );
}

/// The content of a message after its header.
pub(crate) fn body(number: usize, lines: usize) -> String {
    (0..lines).map(|line| format!("This is line {line:03} of the message {number:05}.\r\n")).collect()
}

async fn send(
    to: SocketAddr,
    (number, lines): (usize, usize),
    pause: Duration,
    sender: String,
    recipients: Vec<String>,
) -> io::Result<()> {
    let mut session = Session::open(to, &sender).await?;
    for recipient in recipients {
        session.expect(&format!("RCPT TO:<{recipient}>\r\n"), "250").await?;
        checks::add_recipient(number, recipient);
    }
    session.expect("DATA\r\n", "354").await?;
    let header = format!("From: {sender}\r\nMessage-ID: <{number}@sim>\r\nSubject: Scan\r\n");
    session.0.write_all(format!("{header}\r\n{}", body(number, lines)).as_bytes()).await?;
    tokio::time::sleep(pause).await;
    // The tap notes the reply when the node writes it.
    session.expect(".\r\n", "250").await
}

/// Asks each node again and again whether the device on the withdrawn range may relay.
pub(crate) async fn try_to_relay(world: &'static World) {
    for _ in 0..60 {
        for host in world.nodes() {
            let (number, to) = (host.number, SocketAddr::new(host.machine.ip(), Connector::Withdrawn.port()));
            let ask = async move {
                let began_ms = true_ms();
                let mut session = Session::open(to, &format!("device@{NOW}")).await?;
                rights::on_reply(number, began_ms, &session.say(&format!("RCPT TO:<anyone@{NOW}>\r\n")).await?);
                io::Result::Ok(())
            };
            world.outside(async move { timeout(SESSION_MAX, ask).await });
        }
        sleep(700).await;
    }
}

struct Session(BufReader<TcpStream>);

impl Session {
    async fn open(to: SocketAddr, sender: &str) -> io::Result<Self> {
        let mut session = Self(BufReader::new(TcpStream::connect(to).await?));
        session.expect("", "220").await?;
        session.expect("EHLO device.example\r\n", "250").await?;
        session.expect(&format!("MAIL FROM:<{sender}>\r\n"), "250").await?;
        Ok(session)
    }

    /// Returns the last line of the reply.
    async fn say(&mut self, text: &str) -> io::Result<String> {
        self.0.write_all(text.as_bytes()).await?;
        loop {
            let mut line = String::new();
            self.0.read_line(&mut line).await?;
            if line.get(3..4) != Some("-") {
                return Ok(line);
            }
        }
    }

    async fn expect(&mut self, text: &str, code: &str) -> io::Result<()> {
        let reply = self.say(text).await?;
        if reply.starts_with(code) { Ok(()) } else { Err(io::Error::other(reply)) }
    }
}
