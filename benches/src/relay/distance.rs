//! A distant server: a proxy that delays all bytes and limits no rate. The bytes wait in a pipe and are never copied,
//! because the proxy shares the processors with the relays.

use std::io::Result;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};

/// Bytes under way in one direction. Only root gets a pipe of more than 1 MiB, whose slots hold up to 32 KiB each.
const PIPE_BYTES: [usize; 2] = [16 << 20, 1 << 20];
/// Reads under way in one direction.
const PIECES_MAX: usize = 4096;
/// A network does not wait for a free processor.
const NICE: i32 = -15;

/// When so many bytes of the pipe arrive.
type Piece = (Instant, usize);

/// Returns an address at which `server` is a round trip away. The proxy works until the process ends.
///
/// # Errors
/// When no port is free.
pub(super) fn at_distance(server: SocketAddr, round_trip: Duration) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    spawn(move || {
        // New threads inherit the priority. Without the permission, delays are only less exact.
        let _ = rustix::process::setpriority_process(None, NICE);
        for client in listener.incoming().flatten() {
            spawn(move || connect(&client, server, round_trip));
        }
    });
    Ok(address)
}

fn connect(client: &TcpStream, server: SocketAddr, round_trip: Duration) -> Result<()> {
    // The server accepts a connection after the three packets of TCP's handshake.
    sleep(round_trip * 3 / 2);
    let server = TcpStream::connect(server)?;
    for (from, to) in [(client, &server), (&server, client)] {
        to.set_nodelay(true)?;
        let (pipe_out, pipe_in) = pipe_with(PipeFlags::CLOEXEC)?;
        fcntl_setpipe_size(&pipe_in, PIPE_BYTES[0]).or_else(|_| fcntl_setpipe_size(&pipe_in, PIPE_BYTES[1]))?;
        let (pieces, under_way) = sync_channel(PIECES_MAX);
        let from = from.try_clone()?;
        let to = to.try_clone()?;
        spawn(move || receive(&from, &pipe_in, &pieces, round_trip / 2));
        spawn(move || {
            // After an error, too, the other side must see the end.
            let _ = deliver(&under_way, &pipe_out, &to);
            to.shutdown(Shutdown::Write)
        });
    }
    Ok(())
}

fn receive(from: &TcpStream, pipe: &OwnedFd, pieces: &SyncSender<Piece>, delay: Duration) -> Option<()> {
    loop {
        // A splice that waits for its socket would lock the pipe meanwhile.
        from.peek(&mut [0]).ok()?;
        let bytes = splice(from, None, pipe, None, PIPE_BYTES[0], SpliceFlags::MOVE).ok()?;
        if bytes == 0 {
            return None;
        }
        pieces.send((Instant::now() + delay, bytes)).ok()?;
    }
}

fn deliver(under_way: &Receiver<Piece>, pipe: &OwnedFd, to: &TcpStream) -> Result<()> {
    for (arrival, mut bytes) in under_way {
        sleep(arrival.saturating_duration_since(Instant::now()));
        while bytes > 0 {
            bytes -= splice(pipe, None, to, None, bytes, SpliceFlags::MOVE)?;
        }
    }
    Ok(())
}
