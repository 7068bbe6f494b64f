//! Faults that bring older data back: a restored snapshot, a volume that is mounted late, and a clone.

use std::path::PathBuf;
use std::slice;

use posthouse_simulated_machine::true_ms;

use super::kinds::Class;
use super::machines::start;
use super::{Miss, Strike, model};
use crate::checks::reach::{self, Effect};
use crate::checks::{returns, signals};
use crate::host::Host;
use crate::world::{sleep, until};

/// From the stop of a machine until its node starts without its volume.
const REBOOT_MS: u64 = 2_000;
/// A request to join may take effect so long after the volume has returned, and then replaces its member.
const LATE_JOIN_MS: u64 = 15_000;
/// How long older data wait for their budget, and how long a restored node may take to catch up.
const PATIENCE_MS: u64 = 45_000;

/// The last write that a sync of the spool has confirmed, by its own mark.
fn synced_writes(host: &Host) -> u64 {
    let text = std::fs::read(host.dir().join("spool/CONFIRMED")).unwrap_or_default();
    let write = |at: usize| str::from_utf8(text.get(at..at + 20)?).ok()?.parse().ok();
    write(0).max(write(512)).unwrap_or(0)
}

impl Strike {
    /// Puts a copy back that was made when the fault began.
    pub(super) async fn turn_back(&mut self, part: &str) -> Result<(), Miss> {
        let copy = PathBuf::from(format!("copy-{}", self.random.number()));
        let Self { world, host, lasts_ms, .. } = *self;
        let (copied_ms, copied_writes, identity) = (true_ms(), synced_writes(host), host.identity());
        host.copy(part, &copy);
        sleep(lasts_ms.saturating_sub(returns::MARKED_MS)).await;
        let has_written = synced_writes(host) > copied_writes;
        sleep(lasts_ms.min(returns::MARKED_MS)).await;
        let put_back = || {
            let noted = reach::begins(host.number, Effect::Forgets);
            host.replace(part, Some(&copy));
            host.start();
            returns::on_return(world, host, noted, has_written.then_some(copied_ms));
            reach::ends_when_healed(noted, slice::from_ref(host));
        };
        if host.is_given_up.get() {
            return Err("its machine is away".to_owned());
        }
        if !world.plan.has_budget() {
            put_back();
            return Ok(());
        }

        let is_snapshot_of_member = || has_written && identity.is_some() && host.identity() == identity;
        if !is_snapshot_of_member() || world.open.is_restoring.replace(true) {
            return Err(model::hold_back(Class::OldData));
        }
        let is_allowed = || is_snapshot_of_member() && model::may_restore(world, host);
        let is_restored = model::until_allowed(PATIENCE_MS, is_allowed).await;
        if is_restored {
            put_back();
            until(PATIENCE_MS, || !host.is_ailing.get()).await;
        }
        world.open.is_restoring.set(false);
        if is_restored { Ok(()) } else { Err(model::hold_back(Class::OldData)) }
    }

    /// The machine starts without its volume, which is later mounted over what the node has written meanwhile.
    pub(super) async fn hide_volume(&mut self) {
        let Self { world, host, noted, .. } = *self;
        let (volume, former) = (PathBuf::from(format!("volume-{}", self.random.number())), host.identity());
        host.hide(&volume);
        sleep(REBOOT_MS).await;
        start(host);
        sleep(self.lasts_ms).await;
        if !model::until_allowed(PATIENCE_MS, || model::may_lose_machine(world, host)).await {
            // The volume is lost then.
            return;
        }
        let (interim, returned) = (host.identity(), reach::begins(host.number, Effect::Forgets));
        host.replace("", Some(&volume));
        start(host);
        reach::ends_when_healed(returned, slice::from_ref(host));
        if let Some((former, interim)) = former.zip(interim).filter(|_| world.plan.has_secret)
            && former.cluster_id == interim.cluster_id
            && former.node_id < interim.node_id
        {
            world.spawn(signals::after_return(world, host, former, [noted, returned]));
        }
        if world.plan.has_budget() {
            sleep(LATE_JOIN_MS).await;
        }
    }

    /// A copy of the machine runs beside it under another address, and is then deleted.
    pub(super) async fn clone_machine(&mut self) -> Result<(), Miss> {
        let spare = &self.world.hosts[self.world.plan.nodes];
        if spare.dir().exists() || self.host.identity().is_none() {
            return Err("there is a clone already, or no member".to_owned());
        }
        let noted = reach::begins(spare.number, Effect::Forgets);
        let copy = PathBuf::from(format!("copy-{}", self.random.number()));
        self.host.copy("", &copy);
        returns::suspect(self.host);
        spare.replace("", Some(&copy));
        spare.start();
        sleep(self.lasts_ms).await;
        spare.replace("", None);
        reach::ends_when_healed(noted, slice::from_ref(self.host));
        Ok(())
    }
}
