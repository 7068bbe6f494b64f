//! A DNS server inside the test for zones that `dnssec-signzone` signs (Debian: bind9-utils). It answers for all of
//! them at once, like a resolver that passes signatures on. Unit tests of the node include this file, so it uses
//! nothing of this crate.

use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

const CNAME: u16 = 5;
const SOA: u16 = 6;
const OPT: u16 = 41;
const DS: u16 = 43;
const RRSIG: u16 = 46;
const NSEC: u16 = 47;
const DNSKEY: u16 = 48;
/// The type of TLSA records.
pub const TLSA: u16 = 52;

/// Whether the signatures of a zone are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signed {
    Yes,
    /// With hashed names (NSEC3). Only BIND serves such a zone.
    Hashed,
    /// The same, and unsigned zones below it have no NSEC3 record (opt-out).
    OptOut,
    /// The zone above has no key for it.
    No,
    /// Since yesterday.
    Expired,
}

/// A name as its labels in lower case, the last one first. Such names compare in the order of RFC 4034 §6.1.
type Labels = Vec<Vec<u8>>;

struct Record {
    zone: usize,
    name: Labels,
    kind: u16,
    /// The type that a signature is for.
    covers: u16,
    data: Vec<u8>,
}

/// Runs until the process ends.
pub struct SignedZones {
    pub addr: SocketAddr,
    /// A file with the key of the root zone.
    pub trust_anchor: PathBuf,
    records: Arc<Mutex<Vec<Record>>>,
    drops_signatures: Arc<AtomicBool>,
}

impl SignedZones {
    /// Signs zones and serves them. Each has its name and its records as in a zone file, without `SOA` and `NS` of its
    /// own. Zones come before the one above them, and the root `.` is the last.
    pub fn start(dir: &Path, zones: &[(&str, Signed, &str)]) -> Self {
        let (mut records, trust_anchor) = (Vec::new(), sign(dir, zones));
        for (index, (_, signed, _)) in zones.iter().enumerate() {
            let all = read(index, &std::fs::read(dir.join(format!("{index}.signed"))).unwrap());
            let is_served = |record: &Record| *signed != Signed::No || ![RRSIG, NSEC, DNSKEY].contains(&record.kind);
            records.extend(all.into_iter().filter(is_served));
        }
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let served = Self {
            addr: socket.local_addr().unwrap(),
            trust_anchor,
            records: Arc::new(Mutex::new(records)),
            drops_signatures: Arc::default(),
        };
        let (records, drops) = (Arc::clone(&served.records), Arc::clone(&served.drops_signatures));
        let origins: Vec<Labels> = zones.iter().map(|(name, ..)| labels(name)).collect();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                let answer =
                    answer(&buffer[..length], &origins, &records.lock().unwrap(), drops.load(Ordering::SeqCst));
                if let Some(answer) = answer {
                    let _ = socket.send_to(&answer, from);
                }
            }
        });
        served
    }

    /// Changes a record after its zone was signed.
    pub fn forge(&self, name: &str, kind: u16) {
        self.change(name, |record| record.kind == kind);
    }

    /// Changes only the signature of a record.
    pub fn forge_signature(&self, name: &str, kind: u16) {
        self.change(name, |record| record.kind == RRSIG && record.covers == kind);
    }

    fn change(&self, name: &str, is_it: impl Fn(&Record) -> bool) {
        let (mut records, name) = (self.records.lock().unwrap(), labels(name));
        let record = records.iter_mut().find(|record| record.name == name && is_it(record)).unwrap();
        *record.data.last_mut().unwrap() ^= 1;
    }

    /// Leaves out all signatures from now on, as many name servers do.
    pub fn drop_signatures(&self) {
        self.drops_signatures.store(true, Ordering::SeqCst);
    }
}

/// Signs zones, see [`SignedZones::start`]. Leaves `0.zone` and `0.signed` (BIND's raw format) for the first, and so
/// on. Returns the file with the key of the root zone.
pub fn sign(dir: &Path, zones: &[(&str, Signed, &str)]) -> PathBuf {
    let mut key = String::new();
    for (index, (name, signed, text)) in zones.iter().enumerate() {
        key = run(dir, "dnssec-keygen", &["-q", "-a", "ECDSAP256SHA256", "-f", "KSK", "-L", "60", "-K", ".", name]);
        let own = "$TTL 60\n@ SOA ns.example. root.example. 1 3600 900 86400 60\n@ NS ns.example.\n";
        let [plain, made] = ["zone", "signed"].map(|end| format!("{index}.{end}"));
        std::fs::write(dir.join(&plain), format!("{own}{text}\n")).unwrap();
        let more: &[&str] = match signed {
            Signed::Hashed => &["-3", "-"],
            Signed::OptOut => &["-3", "-", "-A"],
            Signed::Expired => &["-s", "now-10d", "-e", "now-1d"],
            Signed::Yes | Signed::No => &[],
        };
        let sign = ["-q", "-S", "-z", "-P", "-g", "-K", ".", "-d", ".", "-O", "raw", "-f", &made, "-o", name];
        run(dir, "dnssec-signzone", &[&sign[..], more, &[&plain]].concat());
        if *signed == Signed::No {
            std::fs::remove_file(dir.join(format!("dsset-{name}."))).unwrap();
        }
    }
    dir.join(format!("{}.key", key.trim()))
}

