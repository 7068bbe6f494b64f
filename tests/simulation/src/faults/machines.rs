//! Faults of processes, disks, links, clocks, devices and next hops.

use posthouse_simulated_database::stored::{self, Damage};
use posthouse_simulated_machine::drive::{Drive, Health};
use posthouse_simulated_machine::{lock, net, true_ms};

use super::kinds::Class;
use super::{DAY_MS, FOR_GOOD, Kind, Miss, Strike, model, procedures};
use crate::checks::places::{self, Part, StoredPart};
use crate::checks::{self, records, returns, signals, spare, verdict};
use crate::host::Host;
use crate::outside::FLOODER;
use crate::outside::devices::{self, Mail};
use crate::outside::next_hop::{self, LATER, Mood};
use crate::world::sleep;

const BURST_MESSAGES: usize = 12;
/// The slowest disk of docs/sizing.md.
const BUSY_SYNC_MS: u64 = 300;
/// A full disk lasts this much longer for the spool (docs/internals/replication.md, "One disk").
const SPACE_NOTICED_MS: u64 = 5_500;
const PULL_WAIT_MS: u64 = 20_000;
/// The free space of each disk when a flood begins, and what each record of a message of the flood takes of it.
const FLOOD_FREE_BYTES: u64 = 1_100 << 20;
const FLOOD_RECORD_BYTES: u64 = 50 << 20;

