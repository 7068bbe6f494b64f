//! The network between the machines. Bytes arrive in order and late; a cut holds them back, as TCP does. No delay
//! depends on their number, because the lengths of signatures differ from run to run.

mod socket;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, Weak};
use std::task::Waker;

pub use socket::{Credentials, TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};

use crate::{Machine, lock, random, true_ms};

/// Sees each write: from where, to where, and the bytes.
pub type Tap = fn(SocketAddr, SocketAddr, &[u8]);

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::default();
}

/// One direction between two machines.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    pub is_cut: bool,
    pub delay_ms: u64,
}

#[derive(Default)]
struct Network {
    links: BTreeMap<(IpAddr, IpAddr), Link>,
    /// The machines that have ever listened.
    machines: BTreeMap<IpAddr, Machine>,
    listeners: BTreeMap<SocketAddr, mpsc::Sender<TcpStream>>,
    connecting: Vec<Connecting>,
    connections: Vec<Weak<Mutex<Connection>>>,
    /// Connections with segments under way.
    busy: Vec<Arc<Mutex<Connection>>>,
    /// Nothing arrives before this time.
    next_ms: u64,
    ports: u16,
    tap: Option<Tap>,
}

struct Connecting {
    from: Machine,
    to: SocketAddr,
    due_ms: u64,
    /// Dropped if the connection is refused.
    done: oneshot::Sender<TcpStream>,
}

/// The end that connected, and the end that accepted.
struct Connection([End; 2]);

struct End {
    machine: Machine,
    address: SocketAddr,
    /// Towards this end, with the time of arrival.
    under_way: VecDeque<(u64, Segment)>,
    arrived: VecDeque<u8>,
    has_end_of_file: bool,
    is_reset: bool,
    is_closed: bool,
    reader: Option<Waker>,
}

enum Segment {
    Data(Vec<u8>),
    EndOfFile,
    Reset,
}

pub fn set_tap(tap: Tap) {
    NETWORK.with_borrow_mut(|network| network.tap = Some(tap));
}

/// Whether a process has a socket that accepts connections at this address.
#[must_use]
pub fn is_listening(address: SocketAddr) -> bool {
    NETWORK.with_borrow(|network| network.listeners.get(&address).is_some_and(|listener| !listener.is_closed()))
}

/// Changes the direction from one machine to another.
pub fn change_link(from: IpAddr, to: IpAddr, change: impl FnOnce(&mut Link)) {
    NETWORK.with_borrow_mut(|network| change(network.links.entry((from, to)).or_default()));
    look_again();
}

/// What was held back may arrive now.
pub(crate) fn look_again() {
    NETWORK.with_borrow_mut(|network| network.next_ms = 0);
}

/// The true time at which something may arrive next.
#[must_use]
pub fn due_ms() -> u64 {
    NETWORK.with_borrow(|network| network.next_ms)
}

/// Resets all connections of a machine, as a firewall that has lost its state.
pub fn reset(ip: IpAddr) {
    for connection in connections() {
        let ends = &mut lock(&connection).0;
        if ends[0].address.ip() != ends[1].address.ip() && ends.iter().any(|end| end.address.ip() == ip) {
            for end in ends {
                end.under_way.clear();
                end.receive(Segment::Reset);
            }
        }
    }
}

/// Closes the sockets of a process that has ended. After a power cut no peer is told.
pub(crate) fn close_all(ip: IpAddr, is_power_cut: bool) {
    // Dropping a socket needs the network.
    let listeners: Vec<_> =
        NETWORK.with_borrow_mut(|network| network.listeners.extract_if(.., |address, _| address.ip() == ip).collect());
    drop(listeners);
    NETWORK.with_borrow_mut(|network| network.connecting.retain(|one| one.from.ip() != ip));
    for connection in connections() {
        for side in 0..2 {
            let mut locked = lock(&connection);
            if locked.0[side].address.ip() != ip {
                continue;
            }
            let was_closed = std::mem::replace(&mut locked.0[side].is_closed, true);
            if is_power_cut {
                locked.0[1 - side].under_way.clear();
            } else if !was_closed {
                drop(locked);
                send(&connection, side, Segment::EndOfFile);
            }
        }
    }
}

fn connections() -> Vec<Arc<Mutex<Connection>>> {
    NETWORK.with_borrow_mut(|network| {
        network.connections.retain(|one| one.strong_count() > 0);
        network.connections.iter().filter_map(Weak::upgrade).collect()
    })
}

