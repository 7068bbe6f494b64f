//! Devices. Each message is sent once, to any node that runs.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use posthouse_simulated_machine::net::TcpStream;
use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::true_ms;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::next_hop::{LATER, NEVER, NOW};
use super::{Connector, OUTSIDE};
use crate::checks::{self, orders, patience, rights};
use crate::host::Host;
use crate::plan::STORY_MS;
use crate::world::{Stage, World, sleep};

const SESSION_MAX: Duration = Duration::from_secs(20);
/// Some devices wait before the end of the mail data, so that faults meet half a message.
const PAUSE_MAX_MS: u64 = 15_000;
/// While a run has so many failed messages that are kept, devices send no more that fail.
const KEPT_MAX: usize = 15;

/// A message that a device is about to send.
pub(crate) struct Mail {
    pub(crate) source: IpAddr,
    pub(crate) connector: Connector,
    pub(crate) domains: &'static [&'static str],
    pub(crate) sender_domain: &'static str,
    pub(crate) lines: usize,
    pub(crate) pause_ms: u64,
}

impl Mail {
    /// A short message that is delivered at once.
    pub(crate) fn plain(world: &World) -> Self {
        let connector = world.plan.connectors[0];
        Self { source: OUTSIDE, connector, domains: &[NOW], sender_domain: NOW, lines: 1, pause_ms: 0 }
    }

    /// Returns its number, and later whether the device got its `250`.
    pub(crate) fn send(self, world: &World, host: &Host) -> (usize, oneshot::Receiver<bool>) {
        let number = checks::new_message(self.connector, self.lines);
        let to = SocketAddr::new(host.machine.ip(), self.connector.port());
        let time_max = SESSION_MAX + Duration::from_millis(self.pause_ms);
        let source = self.source;
        let send = async move { matches!(timeout(time_max, self.dialogue(to, number)).await, Ok(Ok(()))) };
        (number, world.outside_at(source, send))
    }

    async fn dialogue(self, to: SocketAddr, number: usize) -> io::Result<()> {
        let sender = format!("s{number}@{}", self.sender_domain);
        let mut session = Session::open(to, &sender).await?;
        for recipient in self.domains.iter().map(|domain| format!("r{number}@{domain}")) {
            session.expect(&format!("RCPT TO:<{recipient}>\r\n"), "250").await?;
            checks::add_recipient(number, recipient);
        }
        session.expect("DATA\r\n", "354").await?;
        let header = format!("From: {sender}\r\nMessage-ID: <{number}@sim>\r\nSubject: Scan\r\n");
        session.0.write_all(format!("{header}\r\n{}", body(number, self.lines)).as_bytes()).await?;
        tokio::time::sleep(Duration::from_millis(self.pause_ms)).await;
        if self.connector == Connector::Require {
            patience::on_end_of_mail_data(number, to, session.0.get_ref().local_addr()?);
        }
        // The tap notes the reply when the node writes it.
        session.expect(".\r\n", "250").await
    }
}

pub(crate) async fn send_mail(world: &'static World) {
    let (mut random, began_ms) = (Random::new(!world.plan.seed), true_ms());
    while world.stage.get() != Stage::Calm {
        // Sometimes several at once, so that they share a write.
        let longest_ms = if world.stage.get() == Stage::Story { 1_400 } else { 3_400 };
        sleep(if random.one_in(4) { 0 } else { random.within(200..=longest_ms) }).await;
        if world.plan.goes_idle && (true_ms() - began_ms) % STORY_MS > STORY_MS / 4 {
            continue;
        }
        let host = &world.hosts[random.below(world.hosts.len())];
        let host = if host.is_running() { host } else { &world.hosts[random.below(world.plan.nodes)] };
        send_one(world, host, &mut random);
        if world.stage.get() == Stage::Faults {
            orders::let_old_messages_pass();
        }
    }
}

pub(crate) fn send_one(world: &World, host: &Host, random: &mut Random) {
    let kinds: [&[&str]; 9] =
        [&[NOW], &[NOW], &[NOW], &[LATER], &[LATER], &[LATER], &[NOW, LATER], &[NEVER], &[NEVER, LATER, NOW]];
    let may_fail = world.stage.get() == Stage::Story || checks::places::count_kept() < KEPT_MAX;
    let mail = Mail {
        source: OUTSIDE,
        connector: random.pick(world.plan.connectors),
        domains: random.pick(&kinds[..if may_fail { 9 } else { 7 }]),
        sender_domain: random.pick(&[NOW, NOW, NOW, LATER, LATER, LATER, NEVER]),
        // One chunk, several chunks, chunks that wait in the cache, or a table file of its own.
        lines: random.pick(&[1, 1, 1, 1, 40, 128, 150]),
        pause_ms: if random.one_in(8) { random.within(0..=PAUSE_MAX_MS) } else { 0 },
    };
    mail.send(world, host);
}

pub(crate) async fn is_accepted_by(world: &World, host: &Host) -> bool {
    Mail::plain(world).send(world, host).1.await == Ok(true)
}

/// The content of a message after its header.
pub(crate) fn body(number: usize, lines: usize) -> String {
    (0..lines).map(|line| format!("This is line {line:03} of the message {number:05}.\r\n")).collect()
}

/// Asks the nodes again and again whether a device on a withdrawn range may relay.
pub(crate) async fn try_to_relay(world: &'static World, device: IpAddr, for_ms: u64) {
    let until_ms = true_ms() + for_ms;
    while true_ms() < until_ms {
        for host in world.nodes() {
            let (number, to) = (host.number, SocketAddr::new(host.machine.ip(), Connector::Withdrawn.port()));
            world.outside_at(device, async move {
                let began_ms = true_ms();
                if let Ok(reply) = ask_to_relay(to).await {
                    rights::on_reply(number, device, began_ms, &reply);
                }
            });
        }
        sleep(if world.stage.get() == Stage::Story { 700 } else { 2_000 }).await;
    }
    world.switch_off(device);
}

/// The reply to `RCPT TO`. The error has an earlier reply that ended the dialogue.
pub(crate) async fn ask_to_relay(to: SocketAddr) -> io::Result<String> {
    let ask =
        async { Session::open(to, &format!("device@{NOW}")).await?.say(&format!("RCPT TO:<anyone@{NOW}>\r\n")).await };
    timeout(SESSION_MAX, ask).await?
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
