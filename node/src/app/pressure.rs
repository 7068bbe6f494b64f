//! Measures disk, memory and commit latency and derives back pressure from them. Calls that may hang on a broken disk
//! run outside the readiness loop, so that a node can still report the problem.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use metrics::gauge;
use posthouse_core::health::{DiskProbe, Level, Pressure, PressureFlip, PressureSettings, Resource};
use posthouse_policy::health::{Room, Thresholds};
use posthouse_runtime::memory;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::tick::tick;
use posthouse_storage::spool::{SpaceNeeds, Spool};
use tokio::time::Instant;

use super::large_clients::LargeClients;
use super::node::FRONTS_NOTICE;

/// How often disk and memory are read. Exchange polls every two seconds, in which another program can fill a disk.
const POLL: Duration = Duration::from_millis(250);
/// How often the limit of memory is read, which is in a dozen files and seldom changes.
const LIMIT_INTERVAL: Duration = Duration::from_secs(5);
const MIB: u64 = 1 << 20;
/// With less memory, the program and its smallest buffers leave little for mail.
const MEMORY_MIB_MIN: u64 = 256;
/// How often the spool gives memory back while that is short. The allocator needs five seconds to return it.
const RELEASE_INTERVAL: Duration = Duration::from_secs(6);
/// How often it is checked whether a test write is needed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for a test write before the next one.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time without a slow write after which a disk counts as steady.
const STEADY_AFTER: Duration = Duration::from_secs(10);
/// Limits the space used for percentages to this many times the free space at which the disk counts as full, because a
/// tenth of a large disk is a lot. On such disks the levels are fixed amounts of free space, each with its own way
/// back, and the last one coincides with a full disk.
const SIZE_MAX: u64 = 100;

/// Level per resource: 0 low, 1 medium, 2 high.
pub(super) const PRESSURE_LEVEL: &str = "posthouse_pressure_level";
/// The measured value behind the level.
pub(super) const PRESSURE_VALUE: &str = "posthouse_pressure_value";

/// The latest measurements.
#[derive(Debug, Default)]
struct Readings {
    disk: Mutex<DiskReading>,
    inodes: AtomicU64,
    memory: AtomicU64,
    /// The bytes that this process may use; 0 if that is not known.
    memory_limit_bytes: AtomicU64,
    memory_limit_read_at: Mutex<Option<Instant>>,
}

/// The spool's disk. Only what the spool can free counts as used: with other data on the disk, the share of all used
/// space may never fall to the value at which the node is ready again.
#[derive(Clone, Copy, Debug, Default)]
struct DiskReading {
    /// Free space in bytes.
    free: u64,
    needs: SpaceNeeds,
    /// The space counts as no larger than this.
    size_max: u64,
}

/// Back pressure of this node.
#[derive(Debug, Default)]
pub(super) struct PressureWatch {
    readings: Arc<Readings>,
    pressure: Arc<Mutex<Pressure>>,
    pub(super) large_clients: Arc<LargeClients>,
    /// Since when fronts have been informed of it.
    told_at: Mutex<Option<Instant>>,
    /// When the commit latency was last high enough to begin back pressure.
    slow_at: Mutex<Option<Instant>>,
    /// The lowest share of memory since the queue was last empty, in per cent.
    idle_memory: AtomicU64,
}

impl PressureWatch {
    /// Measures until `scope` ends. With less than `free_enough_bytes` free, a disk may count as full, whatever its
    /// size.
    pub(super) fn start(
        &self,
        spool_dir: PathBuf,
        free_enough_bytes: u64,
        disk: DiskProbe,
        spool: Spool,
        scope: &Scope,
    ) {
        let size_max = free_enough_bytes.saturating_mul(SIZE_MAX);
        metrics::describe_gauge!(PRESSURE_LEVEL, "Back pressure per resource: 0 low, 1 medium, 2 high.");
        metrics::describe_gauge!(PRESSURE_VALUE, "The value that the level of back pressure comes from.");
        let (readings, asked) = (Arc::clone(&self.readings), spool.clone());
        scope.spawn_until_ended(async move {
            loop {
                let (dir, readings, needs) = (spool_dir.clone(), Arc::clone(&readings), asked.space());
                let now = Instant::now();
                run_blocking(move || readings.read(&dir, needs, size_max, now)).await;
                tick(POLL).await;
            }
        });
        let (large_clients, counted) = (Arc::clone(&self.large_clients), spool.clone());
        scope.spawn_until_ended(async move { large_clients.keep_counted(&counted).await });
        warn_of_little_memory();
        // Simulated machines have no memory to watch.
        if memory::limit_bytes().is_some() {
            scope.spawn_until_ended(release_memory_when_short(Arc::clone(&self.pressure), spool.clone()));
        }
        let pressure = Arc::clone(&self.pressure);
        scope.spawn_until_ended(probe_when_needed(pressure, disk, spool));
    }

