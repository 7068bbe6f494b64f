//! Reports, searches and the list of devices in large journals, each beside a tenth of the size:
//! `cargo bench -p posthouse-benches --bench records`. The records are invented, and written by the product's code.
#![allow(clippy::unwrap_used)]

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Instant;

use jiff::Unit;
use jiff::tz::TimeZone;
use posthouse_benches::{Numbers, alternate};
use posthouse_core::records::devices::{Devices, LastMessage};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::AddressFilter;
use posthouse_storage::journal::{DAY_MS, HOUR_MS, Head, JournalStore, Kind};
use posthouse_storage::spool::{
    JournalSearch, MessageId, TrackingBlocks, TrackingFilter, TrackingItem, index_tracking,
};
use posthouse_storage::sums::{Count, Counts, Dimension, Pages, Reports, Sums};

const DAYS: i64 = 396;

/// Journals with so many devices or messages.
struct Site {
    store: JournalStore,
    size: u64,
    devices: Devices,
    now_ms: i64,
    dir: tempfile::TempDir,
}

fn main() {
    let sites = Site::both("13 months of devices that send 6 messages a day", 5_000, Site::count);
    for site in &sites {
        site.reports().sweep_cache(u64::MAX).unwrap();
        let began = Instant::now();
        site.report(None);
        println!("  {}: the first report builds its cache in {:.1?}", site.size, began.elapsed());
    }
    let sites = sites.map(Site::reopen);
    for site in &sites {
        let began = Instant::now();
        site.report(None);
        println!("  {}: the first report after a start takes {:.1?}", site.size, began.elapsed());
    }
    compare("report by device", &sites, |site| site.report(None));
    compare("report by device and month", &sites, |site| site.report(Some(Unit::Month)));
    compare("totals by day", &sites, |site| {
        Reports::split(&TimeZone::UTC, Unit::Day, site.now_ms - DAYS * DAY_MS..site.now_ms)
            .for_each(|day| _ = site.reports().total(&day).unwrap());
    });
    drop(sites);

    let sites = Site::both("devices in each of 50 journals", 5_000, Site::see);
    compare("list of devices", &sites, |site| {
        assert_eq!(site.devices.list(&site.store, None, None).unwrap().len() as u64, site.size)
    });
    drop(sites);

    let sites = Site::both("tracked messages, 100 a second", 10_000_000, Site::track);
    let any = TrackingFilter::default;
    compare("the newest 100", &sites, |site| site.search(&any(), 100));
    compare("one id", &sites, |site| site.search(&TrackingFilter { ids: vec![site.id(7)], ..any() }, 1));
    let recipient = TrackingFilter { recipient: AddressFilter::recipient("person7@partner.example").ok(), ..any() };
    for site in &sites {
        let began = Instant::now();
        site.search(&recipient, 1);
        let searched = began.elapsed();
        for journal in site.store.replicas().into_keys() {
            while index_tracking(&site.store, journal).unwrap() {}
        }
        let indexed = began.elapsed() - searched;
        println!("  {}: one recipient without an index {searched:.1?}; the index takes {indexed:.1?}", site.size);
    }
    compare("one recipient, through all", &sites, |site| site.search(&recipient, 1));
    let sender = AddressFilter::sender("unknown@corp.example").ok();
    for (what, filter) in [
        ("an unknown sender", TrackingFilter { sender, ..any() }),
        ("an unknown Message-ID", TrackingFilter { message_id: Some("<7@corp.example>".to_owned()), ..any() }),
        ("an unknown subject", TrackingFilter { subject: Some("invoice".to_owned()), ..any() }),
    ] {
        compare(what, &sites, |site| site.search(&filter, 0));
    }
}

fn compare(what: &str, [tenth, whole]: &[Site; 2], work: impl Fn(&Site)) {
    let peak = |site| {
        // proc(5): this resets the peak.
        std::fs::write("/proc/self/clear_refs", "5").unwrap();
        work(site);
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok())
            .unwrap()
            >> 10
    };
    let (small, large, pair) = (peak(tenth), peak(whole), alternate(|| work(whole), || work(tenth)));
    println!(
        "  {what}: {:.1?}, a tenth {:.1?}, ratio {:.1}; peak memory {large} and {small} MiB",
        pair.ours,
        pair.peer,
        pair.ratio()
    );
}

fn disk_mib(dir: &Path) -> u64 {
    std::fs::read_dir(dir).unwrap().filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum::<u64>() >> 20
}

fn address(device: u64) -> Ipv4Addr {
    Ipv4Addr::from_bits(0x0a14_0000 + device as u32)
}

fn heads() -> [Head; 3] {
    [1, 2, 3].map(|id| Head { id, node: format!("n{id}"), ..Head::default() })
}

impl Site {
    fn both(what: &str, size: u64, fill: fn(&Self)) -> [Self; 2] {
        println!("{what}");
        [size / 10, size].map(|size| {
            let dir = tempfile::tempdir().unwrap();
            let site = Self {
                store: JournalStore::open(dir.path(), "bench").unwrap(),
                size,
                devices: Devices::default(),
                now_ms: now_ms(),
                dir,
            };
            fill(&site);
            let counted: u64 = Kind::all().map(|kind| site.store.size(kind).1).sum();
            println!("  {size}: {} MiB on disk, {} MiB as the limits count", disk_mib(site.dir.path()), counted >> 20);
            site
        })
    }