pub(super) async fn strike(strike: &mut Strike) -> Result<(), Miss> {
    let Strike { world, host, kind, .. } = *strike;
    let other = &world.hosts[(host.number + 1 + strike.random.below(world.plan.nodes.max(2) - 1)) % world.plan.nodes];
    if (matches!(kind, Kind::Crash | Kind::Pause)
        || kind == Kind::DiskFails && world.plan.goes_idle && strike.lasts_ms == FOR_GOOD)
        && world.plan.is_story_alone
        && world.plan.nodes > 2
        && strike.lasts_ms > 8_000
    {
        world.spawn(signals::after_silence(world, host, strike.noted));
    }
    match kind {
        Kind::Crash | Kind::Stop | Kind::Pause | Kind::Suspend | Kind::Reset | Kind::Burst
            if host.due_ms().is_none() =>
        {
            return Err("its node does not run".to_owned());
        }
        Kind::Crash => strike.while_down(Host::crash).await,
        Kind::PowerCut => strike.while_down(|host| host.cut_power(false)).await,
        Kind::LostWrites => strike.while_down(|host| host.cut_power(true)).await,
        Kind::IgnoredSyncs => {
            host.cut_power(true);
            returns::suspect(host);
            strike.while_down(Host::forget_syncs).await;
            returns::on_return(world, host, strike.noted, None);
        }
        Kind::HideVolume => strike.hide_volume().await,
        Kind::Destroy => strike.while_down(|host| host.replace("", None)).await,
        Kind::DestroyInPull => {
            let until_ms = true_ms() + PULL_WAIT_MS;
            while !world.nodes().iter().any(has_half_a_pull) {
                if true_ms() > until_ms {
                    return Err("no pull took a second reply".to_owned());
                }
                sleep(2).await;
            }
            strike.while_down(|host| host.replace("", None)).await;
        }
        Kind::NewSpool => strike.while_down(|host| host.replace("spool", None)).await,
        Kind::Repair => strike.while_down(Host::repair_spool).await,
        Kind::Stop => {
            host.stop().await;
            strike.while_down(|_| ()).await;
        }
        Kind::PowerCutOfAll => {
            world.nodes().iter().for_each(|host| host.cut_power(false));
            sleep(500).await;
            start(host);
            sleep(strike.lasts_ms).await;
            world.nodes().iter().for_each(start);
        }
        Kind::Pause | Kind::Suspend => {
            host.pause();
            sleep(strike.lasts_ms).await;
            host.resume(kind == Kind::Suspend);
        }
        Kind::DiskFails => strike.with_health(Health::ReadOnly).await,
        Kind::DiskDies => strike.with_health(Health::Dead).await,
        Kind::DiskHangs => {
            let health = strike.random.pick(&[Health::SyncsHang, Health::Hangs]);
            strike.with_health(health).await;
        }
        Kind::SyncsHang => strike.with_stores(Health::SyncsHang, Health::SyncsHang).await,
        Kind::RaftFails => strike.with_stores(Health::Well, Health::ReadOnly).await,
        Kind::BothStoresFail => strike.with_stores(Health::ReadOnly, Health::ReadOnly).await,
        Kind::DiskIsFull => {
            strike.with_drive(|drive, is_on| drive.free_bytes = is_on.then_some(0)).await;
            sleep(SPACE_NOTICED_MS).await;
        }
        // More than the node needs for its own messages, and too little for copies.
        Kind::DiskIsLow => strike.with_drive(|drive, is_on| drive.free_bytes = is_on.then_some(700 << 20)).await,
        Kind::BusyDatastore => {
            let set = |busy_ms| world.nodes().iter().for_each(|host| host.machine.state().drive.busy_ms = busy_ms);
            set(BUSY_SYNC_MS);
            if world.plan.is_story_alone {
                world.spawn(signals::while_busy(world, strike.lasts_ms));
            }
            sleep(strike.lasts_ms).await;
            set(0);
        }
        Kind::DiskIsSlow => {
            let slow_ms = strike.random.pick(&[30, 300, 2_000]);
            strike.with_drive(|drive, is_on| drive.slow_ms = u64::from(is_on) * slow_ms).await;
        }
        Kind::MessageRots => strike.rot(Part::Message, &[Damage::Corrupt, Damage::Changed])?,
        Kind::BadSector => strike.rot(Part::Message, &[Damage::BadSector, Damage::BadSector, Damage::FailsOnce])?,
        Kind::CopyRots => strike.rot(Part::Copy, &[Damage::Corrupt, Damage::Changed, Damage::BadSector])?,
        Kind::FileRots => strike.rot_many(&[Damage::Corrupt, Damage::Changed, Damage::Changed, Damage::BadSector])?,
        Kind::RecordRots => strike.rot(Part::Record, &[Damage::Corrupt, Damage::FailsOnce])?,
        Kind::JournalsFail => {
            let health = strike.random.pick(&[Health::Well, Health::Hangs, Health::SyncsHang, Health::Dead]);
            let ill = |drive: &mut Drive, is_on| {
                drive.records = if is_on { health } else { Health::Well };
                drive.are_records_full = is_on && health == Health::Well;
            };
            tokio::join!(strike.with_drive(ill), records::harmless(world, host, strike.lasts_ms));
        }
        Kind::JournalsRot => {
            let journals = stored::find(&host.dir().join("records")).ok_or("it has no journals")?;
            let entries = lock(&journals).live.family("entries");
            entries.values().for_each(|value| value.set_damage(Damage::Corrupt));
        }
        Kind::JournalsLost => {
            host.crash();
            strike.while_down(|host| drop(std::fs::remove_dir_all(host.dir().join("records")))).await;
        }
        Kind::OldSpool => strike.turn_back("spool").await?,
        Kind::OldDirectory => strike.turn_back("").await?,
        Kind::Clone => strike.clone_machine().await?,
        Kind::Cut => {
            let is_both_ways = strike.random.one_in(2);
            strike.with_links(&[other], is_both_ways, |link, is_on| link.is_cut = is_on).await;
        }
        Kind::Isolate => {
            let others: Vec<&Host> = world.hosts.iter().filter(|other| other.number != host.number).collect();
            host.isolations.update(|count| count + 1);
            strike.with_links(&others, true, |link, is_on| link.is_cut = is_on).await;
            host.isolations.update(|count| count - 1);
        }
        Kind::SlowLink => {
            let delay_ms = strike.random.pick(&[20, 200, 900]);
            strike.with_links(&[other], true, |link, is_on| link.delay_ms = u64::from(is_on) * delay_ms).await;
        }
        Kind::Reset => net::reset(host.machine.ip()),
        Kind::ClockJumps => strike.with_clock(&[5_000, -5_000, 90_000, -7_200_000]).await,
        // Messages expire after five days, and failed messages are kept for seven.
        Kind::ClockIsAhead => strike.with_clock(&[9 * DAY_MS]).await,
        Kind::ClockIsBehind => strike.with_clock(&[-9 * DAY_MS]).await,
        Kind::ClockDrifts => {
            host.machine.state().drift = strike.random.pick(&[-100, 100]);
            sleep(strike.lasts_ms).await;
            host.machine.state().drift = 0;
        }
        Kind::Burst => (0..BURST_MESSAGES).for_each(|_| devices::send_one(world, host, &mut strike.random)),
        Kind::Flood => strike.flood().await?,
        Kind::HopDefers => strike.with_mood(Mood::Defers).await,
        Kind::HopIsSlow => strike.with_mood(Mood::IsSlow).await,
        Kind::HopIsSilent => strike.with_mood(Mood::IsSilent).await,
        Kind::HopIsGone => strike.with_mood(Mood::IsGone).await,
        Kind::HopIsDown => strike.with_mood(Mood::IsDown).await,
        Kind::HopHangs => {
            let mood = Mood::hangs(&mut strike.random);
            strike.with_mood(mood).await;
        }
        Kind::HopHangsForOne => {
            let mood = Mood::hangs(&mut strike.random);
            strike.with_mood_for_one(mood).await;
        }
        Kind::HopRefusesOne => {
            let mood = Mood::refuses(&mut strike.random);
            strike.with_mood_for_one(mood).await;
        }
        _ => procedures::strike(strike).await?,
    }
    Ok(())
}