    /// Evaluates the latest measurements. Names the resource that is short, if any.
    pub(super) fn assess(&self, settings: &PressureSettings, spool: &Spool, queued: usize) -> Option<String> {
        let mut pressure = self.pressure.lock().unwrap_or_else(PoisonError::into_inner);
        let disk = self.readings.disk();
        let needed_mib = disk.free_for(settings.disk_space.medium_to_low).div_ceil(MIB);
        let memory = self.readings.memory.load(Ordering::Relaxed);
        // Refusing mail cannot free the memory that a node has without any.
        let idle_memory = if queued == 0 { memory } else { memory.min(self.idle_memory.load(Ordering::Relaxed)) };
        self.idle_memory.store(idle_memory, Ordering::Relaxed);
        let settings = &PressureSettings { memory: settings.memory.not_high_at(idle_memory), ..settings.clone() };
        for resource in Resource::ALL {
            let value = match resource {
                Resource::DiskSpace => disk.used_percent(),
                Resource::Inodes => self.readings.inodes.load(Ordering::Relaxed),
                Resource::Memory => memory,
                Resource::QueueLength => queued as u64,
                Resource::CommitLatency => spool.commit_latency_ms(),
            };
            if let Some(flip) = pressure.observe(settings, resource, value) {
                tell(flip, settings.of(resource).medium_to_low, needed_mib);
            }
        }
        let flip = self.release_steady_disk(&mut pressure, settings.commit_latency, Instant::now());
        if let Some(flip) = flip {
            tell(flip, settings.commit_latency.medium_to_low, needed_mib);
        }
        // Zero: not measured yet.
        if disk.size_max > 0 {
            let (left, reserve) = (disk.needs.room_for_copies(disk.free), disk.needs.reserve);
            let room = Room::of_disk(settings.disk_space, spool.stored_bytes(), left, reserve, disk.size_max);
            self.large_clients.assess(room, Room::of_queue(settings.queue_length, queued as u64));
        }
        let trouble = pressure.trouble()?;
        Some(match pressure.worst().1 {
            Some((Resource::DiskSpace, _)) => format!("{trouble} and {needed_mib} MiB free"),
            Some((Resource::Memory, _)) => {
                let limit_mib = self.readings.memory_limit_bytes.load(Ordering::Relaxed) / MIB;
                format!("{trouble} of the {limit_mib} MiB that the node may use")
            }
            _ => trouble,
        })
    }

    /// Ends back pressure on a disk that stays between the two lowest default thresholds. A shared datastore does not
    /// become faster when fronts avoid its nodes, so one slow write would leave them unready for hours. The thresholds
    /// are replicated state, and cannot get other defaults. Thresholds of an administrator apply exactly.
    fn release_steady_disk(
        &self,
        pressure: &mut Pressure,
        thresholds: Thresholds,
        now: Instant,
    ) -> Option<PressureFlip> {
        let mut slow_at = self.slow_at.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, latency_ms) = pressure.of(Resource::CommitLatency);
        if latency_ms >= thresholds.low_to_medium {
            *slow_at = Some(now);
        }
        if thresholds != Thresholds::COMMIT || now.saturating_duration_since((*slow_at)?) < STEADY_AFTER {
            return None;
        }
        pressure.release(Resource::CommitLatency)
    }

    /// Publishes levels and values as metrics.
    pub(super) fn publish_gauges(&self) {
        let pressure = self.pressure.lock().unwrap_or_else(PoisonError::into_inner);
        Resource::ALL.into_iter().for_each(|resource| publish(resource, pressure.of(resource)));
    }

    /// Records whether the published readiness included back pressure.
    pub(super) fn published(&self, is_well: bool, now: Instant) {
        let mut told_at = self.told_at.lock().unwrap_or_else(PoisonError::into_inner);
        *told_at = if is_well { None } else { told_at.or(Some(now)) };
    }

    /// Names the resource that is too short for another message. After a sudden change, messages are refused only once
    /// fronts had time to use other nodes, unless there is no room at all.
    pub(super) fn shortage(&self, now: Instant) -> Option<String> {
        let told_at = *self.told_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_known = told_at.is_some_and(|at| now.saturating_duration_since(at) >= FRONTS_NOTICE);
        let pressure = self.pressure.lock().unwrap_or_else(PoisonError::into_inner);
        let refuses = pressure.worst().0 == Level::High && (is_known || pressure.is_exhausted());
        refuses.then(|| pressure.trouble()).flatten()
    }
}

