//! The next hop of all mail. The domain of a recipient decides what it replies.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use posthouse_runtime::shutdown::Scope;
use posthouse_simulated_machine::net::{TcpListener, TcpStream};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::{OUTSIDE, number_in};
use crate::checks::{self, Arrival, ndrs};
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
}

thread_local! {
    static MOOD: Cell<Mood> = const { Cell::new(Mood::Works) };
    static IS_LATER: Cell<bool> = const { Cell::new(false) };
    /// The messages that are deferred no more.
    static PASSING: RefCell<BTreeSet<usize>> = const { RefCell::new(BTreeSet::new()) };
}

pub(crate) fn set_mood(mood: Mood) {
    MOOD.set(mood);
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
    let mut arrival = Arrival { host: host::number_of(peer.ip()).unwrap_or(0), port, ..Arrival::default() };
    let mut reply = "220 hop.example";
    loop {
        // A message that has arrived still gets its reply.
        if MOOD.get() == Mood::IsDown && reply != QUEUED {
            return Ok(());
        }
        stream.write_all(format!("{reply}\r\n").as_bytes()).await?;
        let line = read_line(&mut stream).await?;
        let address = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
        reply = match line.get(..4).unwrap_or_default() {
            "EHLO" => "250-hop.example\r\n250-PIPELINING\r\n250 8BITMIME",
            "MAIL" => {
                (arrival.sender, arrival.recipients) = (address, Vec::new());
                "250 2.1.0 OK"
            }
            "RCPT" if MOOD.get() == Mood::Defers || !takes(&address) => "450 4.2.1 The mailbox is busy",
            "RCPT" if address.ends_with(NEVER) && !checks::are_kept_sent() => {
                if let Some(number) = number_in(&line).filter(|_| arrival.sender.is_empty()) {
                    ndrs::on_refusal(number);
                }
                "550 5.1.1 No such user"
            }
            "RCPT" => {
                arrival.recipients.push(address);
                "250 2.1.5 OK"
            }
            "DATA" if arrival.recipients.is_empty() => "554 5.5.1 No valid recipients",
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