/// Whether a replica on this machine has entries beyond its position.
fn has_half_a_pull(host: &Host) -> bool {
    let Some(journals) = stored::find(&host.dir().join("records")) else { return false };
    let local = lock(&journals).live.family("default");
    local
        .range(b"r".to_vec()..b"s".to_vec())
        .filter_map(|(_, value)| serde_json::from_slice::<serde_json::Value>(&value.bytes).ok())
        .any(|replica| replica["highest"].as_u64() > replica["head"]["position"].as_u64())
}

pub(super) fn start(host: &Host) {
    if !host.is_given_up.get() {
        host.start();
    }
}

impl Strike {
    /// Waits until the fault ends. Returns false if the machine keeps it.
    async fn passes(&self) -> bool {
        match self.lasts_ms {
            FOR_GOOD => self.host.is_given_up.set(true),
            lasts_ms => sleep(lasts_ms).await,
        }
        !self.host.is_given_up.get()
    }

    async fn while_down(&self, end: impl FnOnce(&Host)) {
        end(self.host);
        if self.passes().await {
            self.host.start();
        }
    }

    async fn with_drive(&self, change: impl Fn(&mut Drive, bool)) {
        change(&mut self.host.machine.state().drive, true);
        if self.lasts_ms != FOR_GOOD {
            sleep(self.lasts_ms).await;
            change(&mut self.host.machine.state().drive, false);
        }
    }

    /// The spool gets the fault, or the Raft store, or both.
    async fn with_health(&mut self, health: Health) {
        let [spool, raft] = self.random.pick(&[[health, Health::Well], [health, Health::Well], [health, health]]);
        let (spool, raft) =
            if self.lasts_ms != FOR_GOOD && self.random.one_in(8) { (raft, spool) } else { (spool, raft) };
        self.with_stores(spool, raft).await;
    }

    /// A disk that failed is mended with a restart.
    async fn with_stores(&self, spool: Health, raft: Health) {
        let set = |spool, raft| {
            let drive = &mut self.host.machine.state().drive;
            (drive.spool, drive.raft) = (spool, raft);
        };
        set(spool, raft);
        if self.passes().await {
            set(Health::Well, Health::Well);
            if spool.fails_writes() || raft.fails_writes() {
                self.host.crash();
                self.host.start();
            }
        }
    }

    async fn with_clock(&mut self, jumps_ms: &[i64]) {
        let by_ms = self.random.pick(jumps_ms);
        self.host.machine.state().wall_clock_ahead_ms += by_ms;
        sleep(self.lasts_ms).await;
        self.host.machine.state().wall_clock_ahead_ms -= by_ms;
    }