fn run(dir: &Path, program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).current_dir(dir).output();
    let output = output.unwrap_or_else(|error| panic!("{program} (Debian: bind9-utils): {error}"));
    assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn labels(name: &str) -> Labels {
    name.split('.')
        .filter(|label| !label.is_empty())
        .rev()
        .map(|label| label.to_ascii_lowercase().into_bytes())
        .collect()
}

/// Reads a name in wire format. Returns also where it ends.
fn read_name(bytes: &[u8], mut at: usize) -> Option<(Labels, usize)> {
    let mut labels = Labels::new();
    while let length @ 1.. = usize::from(*bytes.get(at)?) {
        labels.insert(0, bytes.get(at + 1..=at + length)?.to_ascii_lowercase());
        at += 1 + length;
    }
    Some((labels, at + 1))
}

fn wire(name: &Labels) -> Vec<u8> {
    let labels = name.iter().rev().flat_map(|label| [&[u8::try_from(label.len()).unwrap()][..], label].concat());
    labels.chain([0]).collect()
}

fn number(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

/// Reads BIND's raw format: a header of 24 octets, then sets of records. Each has its length (4 octets), class, type,
/// covered type, TTL (4), number of records (4), and its name and records with their lengths (2).
fn read(zone: usize, bytes: &[u8]) -> Vec<Record> {
    let (mut records, mut at) = (Vec::new(), 24);
    while at < bytes.len() {
        let (kind, covers, count) = (number(bytes, at + 6), number(bytes, at + 8), number(bytes, at + 16));
        let (name, _) = read_name(bytes, at + 20).unwrap();
        at += 20 + usize::from(number(bytes, at + 18));
        for _ in 0..count {
            let end = at + 2 + usize::from(number(bytes, at));
            records.push(Record { zone, name: name.clone(), kind, covers, data: bytes[at + 2..end].to_vec() });
            at = end;
        }
    }
    records
}

fn answer(asked: &[u8], origins: &[Labels], records: &[Record], drops_signatures: bool) -> Option<Vec<u8>> {
    let (name, end) = read_name(asked, 12)?;
    let (kind, question) = (number(asked, end), asked.get(12..end + 4)?);
    // RFC 3225 §3: the flag DO in the OPT record.
    let wants_signatures =
        asked.len() >= end + 15 && number(asked, end + 5) == OPT && number(asked, end + 11) & 0x8000 != 0;
    let is_signed = wants_signatures && !drops_signatures;
    // A zone's key is named in the zone above it.
    let has_it = |origin: &&Labels| name.starts_with(origin) && !(kind == DS && name == **origin && !name.is_empty());
    let origin = origins.iter().filter(has_it).max_by_key(|origin| origin.len())?;
    let zone = origins.iter().position(|one| one == origin)?;
    let own: Vec<&Record> = records.iter().filter(|record| record.zone == zone).collect();
    let set = |name: &Labels, kind: u16| -> Vec<&Record> {
        let is_in = |record: &&&Record| {
            record.name == *name
                && (record.kind == kind || (is_signed && record.kind == RRSIG && record.covers == kind))
        };
        own.iter().filter(is_in).copied().collect()
    };
    let is_there = |name: &Labels| own.iter().any(|record| record.name.starts_with(name));
    let (mut found, aliases) = (set(&name, kind), set(&name, CNAME));
    let (mut name, mut is_missing) = (name, found.is_empty());
    // An alias comes with what its target has, in the same zone.
    if is_missing && let Some(alias) = aliases.iter().find(|record| record.kind == CNAME) {
        name = read_name(&alias.data, 0)?.0;
        let of_target = set(&name, kind);
        is_missing = of_target.is_empty();
        found = [aliases, of_target].concat();
    }
    let mut authority = Vec::new();
    if is_missing {
        authority = set(origin, SOA);
        // RFC 4035 §3.1.3: the gaps in which the name and a wildcard for it would be.
        let mut missing = vec![name.clone()];
        if !is_there(&name) {
            let known = (0..name.len()).rev().map(|length| name[..length].to_vec()).find(is_there)?;
            missing.push([known, vec![b"*".to_vec()]].concat());
        }
        let gaps = missing.iter().filter_map(|name| {
            own.iter().filter(|record| record.kind == NSEC && record.name <= *name).map(|record| &record.name).max()
        });
        let mut gaps: Vec<&Labels> = gaps.filter(|_| is_signed).collect();
        gaps.dedup();
        authority.extend(gaps.into_iter().flat_map(|gap| set(gap, NSEC)));
    }
    let code = if is_missing && !is_there(&name) { 3 } else { 0 };
    let mut out = [&asked[..2], &[0x81, 0x80 | code]].concat();
    for count in [1, found.len(), authority.len(), 1] {
        out.extend(u16::try_from(count).ok()?.to_be_bytes());
    }
    out.extend(question);
    for record in found.into_iter().chain(authority) {
        out.extend(wire(&record.name));
        let length = u16::try_from(record.data.len()).ok()?;
        out.extend([&record.kind.to_be_bytes()[..], &[0, 1], &60_u32.to_be_bytes(), &length.to_be_bytes()].concat());
        out.extend(&record.data);
    }
    let flags: u16 = if is_signed { 0x8000 } else { 0 };
    out.extend(
        [&[0][..], &OPT.to_be_bytes(), &4096_u16.to_be_bytes(), &[0, 0], &flags.to_be_bytes(), &[0, 0]].concat(),
    );
    Some(out)
}