    fn reopen(self) -> Self {
        let Self { store, size, devices, now_ms, dir } = self;
        drop(store);
        Self { store: JournalStore::open(dir.path(), "bench").unwrap(), size, devices, now_ms, dir }
    }

    fn count(&self) {
        let (mut numbers, mut heads) = (Numbers::new(1), heads());
        for at_ms in (self.now_ms - DAYS * DAY_MS..self.now_ms).step_by(HOUR_MS as usize) {
            for head in &mut heads {
                let (sums, mut entries) = (Sums::default(), Vec::new());
                for _ in 0..self.size * 6 / 24 / 3 {
                    let (device, any) = (numbers.next_number() % self.size, numbers.next_number());
                    let mut counts = Counts::delivery(any % 3000, true);
                    counts.add(&Counts::of([
                        (Count::Messages, 1),
                        (Count::Recipients, 1),
                        (Count::Bytes, any % 500_000),
                    ]));
                    sums.count(at_ms, |hour| {
                        hour.add(
                            [&address(device).to_string(), "", "printers", &format!("mfp{device}@corp.example")],
                            &counts,
                        );
                        hour.of(Dimension::Domain, &format!("partner{}.example", any % 30)).add(&counts);
                        hour.of(Dimension::Route, "default").add(&counts);
                    });
                }
                sums.take(&self.store, head.id, &mut Pages::default(), &mut entries).unwrap();
                self.store.append(head, &entries).unwrap();
            }
        }
    }

    fn reports(&self) -> Reports<'_> {
        Reports { store: &self.store, zone: TimeZone::UTC, now_ms: self.now_ms }
    }

    /// It begins and ends in the middle of a month and of a day, which takes longest.
    fn report(&self, per: Option<Unit>) {
        let period = self.now_ms - DAYS * DAY_MS..self.now_ms;
        let parts = per
            .map_or_else(|| vec![period.clone()], |per| Reports::split(&TimeZone::UTC, per, period.clone()).collect());
        let names = parts.iter().map(|part| self.reports().by(Dimension::Device, part).unwrap().rows().count());
        assert_eq!(names.max(), Some(self.size as usize));
    }

    fn see(&self) {
        for id in 1..=50 {
            for device in 0..self.size {
                let (helo, sender) = (format!("mfp{device}"), format!("mfp{device}@corp.example"));
                let message = LastMessage {
                    at_ms: self.now_ms,
                    helo,
                    sender,
                    connector: "printers".to_owned(),
                    ..LastMessage::default()
                };
                self.devices.count_message(address(device).into(), message, true, Vec::new());
            }
            // Three journals are still written.
            let (mut entries, complete_to_ms) = (Vec::new(), if id > 47 { i64::MAX } else { 0 });
            self.devices.take(&self.store, id, &mut entries).unwrap();
            self.store.append(&mut Head { id, complete_to_ms, ..Head::default() }, &entries).unwrap();
        }
    }

    fn id(&self, number: u64) -> MessageId {
        MessageId::first_at(self.now_ms - 10 * (self.size - number).cast_signed())
    }

    fn track(&self) {
        let (mut numbers, mut heads) = (Numbers::new(1), heads());
        for first in (0..self.size).step_by(100) {
            for (offset, own) in (0..).zip(&mut heads) {
                let (mut blocks, node) = (TrackingBlocks::default(), &own.node);
                for number in (first + offset..first + 100).step_by(3) {
                    let (id, [a, b, c]) = (self.id(number), [(); 3].map(|()| numbers.next_number()));
                    let (at_ms, device, to, size) =
                        (id.made_at_ms(), a % 5000, format!("person{number}@partner.example"), b % 500_000);
                    let ip = address(device);
                    let head = format!(
                        r#"{{"message_id":"<{a:x}@corp.example>","client_ip":"{ip}","connector":"printers","sender":"mfp{device}@corp.example","recipients":["{to}"],"node":"{node}","session_id":"{b:X}","subject":"Scan {number}","size":{size},"received_at_ms":{at_ms}}}"#
                    );
                    let step = format!(
                        r#"{{"status":"delivered","events":[{{"at_ms":{at_ms},"event":"delivered","node":"{node}","next_hop":"mx.partner.example:25 [192.0.2.25]","recipient":"{to}","reply":"250 2.0.0 Ok: queued as {c:X}"}}]}}"#
                    );
                    blocks.add(TrackingItem { id, step: 0, json: head.as_bytes() });
                    blocks.add(TrackingItem { id, step: at_ms.cast_unsigned() * 1000, json: step.as_bytes() });
                }
                self.store.append(own, &blocks.into_entries().collect::<Vec<_>>()).unwrap();
            }
        }
    }

    fn search(&self, filter: &TrackingFilter, expected: usize) {
        let (mut before, mut found) = (None, 0);
        loop {
            let page = JournalSearch::new(&self.store, filter).newest(before).unwrap();
            (before, found) = (page.next, found + page.messages.len());
            if before.is_none() || found >= 100 {
                return assert_eq!(found, expected);
            }
        }
    }
}
