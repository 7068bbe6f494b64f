//! What the run knows about each message, and the checks of `docs/internals/simulation.md` that follow each event.

pub(crate) mod claims;
pub(crate) mod detours;
mod epochs;
mod lost;
pub(crate) mod ndrs;
pub(crate) mod orders;
pub(crate) mod patience;
pub(crate) mod places;
pub(crate) mod reach;
pub(crate) mod records;
pub(crate) mod repeats;
pub(crate) mod returns;
pub(crate) mod rights;
pub(crate) mod signals;
pub(crate) mod single;
pub(crate) mod spare;
pub(crate) mod spool_format;
pub(crate) mod verdict;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;

use posthouse_simulated_machine::net::UnixListener;
use posthouse_simulated_machine::true_ms;

use self::claims::{Check, fail};
use self::orders::Ordered;
use self::reach::Effect;
use self::repeats::Delivery;
use self::spool_format::Record;
use crate::faults::Aim;
use crate::host;
use crate::journal;
use crate::outside::{Connector, devices, next_hop, number_in};

thread_local! {
    static MESSAGES: RefCell<Vec<Rc<Message>>> = const { RefCell::new(Vec::new()) };
    /// The message of the transaction on each connection to the next hop.
    static SENDING: RefCell<BTreeMap<SocketAddr, Option<usize>>> = const { RefCell::new(BTreeMap::new()) };
    static IS_STORY_ALONE: Cell<bool> = const { Cell::new(false) };
    static KEEPS_FAILED: Cell<bool> = const { Cell::new(false) };
}

/// A message that a device has begun to send.
#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) number: usize,
    connector: Connector,
    lines: usize,
    pub(crate) began_ms: u64,
    pub(crate) acknowledged_ms: Option<u64>,
    /// When it was received, as its first record says.
    dated_ms: Option<i64>,
    recipients: Vec<Recipient>,
    /// Its own id and the ids of its reports.
    ids: BTreeSet<String>,
    /// What each machine has of it and of its reports, by machine and id.
    pub(crate) records: BTreeMap<(usize, u64), Record>,
    /// When each machine first and last had a record.
    stays: BTreeMap<usize, (u64, u64)>,
    /// The machines that ever had a place.
    ever: BTreeSet<usize>,
    /// Whether it was accepted with `prefer` or `require`.
    pub(crate) wants_copy: bool,
    /// When a fault last took a place.
    struck_ms: Option<u64>,
    /// When a damaged record was last written again. It is a place only from the sync on.
    mended_ms: Option<u64>,
    /// When a fault last took a place while there were enough places for a receipt and a leftover.
    receipt_struck_ms: Option<u64>,
    /// When a lost disk took one of its two places, until it has two again.
    halved_ms: Option<u64>,
    /// The machine on which each of its ids was first kept as failed.
    failed_on: BTreeMap<u64, usize>,
    /// Whether a fault has taken a place of it or of an NDR, until it has two copies again.
    has_lost_copy: bool,
    /// A fault has met its records, or those of its NDR, before it had two copies.
    pub(crate) was_struck_alone: bool,
    /// Where and when it has gone from a queue to quarantine.
    quarantines: Vec<(usize, u64)>,
    /// The recipients that some record has had as failed.
    failed: BTreeSet<String>,
    /// The recipients whose report has had a place.
    in_reports: BTreeSet<String>,
    /// When each machine last made it its own.
    owned_since_ms: BTreeMap<usize, u64>,
    /// The same for each node id and epoch, because an older disk may come back.
    tenures: BTreeMap<(usize, (u64, u64)), u64>,
    /// The latest of those times among the machines that have written its end of mail data, and that machine.
    latest_sender: Option<(u64, usize)>,
    order: Option<Ordered>,
    /// It had failed, and was deleted to make room.
    is_evicted: bool,
}

#[derive(Clone)]
struct Recipient {
    address: String,
    deliveries: Vec<Delivery>,
    is_reported: bool,
}

/// What the next hop has received.
#[derive(Default)]
pub(crate) struct Arrival {
    /// The node whose message it is.
    pub(crate) host: usize,
    /// Another node has opened the connection.
    pub(crate) is_carried: bool,
    pub(crate) port: u16,
    pub(crate) sender: String,
    pub(crate) recipients: Vec<String>,
    pub(crate) content: String,
    /// `None`: the next hop is silent or gone.
    pub(crate) reply_after_ms: Option<u64>,
}

