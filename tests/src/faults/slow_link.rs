//! A slow link to a server, such as one between two sites: listens on loopback and forwards all connections, with a
//! delay and no more bytes a second than the link carries.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use socket2::SockRef;

/// Bytes that are sent at a time.
const PIECE: usize = 64 << 10;
/// Pieces on their way in one connection: more than a delay of a tenth of a second needs.
const PIECES_MAX: usize = 8;
/// Receive buffer of the sockets, so that senders notice the link.
const BUFFER: usize = 128 << 10;
/// A thread that wakes up late makes up for it.
const LATE_MAX: Duration = Duration::from_millis(250);
const PAUSE: Duration = Duration::from_millis(10);

/// The link. It works until the process ends.
pub struct SlowLink {
    /// Where it listens.
    pub address: SocketAddr,
    carries: Arc<AtomicBool>,
}

/// One direction, which all connections share.
struct Way {
    free_at: Mutex<Instant>,
    delay: Duration,
    bytes_per_second: f64,
    carries: Arc<AtomicBool>,
}

impl Way {
    /// Returns when so many more bytes have left.
    fn send(&self, bytes: usize) -> Instant {
        let mut free_at = self.free_at.lock().unwrap();
        let now = Instant::now();
        *free_at = (*free_at).max(now.checked_sub(LATE_MAX).unwrap_or(now))
            + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        *free_at
    }
}

impl SlowLink {
    /// Bytes take `delay` in each direction, and `mbit` per second pass.
    pub fn to(target: SocketAddr, delay: Duration, mbit: u32) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        // Connections inherit it.
        SockRef::from(&listener).set_recv_buffer_size(BUFFER).unwrap();
        let (address, carries) = (listener.local_addr().unwrap(), Arc::new(AtomicBool::new(true)));
        let way = || {
            let bytes_per_second = f64::from(mbit) * 1e6 / 8.0;
            let (free_at, carries) = (Mutex::new(Instant::now()), Arc::clone(&carries));
            Arc::new(Way { free_at, delay, bytes_per_second, carries })
        };
        let (there, back) = (way(), way());
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(target) else { continue };
                let _ = SockRef::from(&server).set_recv_buffer_size(BUFFER);
                for socket in [&client, &server] {
                    let _ = socket.set_nodelay(true);
                }
                let (Ok(from_client), Ok(to_server)) = (client.try_clone(), server.try_clone()) else { continue };
                forward(from_client, to_server, &there);
                forward(server, client, &back);
            }
        });
        Self { address, carries }
    }

    /// Cuts the link, or mends it. What was sent meanwhile arrives later, as TCP repeats it.
    pub fn carries(&self, carries: bool) {
        self.carries.store(carries, Ordering::SeqCst);
    }
}

fn forward(mut from: TcpStream, to: TcpStream, way: &Arc<Way>) {
    let (pieces, arriving) = sync_channel(PIECES_MAX);
    let (sending, receiving) = (Arc::clone(way), Arc::clone(way));
    std::thread::spawn(move || {
        let mut piece = vec![0; PIECE];
        while let Ok(length @ 1..) = from.read(&mut piece) {
            // The time that an idle link makes up for must not shorten the delay.
            let left = sending.send(length).max(Instant::now());
            std::thread::sleep(left.saturating_duration_since(Instant::now()));
            if pieces.send((left + sending.delay, piece[..length].to_vec())).is_err() {
                break;
            }
        }
        let _ = from.shutdown(Shutdown::Read);
    });
    std::thread::spawn(move || deliver(&arriving, to, &receiving.carries));
}

fn deliver(arriving: &Receiver<(Instant, Vec<u8>)>, mut to: TcpStream, carries: &AtomicBool) {
    for (at, bytes) in arriving {
        std::thread::sleep(at.saturating_duration_since(Instant::now()));
        while !carries.load(Ordering::SeqCst) {
            std::thread::sleep(PAUSE);
        }
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}
