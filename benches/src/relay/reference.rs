//! A minimal durable relay: one log, syncs shared by all waiting messages, `250` after the sync, and pipelined
//! delivery. It has no policy, no retries and no recovery, and shows the upper limit for a relay with the same
//! durability. With two copies, a second process appends and syncs each round at the same time; the rounds reach it in
//! clear text. At a site it skips a PROXY header, and uses STARTTLS on both sides.

use std::fs::File;
use std::io::{IoSlice, Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use posthouse_runtime::client_tls::{any_name, opportunistic_client_config};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::wire::{acceptor, end_of_data, line};

/// Number of connections to the next hop.
const FORWARDERS: usize = 20;
/// Maximum number of messages per sync.
const ROUND_MAX: usize = 1000;
/// A round of more bytes is sent to the copy by a thread of its own, while it is written here.
const SENT_AHEAD_MAX: usize = 256 << 10;
const END_OF_DATA: &[u8] = b".\r\n";

struct Message {
    data: Vec<u8>,
    durable: oneshot::Sender<()>,
}

/// Runs until the process is killed. A site has `cert.pem` and `key.pem` beside its log.
///
/// # Errors
/// When the socket or the log cannot be opened.
pub async fn serve(
    listen: SocketAddr,
    to: SocketAddr,
    log: &Path,
    copy: Option<SocketAddr>,
    is_site: bool,
) -> std::io::Result<()> {
    let tls = is_site.then(|| acceptor_beside(log)).transpose()?;
    // A backlog for all parallel clients, because a client that finds it full gets no greeting.
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(listen)?;
    let listener = socket.listen(1024)?;
    let file = File::create(log)?;
    let copy = copy.map(std::net::TcpStream::connect).transpose()?;
    copy.iter().try_for_each(|copy| copy.set_nodelay(true))?;
    let (to_log, messages) = channel::<Message>();
    let (to_forward, forward) = tokio::sync::mpsc::unbounded_channel::<Vec<u8>>();
    std::thread::spawn(move || commit(&file, copy.as_ref(), &messages, &to_forward));
    let forward = Arc::new(tokio::sync::Mutex::new(forward));
    for _ in 0..FORWARDERS {
        let forward = Arc::clone(&forward);
        tokio::spawn(async move { connect(to, is_site, &forward).await });
    }
    loop {
        let (tcp, _) = listener.accept().await?;
        let (tls, to_log) = (tls.clone(), to_log.clone());
        tokio::spawn(async move { greet(tcp, tls, &to_log).await });
    }
}

fn acceptor_beside(log: &Path) -> std::io::Result<TlsAcceptor> {
    let certificate = CertificateDer::from_pem_file(log.with_file_name("cert.pem")).map_err(std::io::Error::other)?;
    let key = PrivateKeyDer::from_pem_file(log.with_file_name("key.pem")).map_err(std::io::Error::other)?;
    acceptor(certificate, key).map_err(std::io::Error::other)
}

/// The second process: appends each round to its log, syncs and confirms it. Runs until it is killed.
///
/// # Errors
/// When the socket or the log fails.
pub fn keep_copies(listen: SocketAddr, log: &Path) -> std::io::Result<()> {
    let (mut file, mut buffer) = (File::create(log)?, vec![0; 1 << 20]);
    for tcp in std::net::TcpListener::bind(listen)?.incoming() {
        let (mut tcp, mut length) = (tcp?, [0; size_of::<usize>()]);
        tcp.set_nodelay(true)?;
        while tcp.read_exact(&mut length).is_ok() {
            let mut left = usize::from_be_bytes(length);
            while left > 0 {
                let piece = &mut buffer[..left.min(1 << 20)];
                tcp.read_exact(piece)?;
                file.write_all(piece)?;
                left -= piece.len();
            }
            file.sync_data()?;
            tcp.write_all(&[1])?;
        }
    }
    Ok(())
}

fn write_round(mut to: impl Write, head: &[u8], round: &[Message]) -> std::io::Result<()> {
    let mut slices: Vec<_> = round.iter().map(|message| IoSlice::new(&message.data)).collect();
    slices.insert(0, IoSlice::new(head));
    let mut left = &mut slices[..];
    while !left.is_empty() {
        let written = to.write_vectored(left)?;
        IoSlice::advance_slices(&mut left, written);
    }
    Ok(())
}

fn store(file: &File, copy: Option<&std::net::TcpStream>, round: &[Message]) -> std::io::Result<()> {
    let here = || write_round(file, &[], round).and_then(|()| file.sync_data());
    let Some(mut copy) = copy else { return here() };
    let length: usize = round.iter().map(|message| message.data.len()).sum();
    let send = move || write_round(copy, &length.to_be_bytes(), round);
    if length > SENT_AHEAD_MAX {
        std::thread::scope(|scope| {
            scope.spawn(send);
            here()
        })?;
    } else {
        send().and_then(|()| here())?;
    }
    copy.read_exact(&mut [0])
}

/// Writes and syncs all waiting messages together.
fn commit(
    file: &File,
    copy: Option<&std::net::TcpStream>,
    messages: &Receiver<Message>,
    forward: &tokio::sync::mpsc::UnboundedSender<Vec<u8>>,
) {
    while let Ok(first) = messages.recv() {
        let mut round = vec![first];
        round.extend(messages.try_iter().take(ROUND_MAX - 1));
        if store(file, copy, &round).is_err() {
            return;
        }
        for message in round {
            let _ = message.durable.send(());
            let _ = forward.send(message.data);
        }
    }
}

async fn greet(mut tcp: TcpStream, tls: Option<TlsAcceptor>, to_log: &Sender<Message>) -> Option<()> {
    tcp.set_nodelay(true).ok()?;
    // HAProxy sends its header in one piece, and the device waits for the greeting.
    if tls.is_some() && tcp.read(&mut [0; 256]).await.ok()? == 0 {
        return None;
    }
    tcp.write_all(b"220 reference.example ESMTP\r\n").await.ok()?;
    receive(&mut tcp, to_log).await?;
    receive(&mut tls?.accept(tcp).await.ok()?, to_log).await
}

/// Answers commands. Returns `Some` after `STARTTLS`.
async fn receive(tcp: &mut (impl AsyncRead + AsyncWrite + Unpin), to_log: &Sender<Message>) -> Option<()> {
    let (mut held, mut answers, mut in_data, mut looked_at) = (Vec::with_capacity(16 << 10), Vec::new(), false, 0);
    loop {
        if tcp.read_buf(&mut held).await.ok()? == 0 {
            return None;
        }
        let mut done = 0;
        loop {
            let rest = &held[done..];
            if in_data {
                let Some((data, end)) = end_of_data(rest, looked_at) else {
                    looked_at = rest.len();
                    break;
                };
                let (durable, wait) = oneshot::channel();
                to_log.send(Message { data: [&rest[..data], END_OF_DATA].concat(), durable }).ok()?;
                wait.await.ok()?;
                answers.extend_from_slice(b"250 2.6.0 queued\r\n");
                (in_data, looked_at, done) = (false, 0, done + data + end);
                continue;
            }
            let Some(length) = line(rest) else { break };
            let verb = rest[..length].get(..4).unwrap_or_default().to_ascii_uppercase();
            done += length;
            answers.extend_from_slice(match verb.as_slice() {
                b"EHLO" => b"250-reference.example\r\n250 PIPELINING\r\n".as_slice(),
                b"DATA" => {
                    in_data = true;
                    b"354 go on\r\n"
                }
                b"STAR" => return tcp.write_all(b"220 2.0.0 ready\r\n").await.ok(),
                b"QUIT" => return None,
                _ => b"250 2.0.0 ok\r\n",
            });
        }
        held.drain(..done);
        if !answers.is_empty() {
            tcp.write_all(&answers).await.ok()?;
            answers.clear();
        }
    }
}

type Forward = tokio::sync::Mutex<tokio::sync::mpsc::UnboundedReceiver<Vec<u8>>>;

async fn connect(to: SocketAddr, with_tls: bool, forward: &Forward) -> Option<()> {
    let mut tcp = TcpStream::connect(to).await.ok()?;
    tcp.set_nodelay(true).ok()?;
    hear(&mut tcp, &mut Vec::new(), 1).await?;
    if !with_tls {
        return deliver(tcp, forward).await;
    }
    tcp.write_all(b"STARTTLS\r\n").await.ok()?;
    hear(&mut tcp, &mut Vec::new(), 1).await?;
    let tls = TlsConnector::from(opportunistic_client_config().ok()?);
    deliver(tls.connect(any_name(), tcp).await.ok()?, forward).await
}

async fn deliver(mut tcp: impl AsyncRead + AsyncWrite + Unpin, forward: &Forward) -> Option<()> {
    let mut held = Vec::new();
    tcp.write_all(b"EHLO reference.example\r\n").await.ok()?;
    hear(&mut tcp, &mut held, 1).await?;
    loop {
        let message = forward.lock().await.recv().await?;
        tcp.write_all(b"MAIL FROM:<a@corp.example>\r\nRCPT TO:<b@partner.example>\r\nDATA\r\n").await.ok()?;
        hear(&mut tcp, &mut held, 3).await?;
        tcp.write_all(&message).await.ok()?;
        hear(&mut tcp, &mut held, 1).await?;
    }
}

async fn hear(tcp: &mut (impl AsyncRead + Unpin), held: &mut Vec<u8>, mut replies: usize) -> Option<()> {
    loop {
        while let Some(length) = line(held) {
            let is_last = held.get(3) != Some(&b'-');
            held.drain(..length);
            replies -= usize::from(is_last);
            if replies == 0 {
                return Some(());
            }
        }
        if tcp.read_buf(held).await.ok()? == 0 {
            return None;
        }
    }
}