fn publish(resource: Resource, (level, value): (Level, u64)) {
    let level = match level {
        Level::Low => 0.0,
        Level::Medium => 1.0,
        Level::High => 2.0,
    };
    gauge!(PRESSURE_LEVEL, "resource" => resource.as_str()).set(level);
    gauge!(PRESSURE_VALUE, "resource" => resource.as_str()).set(value as f64);
}

/// Logs a change. `low_at` is the value at which the level is low again, `needed_mib` the free disk space for that.
fn tell(flip: PressureFlip, low_at: u64, needed_mib: u64) {
    let PressureFlip { resource, from, to, value } = flip;
    let needed_mib = (resource == Resource::DiskSpace).then_some(needed_mib);
    let (resource, from, now) = (resource.as_str(), from.as_str(), to.as_str());
    if to == Level::Low {
        tracing::info!(resource, value, from, to = now, "back pressure changed");
    } else {
        tracing::warn!(resource, value, from, to = now, low_at, needed_mib, "back pressure changed");
    }
}

fn warn_of_little_memory() {
    let Some(limit_mib) = memory::limit_bytes().map(|bytes| bytes / MIB) else { return };
    if limit_mib < MEMORY_MIB_MIN {
        tracing::warn!(
            limit_mib,
            needed_mib = MEMORY_MIB_MIN,
            fix = "MemoryMax= and MemoryHigh= in the unit, or the memory limit of the container",
            "the limit of memory is too low: this node may refuse mail, or be killed"
        );
    }
}

/// The spool empties its buffers only when more is written, and a node that refuses mail writes nothing.
async fn release_memory_when_short(pressure: Arc<Mutex<Pressure>>, spool: Spool) {
    loop {
        tick(RELEASE_INTERVAL).await;
        let (level, _) = pressure.lock().unwrap_or_else(PoisonError::into_inner).of(Resource::Memory);
        if level > Level::Low
            && let Err(error) = spool.release_memory().await
        {
            tracing::warn!(%error, "the spool cannot give memory back");
        }
    }
}

/// Test writes for three cases without traffic: a node out of rotation because of a slow disk must notice that the disk
/// has recovered, and an idle node must notice a failed table write, and that its disk hangs or takes no writes. Another node
/// then takes over its messages.
async fn probe_when_needed(pressure: Arc<Mutex<Pressure>>, disk: DiskProbe, spool: Spool) {
    let mut known = 0;
    loop {
        tick(PROBE_INTERVAL).await;
        let errors = spool.background_errors().await;
        let level = |resource| pressure.lock().unwrap_or_else(PoisonError::into_inner).of(resource).0;
        // After a failure for lack of space, wait until there is some. Trying earlier would close the spool.
        let is_new = std::mem::replace(&mut known, errors) != errors;
        let has_failed = is_new && level(Resource::DiskSpace) < Level::High;
        if has_failed || !disk.can_write() || level(Resource::CommitLatency) > Level::Low {
            // The spool reports failures, and a write that hangs shows by its age.
            let _ = tokio::time::timeout(PROBE_TIMEOUT, spool.probe()).await;
        }
    }
}