impl Message {
    /// The recipients that the cluster still owes the message. Unless failed messages are kept, a report does as well.
    pub(crate) fn owed(&self) -> Vec<&str> {
        self.open(!keeps_failed())
    }

    /// The recipients that have neither the message nor a report about them.
    pub(crate) fn untold(&self) -> Vec<&str> {
        self.open(true)
    }

    fn open(&self, counts_reports: bool) -> Vec<&str> {
        let is_promised =
            self.acknowledged_ms.is_some() && !self.order.is_some_and(Ordered::deletes) && !self.is_evicted;
        let is_open =
            |one: &&Recipient| is_promised && one.deliveries.is_empty() && !(counts_reports && one.is_reported);
        self.recipients.iter().filter(is_open).map(|one| one.address.as_str()).collect()
    }

    pub(crate) fn has_arrived(&self) -> bool {
        self.recipients.iter().any(|one| !one.deliveries.is_empty())
    }

    /// Whether it was acknowledged before this time.
    fn is_older_than(&self, at_ms: u64) -> bool {
        self.acknowledged_ms.is_some_and(|acknowledged_ms| acknowledged_ms < at_ms)
    }

    /// The machines with a place for a recipient that is owed.
    pub(crate) fn holders(&self) -> BTreeSet<usize> {
        let owed = self.owed();
        let places = self.records.iter().filter(|(_, record)| owed.iter().any(|one| record.is_place_for(one)));
        places.map(|((host, _), _)| *host).collect()
    }
}

/// Reads or changes a message. The work must not fail the run, which reads the message.
fn with_message<T>(number: usize, work: impl FnOnce(&mut Message) -> T) -> T {
    MESSAGES.with_borrow_mut(|messages| work(Rc::make_mut(&mut messages[number])))
}

pub(crate) fn message(number: usize) -> Rc<Message> {
    MESSAGES.with_borrow(|messages| Rc::clone(&messages[number]))
}

/// The messages that have a record on any machine, as they are now.
pub(crate) fn messages() -> Vec<Rc<Message>> {
    MESSAGES.with_borrow(|messages| messages.iter().filter(|message| !message.records.is_empty()).cloned().collect())
}

fn all_messages() -> Vec<Rc<Message>> {
    MESSAGES.with_borrow(Clone::clone)
}

/// What the lines of a message's story contain.
pub(crate) fn names_of(number: usize) -> Vec<String> {
    with_message(number, |message| [format!("<{number}@sim>")].into_iter().chain(message.ids.clone()).collect())
}

/// Without faults by chance, some checks demand more.
pub(crate) fn set_story_alone(is_alone: bool) {
    IS_STORY_ALONE.set(is_alone);
}

fn is_story_alone() -> bool {
    IS_STORY_ALONE.get()
}

pub(crate) fn set_keeps_failed(keeps_failed: bool) {
    KEEPS_FAILED.set(keeps_failed);
}

fn keeps_failed() -> bool {
    KEEPS_FAILED.get()
}

/// Whether the administrator sends failed messages again by now, and the next hop takes them.
pub(crate) fn are_kept_sent() -> bool {
    keeps_failed() && orders::are_released()
}

pub(crate) fn new_message(connector: Connector, lines: usize) -> usize {
    journal::count("messages offered", 1);
    MESSAGES.with_borrow_mut(|messages| {
        messages.push(Rc::new(Message {
            number: messages.len(),
            connector,
            lines,
            began_ms: true_ms(),
            acknowledged_ms: None,
            dated_ms: None,
            recipients: Vec::new(),
            ids: BTreeSet::new(),
            records: BTreeMap::new(),
            stays: BTreeMap::new(),
            ever: BTreeSet::new(),
            wants_copy: false,
            struck_ms: None,
            mended_ms: None,
            receipt_struck_ms: None,
            halved_ms: None,
            failed_on: BTreeMap::new(),
            has_lost_copy: false,
            was_struck_alone: false,
            quarantines: Vec::new(),
            failed: BTreeSet::new(),
            in_reports: BTreeSet::new(),
            owned_since_ms: BTreeMap::new(),
            tenures: BTreeMap::new(),
            latest_sender: None,
            order: None,
            is_evicted: false,
        }));
        messages.len() - 1
    })
}