    /// Damages one message.
    fn rot(&mut self, part: Part, damages: &[Damage]) -> Result<(), Miss> {
        let targets = self.targets(&[part])?;
        let damage = self.random.pick(damages);
        targets[self.random.below(targets.len())].damage(self.host, damage, &mut self.random);
        places::after_fault(self.host);
        Ok(())
    }

    /// Damages about two thirds of the messages and copies.
    fn rot_many(&mut self, damages: &[Damage]) -> Result<(), Miss> {
        for target in self.targets(&[Part::Message, Part::Copy])? {
            if !self.random.one_in(3) {
                let damage = self.random.pick(damages);
                target.damage(self.host, damage, &mut self.random);
            }
        }
        places::after_fault(self.host);
        Ok(())
    }

    /// The parts on the machine that damage may meet, at least one.
    fn targets(&self, parts: &[Part]) -> Result<Vec<StoredPart>, Miss> {
        let mut targets: Vec<_> = parts.iter().flat_map(|part| places::stored_parts(self.host, *part)).collect();
        if targets.is_empty() {
            return Err("there is nothing to damage".to_owned());
        }
        if self.world.plan.has_budget() {
            spare::note_recoveries();
            targets.retain(|target| spare::has_spare_record(target.number, self.host.number, target.id));
        }
        if targets.is_empty() { Err(model::hold_back(Class::Loss)) } else { Ok(targets) }
    }

    /// One device sends messages that wait, and all disks fill up with them.
    async fn flood(&mut self) -> Result<(), Miss> {
        let Self { world, lasts_ms, .. } = *self;
        let Ok(_alone) = world.flood.try_lock() else { return Err("another flood goes on".to_owned()) };
        let (until_ms, mut numbers) = (true_ms() + lasts_ms, Vec::new());
        while true_ms() < until_ms {
            let mail = Mail { source: FLOODER, domains: &[LATER], lines: 150, ..Mail::plain(world) };
            numbers.push(mail.send(world, &world.nodes()[self.random.below(world.plan.nodes)]).0);
            sleep(400).await;
            for host in world.nodes() {
                let is_here =
                    |number: &&usize| checks::message(**number).records.keys().any(|key| key.0 == host.number);
                let used = numbers.iter().filter(is_here).count() as u64 * FLOOD_RECORD_BYTES;
                // The spool keeps a reserve, so its writes never fail.
                host.machine.state().drive.free_bytes = Some(FLOOD_FREE_BYTES.saturating_sub(used).max(1));
            }
        }
        world.nodes().iter().for_each(|host| host.machine.state().drive.free_bytes = None);
        Ok(())
    }

    async fn with_links(&self, others: &[&Host], is_both_ways: bool, change: impl Fn(&mut net::Link, bool)) {
        let set = |is_on| {
            let own = self.host.machine.ip();
            // The links of a machine that another fault cuts off stay so.
            let cuts = self.kind != Kind::SlowLink;
            let is_cut_off = |other: &Host| cuts && (other.is_cut_off.get() || other.isolations.get() > 0);
            for other in others.iter().filter(|other| is_on || !is_cut_off(other)) {
                net::change_link(own, other.machine.ip(), |link| change(link, is_on));
                if is_both_ways {
                    net::change_link(other.machine.ip(), own, |link| change(link, is_on));
                }
            }
        };
        set(true);
        self.host.is_cut_off.update(|before| before || self.lasts_ms == FOR_GOOD);
        self.passes().await;
        if !self.host.is_cut_off.get() {
            set(false);
        }
    }

    async fn with_mood_for_one(&self, mood: Mood) {
        next_hop::single_out(Some((self.host.number, mood)));
        sleep(self.lasts_ms).await;
        if self.world.plan.is_story_alone {
            checks::detours::while_one_is_shut_out();
        }
        next_hop::single_out(None);
    }

    async fn with_mood(&self, mood: Mood) {
        next_hop::set_mood(mood);
        if self.world.plan.is_story_alone && self.lasts_ms > verdict::TOLD_WITHIN_MS {
            self.world.spawn(verdict::while_stalled(self.world));
        }
        sleep(self.lasts_ms).await;
        next_hop::set_mood(Mood::Works);
    }
}
