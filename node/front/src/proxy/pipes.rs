//! Pipes for `splice(2)`, kept per worker thread. Bytes that move from socket to socket through a pipe are not copied
//! into the process. A session borrows a pipe only while a long stream moves, and returns it empty.

use std::cell::RefCell;
use std::os::fd::OwnedFd;

use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};

/// Capacity of a pipe, and so the most that one call moves. The kernel allows 64 MiB of pipes per user
/// (`fs.pipe-user-pages-soft`), and larger pipes were not faster.
pub(super) const PIPE_BYTES: usize = 1 << 20;
/// Unused pipes that a thread keeps.
const KEPT_MAX: usize = 16;

thread_local! {
    static KEPT: RefCell<Vec<Pipe>> = const { RefCell::new(Vec::new()) };
}

/// An empty pipe.
#[derive(Debug)]
pub(crate) struct Pipe {
    pub read: OwnedFd,
    pub write: OwnedFd,
}

impl Pipe {
    /// A kept pipe or a new one. `None` if there are too many open files; the session then copies through the buffer.
    pub(crate) fn borrow() -> Option<Self> {
        KEPT.with_borrow_mut(Vec::pop).or_else(|| {
            let (read, write) = pipe_with(PipeFlags::NONBLOCK | PipeFlags::CLOEXEC).ok()?;
            // Above the user's limit the kernel refuses, and the pipe keeps its 64 KiB (pipe(7)): slower, but correct.
            let _ = fcntl_setpipe_size(&write, PIPE_BYTES);
            Some(Self { read, write })
        })
    }

    /// Takes an *empty* pipe back.
    pub(super) fn give_back(self) {
        KEPT.with_borrow_mut(|kept| {
            if kept.len() < KEPT_MAX {
                kept.push(self);
            }
        });
    }

    #[cfg(test)]
    pub(crate) fn kept() -> usize {
        KEPT.with_borrow(Vec::len)
    }
}