pub(crate) fn add_recipient(number: usize, address: String) {
    let recipient = Recipient { address, deliveries: Vec::new(), is_reported: false };
    with_message(number, |message| message.recipients.push(recipient));
}

/// Sees each write to a socket.
pub(crate) fn on_sent(from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
    journal::trace("sends", [from.port().to_be_bytes(), to.port().to_be_bytes()].as_flattened());
    let Some(host) = host::number_of(from.ip()).filter(|_| host::number_of(to.ip()).is_none()) else { return };
    if from.port() == UnixListener::PORT {
        return;
    }
    let text = String::from_utf8_lossy(bytes);
    if to.ip() == records::STRANGER {
        records::on_reply_to_stranger(host, &text);
    } else if Connector::ALL.iter().any(|connector| connector.port() == from.port()) {
        text.strip_prefix("250 2.6.0 ").and_then(number_in).inspect(|number| on_acknowledged(*number, host));
        if text.starts_with("451 4.4.0 ") {
            patience::on_refused(host, from, to);
        }
    } else if [next_hop::PORT, next_hop::OTHER_PORT].contains(&to.port()) {
        for line in text.split("\r\n") {
            if line.starts_with("EHLO ") {
                detours::on_greeting(from);
            } else if line.starts_with("MAIL FROM:") {
                SENDING.with_borrow_mut(|sending| sending.insert(from, number_in(line)));
            } else if line == "."
                && let Some(number) = SENDING.with_borrow_mut(|sending| sending.remove(&from)).flatten()
            {
                Aim::EndOfMailData.happens_on(host);
                match detours::owner_of(from) {
                    // replication.md, "Rare duplicates": the owner has sent it earlier, and with its lease.
                    Some(_) if detours::may_be_disturbed(number) => {}
                    owner => repeats::on_end_of_mail_data(number, owner.unwrap_or(host)),
                }
            }
        }
    }
}

/// The check *synced*.
fn on_acknowledged(number: usize, host: usize) {
    journal::count("messages acknowledged", 1);
    records::on_acknowledged(number, host);
    journal::note_message(number, &format!("is acknowledged by {}", host::name(host)));
    with_message(number, |message| message.acknowledged_ms = Some(true_ms()));
    let message = message(number);
    let (connector, places) = (message.connector, message.ever.len());
    if places > usize::from(connector == Connector::Require) {
        return;
    }
    // durability.md: with `off`, the 250 follows the sync of one node.
    let was_off = !message.wants_copy && reach::any_since(message.began_ms, &[Effect::Uncopies]);
    if places == 0 || !was_off {
        fail(Check::Synced, Some(number), &format!("was acknowledged under {connector:?} with {places} places"));
    }
}

pub(crate) fn on_arrival(arrival: &Arrival) {
    let (from, is_report) = (host::name(arrival.host), arrival.sender.is_empty());
    let address = if is_report { &arrival.recipients[0] } else { &arrival.sender };
    let Some(number) = number_in(&format!("<{address}>")) else { return };
    if is_report {
        return ndrs::on_arrival(number, &from, &arrival.content);
    }
    journal::note_message(number, &format!("arrives from {from} for {:?}", arrival.recipients));
    let (lines, accepted) = with_message(number, |message| {
        (message.lines, message.recipients.iter().map(|one| one.address.clone()).collect::<Vec<_>>())
    });
    let is_whole = arrival.content.starts_with("Received:")
        && arrival.content.ends_with(&format!("\r\n\r\n{}", devices::body(number, lines)));
    if !is_whole || arrival.recipients.iter().any(|one| !accepted.contains(&orders::recipient_of(one))) {
        return fail(Check::Intact, Some(number), "arrives with other content or recipients than were accepted");
    }
    orders::on_arrival(number, arrival);
    arrival
        .recipients
        .iter()
        .for_each(|recipient| repeats::on_delivery(number, &orders::recipient_of(recipient), arrival));
}
