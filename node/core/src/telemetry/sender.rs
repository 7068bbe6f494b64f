//! Sends log lines to journald or a syslog server, from a thread of its own. Mail never waits for it: while the
//! receiver is slow or gone, lines wait in a queue with a limit. Lines beyond that are lost, and counted.

use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// Lines that wait at most.
const LINES_MAX: usize = 16_384;
/// Bytes of all lines that wait.
const BYTES_MAX: usize = 8 << 20;
/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Lost lines are logged at most this often.
const LOST_INTERVAL: Duration = Duration::from_secs(10);
const FLUSH_POLL: Duration = Duration::from_millis(5);

/// Takes log lines: JSON objects without a line end.
pub(super) trait LogReceiver: Send {
    /// Sends one line. An error that [`is_about_the_line`] means that it can never be sent.
    fn send(&mut self, line: &[u8]) -> io::Result<()>;
}

/// The queue of lines. Lives as long as the process.
#[derive(Debug)]
pub(super) struct LogSender {
    lines: SyncSender<Box<[u8]>>,
    /// Bytes of the lines that are not sent yet.
    waiting: AtomicUsize,
    lost: AtomicU64,
}

impl LogSender {
    /// Starts the thread. `name` is the receiver's, for error messages.
    ///
    /// # Errors
    /// When there can be no further thread.
    pub(super) fn start(name: String, receiver: Box<dyn LogReceiver>) -> io::Result<&'static Self> {
        let (lines, waiting) = sync_channel(LINES_MAX);
        let sender: &'static Self =
            Box::leak(Box::new(Self { lines, waiting: AtomicUsize::new(0), lost: AtomicU64::new(0) }));
        std::thread::Builder::new().name("log".to_owned()).spawn(move || sender.run(&name, &waiting, receiver))?;
        Ok(sender)
    }

    /// Queues a line, or counts it as lost. Never blocks.
    pub(super) fn push(&self, line: &[u8]) {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let waiting = self.waiting.fetch_add(line.len(), Ordering::Relaxed) + line.len();
        if waiting > BYTES_MAX || self.lines.try_send(line.into()).is_err() {
            self.waiting.fetch_sub(line.len(), Ordering::Relaxed);
            self.count_lost();
        }
    }

    /// Lines that were not sent and never will be.
    pub(super) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Waits until all lines are sent, at most `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        let began = Instant::now();
        while self.waiting.load(Ordering::Relaxed) > 0 && began.elapsed() < timeout {
            std::thread::sleep(FLUSH_POLL);
        }
    }

    fn count_lost(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    fn run(&self, name: &str, lines: &Receiver<Box<[u8]>>, mut receiver: Box<dyn LogReceiver>) {
        let (mut reported, mut reported_at) = (0, None::<Instant>);
        for line in lines {
            self.send(name, &line, receiver.as_mut());
            self.waiting.fetch_sub(line.len(), Ordering::Relaxed);
            let lost = self.lost();
            if lost > reported && reported_at.is_none_or(|at| at.elapsed() >= LOST_INTERVAL) {
                tracing::warn!(count = lost - reported, "log lines were lost");
                (reported, reported_at) = (lost, Some(Instant::now()));
            }
        }
    }

    /// Sends a line, and repeats that until it succeeds. The first failure is also on standard error, which the service
    /// manager keeps: the log itself cannot tell.
    fn send(&self, name: &str, line: &[u8], receiver: &mut dyn LogReceiver) {
        let mut has_failed = false;
        loop {
            match receiver.send(line) {
                Ok(()) => return,
                Err(error) if is_about_the_line(&error) => return self.count_lost(),
                Err(error) => {
                    if !std::mem::replace(&mut has_failed, true) {
                        eprintln!("warning  the log cannot be sent to {name}, mail is not affected: {error}");
                        tracing::error!(%error, receiver = name, "the log cannot be sent, mail is not affected");
                    }
                    std::thread::sleep(RETRY_INTERVAL);
                }
            }
        }
    }
}

/// Whether the line is too long for the receiver, or no log line.
fn is_about_the_line(error: &io::Error) -> bool {
    let too_long = rustix::io::Errno::MSGSIZE.raw_os_error();
    error.kind() == io::ErrorKind::InvalidData || error.raw_os_error() == Some(too_long)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Takes lines while the test does not hold the lock.
    struct Gate(Arc<Mutex<()>>, SyncSender<Vec<u8>>);

    impl LogReceiver for Gate {
        fn send(&mut self, line: &[u8]) -> io::Result<()> {
            let _open = self.0.lock().unwrap();
            if line == b"too long" {
                return Err(rustix::io::Errno::MSGSIZE.into());
            }
            self.1.send(line.to_owned()).map_err(io::Error::other)
        }
    }

    #[test]
    fn a_receiver_that_hangs_delays_nothing() {
        let gate = Arc::new(Mutex::new(()));
        let (taken, lines) = sync_channel(2 * LINES_MAX);
        let sender = LogSender::start("test".to_owned(), Box::new(Gate(Arc::clone(&gate), taken))).unwrap();
        let closed = gate.lock().unwrap();
        let began = Instant::now();
        let sent = LINES_MAX + 100;
        for number in 0..sent {
            sender.push(format!("{number}\n").as_bytes());
        }
        sender.push(&vec![b'x'; BYTES_MAX + 1]);
        assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
        let lost = sender.lost();
        // The thread may hold one line besides those in the queue.
        assert!((100..=101).contains(&lost), "{lost}");
        drop(closed);
        sender.flush(Duration::from_secs(20));
        let came: Vec<Vec<u8>> = lines.try_iter().collect();
        assert_eq!(came.len() as u64 + lost, sent as u64 + 1);
        let numbers: Vec<usize> = came.iter().map(|line| std::str::from_utf8(line).unwrap().parse().unwrap()).collect();
        assert!(numbers.is_sorted());

        sender.push(b"too long\n");
        sender.push(b"next\n");
        sender.flush(Duration::from_secs(20));
        assert_eq!((lines.try_iter().collect::<Vec<_>>(), sender.lost()), (vec![b"next".to_vec()], lost + 1));
    }

    #[test]
    fn a_line_is_repeated_until_it_is_sent() {
        struct Fails(u32, SyncSender<Vec<u8>>);
        impl LogReceiver for Fails {
            fn send(&mut self, line: &[u8]) -> io::Result<()> {
                self.0 += 1;
                if self.0 == 1 {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                self.1.send(line.to_owned()).map_err(io::Error::other)
            }
        }
        let (taken, lines) = sync_channel(1);
        let sender = LogSender::start("test".to_owned(), Box::new(Fails(0, taken))).unwrap();
        sender.push(b"{}\n");
        assert_eq!(lines.recv_timeout(Duration::from_secs(20)).unwrap(), b"{}");
        assert_eq!(sender.lost(), 0);
    }
}