/// Lets everything arrive that is due.
pub fn deliver() {
    if true_ms() < due_ms() {
        return;
    }
    for connecting in NETWORK.with_borrow_mut(|network| std::mem::take(&mut network.connecting)) {
        answer(connecting);
    }
    NETWORK.with_borrow_mut(|network| {
        let mut busy = std::mem::take(&mut network.busy);
        busy.retain(|connection| lock(connection).deliver(network));
        // What is due and still under way waits for a link or for power.
        let mut next_ms = network.connecting.iter().map(|one| one.due_ms).filter(|ms| *ms > true_ms()).min();
        for connection in &busy {
            let ends = &lock(connection).0;
            let firsts = ends.iter().filter_map(|end| end.under_way.front());
            next_ms = firsts.map(|(due_ms, _)| *due_ms).filter(|ms| *ms > true_ms()).chain(next_ms).min();
        }
        (network.busy, network.next_ms) = (busy, next_ms.unwrap_or(u64::MAX));
    });
}

fn answer(connecting: Connecting) {
    let Connecting { from, to, due_ms, done } = &connecting;
    if done.is_closed() {
        return;
    }
    let (machine, is_cut, listener) = NETWORK.with_borrow(|network| {
        let is_cut = network.link(from.ip(), to.ip()).is_cut || network.link(to.ip(), from.ip()).is_cut;
        (network.machines.get(&to.ip()).cloned(), is_cut, network.listeners.get(to).cloned())
    });
    if *due_ms > true_ms() || is_cut || machine.as_ref().is_some_and(|machine| machine.state().is_off) {
        return NETWORK.with_borrow_mut(|network| network.connecting.push(connecting));
    }
    from.state().is_woken = true;
    let (Some(machine), Some(listener)) = (machine, listener) else { return };
    machine.state().is_woken = true;
    let connection = NETWORK.with_borrow_mut(|network| {
        network.ports = network.ports.wrapping_add(1);
        let source = SocketAddr::new(from.ip(), 0x8000 | network.ports);
        let connection = Arc::new(Mutex::new(Connection([End::new(from.clone(), source), End::new(machine, *to)])));
        network.connections.push(Arc::downgrade(&connection));
        connection
    });
    if listener.try_send(TcpStream::new(Arc::clone(&connection), 1)).is_ok() {
        drop(connecting.done.send(TcpStream::new(connection, 0)));
    }
}

/// Sends a segment from one side of a connection.
fn send(connection: &Arc<Mutex<Connection>>, side: usize, segment: Segment) {
    NETWORK.with_borrow_mut(|network| {
        let ends = &mut lock(connection).0;
        if ends.iter().all(|end| end.under_way.is_empty()) {
            network.busy.push(Arc::clone(connection));
        }
        let due_ms = network.due_ms(ends[side].address.ip(), ends[1 - side].address.ip());
        ends[1 - side].under_way.push_back((due_ms, segment));
        network.next_ms = network.next_ms.min(due_ms);
    });
}

impl Network {
    fn link(&self, from: IpAddr, to: IpAddr) -> Link {
        self.links.get(&(from, to)).copied().unwrap_or_default()
    }

    fn due_ms(&self, from: IpAddr, to: IpAddr) -> u64 {
        true_ms() + self.link(from, to).delay_ms + random::draw(0..=2)
    }
}

impl Connection {
    /// Returns whether segments are still under way.
    fn deliver(&mut self, network: &Network) -> bool {
        for side in 0..2 {
            let (to, from) = (self.0[side].address.ip(), self.0[1 - side].address.ip());
            let is_due = |(due_ms, _): &mut (u64, Segment)| *due_ms <= true_ms();
            if !self.0[side].under_way.front_mut().is_some_and(is_due)
                || network.link(from, to).is_cut
                || self.0[side].machine.state().is_off
            {
                continue;
            }
            while let Some((_, segment)) = self.0[side].under_way.pop_front_if(is_due) {
                match segment {
                    Segment::Data(_) if self.0[side].is_closed => {
                        self.0[1 - side].under_way.push_back((network.due_ms(to, from) + 1, Segment::Reset));
                    }
                    segment => self.0[side].receive(segment),
                }
            }
        }
        self.0.iter().any(|end| !end.under_way.is_empty())
    }
}

impl End {
    fn new(machine: Machine, address: SocketAddr) -> Self {
        Self {
            machine,
            address,
            under_way: VecDeque::new(),
            arrived: VecDeque::new(),
            has_end_of_file: false,
            is_reset: false,
            is_closed: false,
            reader: None,
        }
    }

    fn receive(&mut self, segment: Segment) {
        match segment {
            Segment::Data(bytes) => self.arrived.extend(bytes),
            Segment::EndOfFile => self.has_end_of_file = true,
            Segment::Reset => self.is_reset = true,
        }
        if let Some(reader) = self.reader.take().filter(|_| !self.is_closed) {
            self.machine.state().is_woken = true;
            reader.wake();
        }
    }
}
