//! The next hop of all mail. The domain of a recipient decides what it replies.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use posthouse_runtime::shutdown::Scope;
use posthouse_simulated_machine::net::{TcpListener, TcpStream};
use posthouse_simulated_machine::random::Random;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::{OUTSIDE, number_in};
use crate::checks::{self, Arrival, detours, ndrs};
use crate::host;

pub(crate) const PORT: u16 = 2525;
/// Where an administrator redirects messages.
pub(crate) const OTHER_PORT: u16 = 2526;

pub(crate) const NOW: &str = "now.example";
/// Deferred until the message is old or the calm ends, so that messages wait.
pub(crate) const LATER: &str = "later.example";
/// Refused for good, until failed messages are sent again at the end of the calm.
pub(crate) const NEVER: &str = "never.example";

const QUEUED: &str = "250 2.0.0 Queued";
const SLOW_MS: u64 = 2_500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mood {
    Works,
    Defers,
    /// It waits before it asks for the mail data, and before it replies to them.
    IsSlow,
    /// It takes messages, and replies when its mood has changed.
    IsSilent,
    /// It takes messages, and closes the connection without a reply.
    IsGone,
    /// It closes each connection, and greets no more.
    IsDown,
    /// It replies to this command when its mood has changed.
    HangsAt(&'static str),
    /// It does not relay.
    RefusesRecipients,
    RefusesData,
}

impl Mood {
    pub(crate) fn hangs(random: &mut Random) -> Self {
        Self::HangsAt(["EHLO", "MAIL", "RCPT", "DATA"][random.below(4)])
    }

    pub(crate) fn refuses(random: &mut Random) -> Self {
        [Self::RefusesRecipients, Self::RefusesRecipients, Self::RefusesData, Self::IsDown][random.below(4)]
    }
}

thread_local! {
    static MOOD: Cell<Mood> = const { Cell::new(Mood::Works) };
    /// A machine that it treats in another way than the others.
    static SINGLED_OUT: Cell<Option<(usize, Mood)>> = const { Cell::new(None) };
    static IS_LATER: Cell<bool> = const { Cell::new(false) };
    /// The messages that are deferred no more.
    static PASSING: RefCell<BTreeSet<usize>> = const { RefCell::new(BTreeSet::new()) };
}

pub(crate) fn set_mood(mood: Mood) {
    MOOD.set(mood);
}

pub(crate) fn single_out(machine: Option<(usize, Mood)>) {
    SINGLED_OUT.set(machine);
}

fn mood_for(machine: usize) -> Mood {
    SINGLED_OUT.get().filter(|(number, _)| *number == machine).map_or_else(|| MOOD.get(), |(_, mood)| mood)
}

pub(crate) fn take_everything() {
    IS_LATER.set(true);
}

pub(crate) fn takes(address: &str) -> bool {
    let passes = |number| PASSING.with_borrow(|passing| passing.contains(&number));
    IS_LATER.get() || !address.ends_with(LATER) || number_in(&format!("<{}", &address[1..])).is_some_and(passes)
}

pub(crate) fn let_pass(number: usize) {
    PASSING.with_borrow_mut(|passing| passing.insert(number));
}

pub(crate) async fn serve() {
    let accept = async |port| {
        let (listener, sessions) =
            (TcpListener::bind_now(SocketAddr::new(OUTSIDE, port)).expect("it is free"), Scope::new());
        while let Ok((stream, peer)) = listener.accept().await {
            sessions.spawn(async move { drop(session(stream, peer, port).await) });
        }
    };
    tokio::join!(accept(PORT), accept(OTHER_PORT));
}

async fn session(stream: TcpStream, peer: SocketAddr, port: u16) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let machine = host::number_of(peer.ip()).unwrap_or(0);
    let mut arrival = Arrival { port, ..Arrival::default() };
    let mut reply = "220 hop.example";
    loop {
        // A message that has arrived still gets its reply.
        if mood_for(machine) == Mood::IsDown && reply != QUEUED {
            return Ok(());
        }
        stream.write_all(format!("{reply}\r\n").as_bytes()).await?;
        let line = read_line(&mut stream).await?;
        let address = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
        while matches!(mood_for(machine), Mood::HangsAt(verb) if line.starts_with(verb)) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        reply = match line.get(..4).unwrap_or_default() {
            "EHLO" => "250-hop.example\r\n250-PIPELINING\r\n250 8BITMIME",
            "MAIL" => {
                (arrival.sender, arrival.recipients) = (address, Vec::new());
                let owner = detours::owner_of(peer);
                (arrival.host, arrival.is_carried) = (owner.unwrap_or(machine), owner.is_some());
                "250 2.1.0 OK"
            }
            "RCPT" if mood_for(machine) == Mood::RefusesRecipients => {
                note_refusal(&arrival, &line);
                "550 5.7.54 Unable to relay"
            }
            "RCPT" if MOOD.get() == Mood::Defers || !takes(&address) => "450 4.2.1 The mailbox is busy",
            "RCPT" if address.ends_with(NEVER) && !checks::are_kept_sent() => {
                note_refusal(&arrival, &line);
                "550 5.1.1 No such user"
            }
            "RCPT" => {
                arrival.recipients.push(address);
                "250 2.1.5 OK"
            }
            "DATA" if arrival.recipients.is_empty() => "554 5.5.1 No valid recipients",
            "DATA" if mood_for(machine) == Mood::RefusesData => {
                stream.write_all(b"354 Go on\r\n").await?;
                while read_line(&mut stream).await? != ".\r\n" {}
                note_refusal(&arrival, &format!("<{}", arrival.recipients[0]));
                "550 5.7.26 Unauthenticated mail"
            }
            "DATA" => {
                tokio::time::sleep(Duration::from_millis(delay_ms())).await;
                stream.write_all(b"354 Go on\r\n").await?;
                take_message(&mut stream, &mut arrival).await?;
                QUEUED
            }
            "QUIT" => return stream.write_all(b"221 2.0.0 Bye\r\n").await,
            _ => "250 2.0.0 OK",
        };
    }
}

/// `recipient` is in angle brackets.
fn note_refusal(arrival: &Arrival, recipient: &str) {
    if let Some(number) = number_in(recipient).filter(|_| arrival.sender.is_empty()) {
        ndrs::on_refusal(number);
    }
}

fn delay_ms() -> u64 {
    if MOOD.get() == Mood::IsSlow { SLOW_MS } else { 0 }
}

async fn take_message(stream: &mut BufReader<TcpStream>, arrival: &mut Arrival) -> io::Result<()> {
    arrival.content.clear();
    loop {
        match read_line(stream).await? {
            end if end == ".\r\n" => break,
            line => arrival.content += &line,
        }
    }
    arrival.reply_after_ms = (!matches!(MOOD.get(), Mood::IsSilent | Mood::IsGone)).then(delay_ms);
    checks::on_arrival(arrival);
    if let Some(ms) = arrival.reply_after_ms {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        return Ok(());
    }
    if MOOD.get() == Mood::IsGone {
        return Err(io::ErrorKind::ConnectionAborted.into());
    }
    while MOOD.get() == Mood::IsSilent {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn read_line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = Vec::new();
    stream.read_until(b'\n', &mut line).await?;
    match line.last() {
        Some(b'\n') => Ok(String::from_utf8_lossy(&line).into_owned()),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