impl Readings {
    fn disk(&self) -> DiskReading {
        *self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocking. The space counts as no larger than `size_max` bytes.
    fn read(&self, dir: &Path, needs: SpaceNeeds, size_max: u64, now: Instant) {
        if let Ok(disk) = posthouse_runtime::system::statvfs(dir) {
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            *self.disk.lock().unwrap_or_else(PoisonError::into_inner) = DiskReading { free, needs, size_max };
            let used = disk.f_files.saturating_sub(disk.f_ffree);
            // File systems without fixed inodes report 0.
            self.inodes.store(percent(used, disk.f_files), Ordering::Relaxed);
        }
        if let Some(all) = self.memory_limit(now)
            && let Some(own) = memory::resident_bytes()
        {
            self.memory.store(percent(own, all), Ordering::Relaxed);
        }
    }

    /// Blocking.
    fn memory_limit(&self, now: Instant) -> Option<u64> {
        let mut read_at = self.memory_limit_read_at.lock().unwrap_or_else(PoisonError::into_inner);
        if read_at.is_none_or(|read_at| now.saturating_duration_since(read_at) >= LIMIT_INTERVAL) {
            self.memory_limit_bytes.store(memory::limit_bytes().unwrap_or(0), Ordering::Relaxed);
            *read_at = Some(now);
        }
        Some(self.memory_limit_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }
}

impl DiskReading {
    /// The used part of the space that messages can use. That space counts as no smaller than the reserve, so that
    /// fronts turn away before there is no room, also if the disk is filled by others.
    fn used_percent(self) -> u64 {
        let Self { free, needs, size_max } = self;
        let room = free.saturating_sub(needs.reserve);
        let size = needs.freeable.saturating_add(room).max(needs.reserve).min(size_max);
        match (size_max, room) {
            // Not measured yet.
            (0, _) => 0,
            (_, 0) => 100,
            _ => percent(size.saturating_sub(room), size),
        }
    }

    /// The free space with which `percent` would be used.
    fn free_for(self, percent: u64) -> u64 {
        let left = 100_u64.saturating_sub(percent);
        let of_spool = self.needs.freeable / percent.max(1) * left;
        let room = of_spool.max(self.needs.reserve / 100 * left).min(self.size_max / 100 * left);
        self.needs.reserve.saturating_add(room)
    }
}

fn percent(part: u64, whole: u64) -> u64 {
    if whole == 0 { 0 } else { u64::try_from(u128::from(part) * 100 / u128::from(whole)).unwrap_or(100) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_storage::spool::TrackingLimits;

    use super::*;

    #[test]
    fn this_machine_can_be_read() {
        let readings = Readings::default();
        // A different start value, because 0 % is a possible result.
        readings.memory.store(u64::MAX, Ordering::Relaxed);
        readings.read(Path::new("/"), SpaceNeeds::default(), u64::MAX, Instant::now());
        assert!(readings.memory.load(Ordering::Relaxed) <= 100);
        assert!(readings.disk().free > 0);
        assert!(readings.inodes.load(Ordering::Relaxed) <= 100);
        assert!((1_000_000..memory::limit_bytes().unwrap()).contains(&memory::resident_bytes().unwrap()));
    }

    #[test]
    fn a_large_disk_fills_in_steps_and_comes_back_in_steps() {
        const GIB: u64 = 1 << 30;
        let (mut pressure, settings) = (Pressure::default(), PressureSettings::default());
        // A 1 TiB disk full of messages that counts as full at 1 GiB.
        let reading = |free_gib: u64| {
            let needs = SpaceNeeds { freeable: (1024 - free_gib) * GIB, reserve: 0 };
            DiskReading { free: free_gib * GIB, needs, size_max: SIZE_MAX * GIB }
        };
        let mut level = |free_gib: u64| {
            pressure.observe(&settings, Resource::DiskSpace, reading(free_gib).used_percent());
            pressure.of(Resource::DiskSpace).0
        };
        use Level::{High, Low, Medium};
        let steps =
            [(500, Low), (12, Low), (10, Medium), (2, Medium), (1, High), (5, High), (11, Medium), (15, Medium)];
        for (free_gib, expected) in steps.into_iter().chain([(21, Low), (12, Low)]) {
            assert_eq!(level(free_gib), expected, "{free_gib} GiB free");
        }
        assert_eq!(reading(1).free_for(80), 20 * GIB);
    }

    #[test]
    fn other_data_on_the_disk_does_not_keep_a_node_out() {
        const MIB: u64 = 1 << 20;
        let reading = |free_mib: u64, freeable_mib: u64| DiskReading {
            free: free_mib * MIB,
            needs: SpaceNeeds { freeable: freeable_mib * MIB, reserve: 100 * MIB },
            size_max: 100 * 1024 * MIB,
        };
        // Of 4000 MiB, 3300 belong to other programs.
        for (free_mib, freeable_mib, expected, needed_mib) in
            [(700, 0, 0, 120), (150, 550, 91, 238), (110, 0, 90, 120), (100, 600, 100, 250), (0, 0, 100, 120)]
        {
            let disk = reading(free_mib, freeable_mib);
            let found = (disk.used_percent(), disk.free_for(80).div_ceil(MIB));
            assert_eq!(found, (expected, needed_mib), "{free_mib} MiB free");
        }
        assert_eq!(DiskReading::default().used_percent(), 0, "before the first measurement");
    }

    #[test]
    fn a_steady_disk_returns_to_rotation() {
        let own = "500/10000/1000/100".parse().unwrap();
        for (commit_latency, when_steady) in [(Thresholds::COMMIT, Level::Low), (own, Level::Medium)] {
            let settings = PressureSettings { commit_latency, ..PressureSettings::default() };
            let watch = PressureWatch::default();
            let mut pressure = Pressure::default();
            let began = Instant::now();
            for (secs, latency_ms, level) in [
                (0, 600, Level::Medium),
                (9, 500, Level::Medium),
                (18, 300, Level::Medium),
                (19, 300, when_steady),
                (20, 499, when_steady),
                (21, 10_000, Level::High),
                (60, 2_000, Level::High),
            ] {
                pressure.observe(&settings, Resource::CommitLatency, latency_ms);
                watch.release_steady_disk(&mut pressure, commit_latency, began + Duration::from_secs(secs));
                assert_eq!(pressure.worst().0, level, "{commit_latency} after {secs} s");
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn memory_that_runs_short_refuses_messages_until_there_is_enough() {
        let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
        let (at, within) = (dir.path().to_owned(), scope.clone());
        let opened = run_blocking(move || Spool::open(&at, ("test", 1), "n1", TrackingLimits::default(), &within));
        let (spool, _) = opened.await.unwrap();
        // Limits that no disk of a test machine reaches.
        let commit_latency = "1000000/2000000/1500000/900000".parse().unwrap();
        let settings = PressureSettings { commit_latency, ..PressureSettings::default() };
        let watch = PressureWatch::default();
        watch.readings.memory_limit_bytes.store(256 * MIB, Ordering::Relaxed);
        for (percent, queued, level, refuses) in [
            (71, 9, None, false),
            (73, 9, Some("medium"), false),
            (75, 9, Some("high"), true),
            (74, 9, Some("high"), true),
            (73, 9, Some("medium"), false),
            (80, 9, Some("high"), true),
            // What stays with an empty queue refuses no mail, until memory rises further.
            (80, 0, Some("medium"), false),
            (82, 9, Some("medium"), false),
            (83, 9, Some("high"), true),
            (71, 9, None, false),
            (75, 9, Some("high"), true),
        ] {
            watch.readings.memory.store(percent, Ordering::Relaxed);
            let trouble = level.map(|level| {
                format!("memory {percent}% is {level}, low again at 71% of the 256 MiB that the node may use")
            });
            assert_eq!(watch.assess(&settings, &spool, queued), trouble, "{percent}");
            let now = Instant::now();
            watch.published(trouble.is_none(), now);
            assert_eq!(watch.shortage(now + FRONTS_NOTICE).is_some(), refuses, "{percent}");
        }
        scope.end();
        spool.close().await;
    }

    #[test]
    fn the_fronts_hear_of_a_shortage_before_a_message_is_refused_for_it() {
        let (watch, settings, began) = (PressureWatch::default(), PressureSettings::default(), Instant::now());
        let observe = |percent| {
            watch.pressure.lock().unwrap().observe(&settings, Resource::DiskSpace, percent);
        };
        observe(99);
        assert_eq!(watch.shortage(began), None, "nobody was told");
        watch.published(false, began);
        let soon = began + FRONTS_NOTICE / 2;
        watch.published(false, soon);
        assert_eq!(watch.shortage(soon), None, "they may not have heard it yet");
        let later = began + FRONTS_NOTICE;
        assert_eq!(watch.shortage(later).as_deref(), Some("disk_space 99% is high, low again at 80%"));
        // After recovery the fronts must be informed again.
        observe(10);
        watch.published(true, later);
        observe(99);
        watch.published(false, later);
        assert_eq!(watch.shortage(later), None);
        // Without any room messages are refused at once.
        observe(100);
        assert_eq!(watch.shortage(later).as_deref(), Some("disk_space 100% is high, low again at 80%"));
    }

    #[test]
    fn percent_is_of_the_whole_and_never_divides_by_nothing() {
        assert_eq!([percent(1, 3), percent(3, 3), percent(5, 0), percent(u64::MAX, u64::MAX)], [33, 100, 0, 100]);
    }
}
