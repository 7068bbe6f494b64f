//! What an administrator does while mail flows, wisely or not.

use posthouse_node::app;
use posthouse_proto::v1;
use posthouse_simulated_machine::true_ms;
use tokio::sync::MutexGuard;

use super::kinds::Class;
use super::{FOR_GOOD, Kind, Strike, model, rolling};
use crate::checks::claims::{Check, fail};
use crate::checks::orders::{self, Order};
use crate::checks::signals::{self, Signal};
use crate::checks::{places, records, single, spare};
use crate::host::Host;
use crate::outside::administrator::{self, Error, admin, local, member};
use crate::outside::devices::{self, Mail};
use crate::outside::{Connector, OUTSIDE, next_hop, withdrawn_device};
use crate::world::{Stage, sleep, until};

/// How long an administrator waits for a queue to move, in a story and otherwise.
const STORY_PATIENCE_MS: u64 = 60_000;
const PATIENCE_MS: u64 = 20_000;
/// Two messages with so many lines take more than half of the smallest bound for failed messages.
const LARGE_LINES: usize = 7_000;
/// A queue has moved after this time, also if a next hop is silent or another node is down.
const MOVED_MS: u64 = 45_000;

pub(super) async fn strike(strike: &mut Strike) -> Result<(), Error> {
    let Strike { world, host, kind, lasts_ms, .. } = *strike;
    let (node, is_story) = (host.name.clone(), world.stage.get() == Stage::Story);
    match kind {
        Kind::Drain | Kind::MoveQueue => {
            strike.set_state("draining", kind == Kind::MoveQueue).await?;
            let until_ms = true_ms() + lasts_ms;
            let lists = kind == Kind::MoveQueue && (is_story || strike.random.one_in(4));
            for _ in 0..if lists { 20 } else { 0 } {
                orders::check_listing(world).await;
                sleep(150).await;
            }
            sleep(until_ms.saturating_sub(true_ms())).await;
            if kind == Kind::MoveQueue && lasts_ms >= MOVED_MS && world.plan.is_story_alone {
                places::after_move(host);
            }
            // Otherwise the administrator notices it later.
            let _ = strike.set_state("active", false).await;
        }
        Kind::Remove => {
            let _alone = world.administrator.lock().await;
            strike.set_state("draining", true).await?;
            let patience_ms = if is_story { STORY_PATIENCE_MS } else { PATIENCE_MS };
            let (deadline_ms, mut asked_ms) = (true_ms() + patience_ms, true_ms());
            while let Err(error) = strike.remove(false).await {
                if true_ms() > deadline_ms {
                    return strike.set_state("active", false).await.and(Err(error));
                }
                sleep(500).await;
                asked_ms = true_ms();
            }
            // The machine is switched off for good, and a new one takes its name.
            signals::before_step(host, Signal::Removal, asked_ms, |_| true);
            // After damage that no node has read, that would be a second loss.
            if !(world.plan.has_budget() && spare::may_have_last_copy(host.number)) {
                host.replace("", None);
            }
            sleep(lasts_ms).await;
            administrator::join(world, host).await?;
        }
        Kind::RemoveByForce | Kind::RemoveDead => {
            let _alone = strike.turn_to_leave().await?;
            if kind == Kind::RemoveDead {
                host.cut_power(false);
            }
            strike.remove(true).await?;
            sleep(lasts_ms).await;
            administrator::join(world, host).await?;
        }
        Kind::JoinAgain => {
            let _alone = strike.turn_to_leave().await?;
            let before = host.identity();
            local!(world, host, leave_cluster, v1::LeaveClusterRequest { force: false })?;
            // As the command does. Until then `status` shows the former member as well.
            until(PATIENCE_MS, || host.identity() != before).await;
            sleep(lasts_ms).await;
            administrator::join(world, host).await?;
        }
        Kind::Recover | Kind::Restore | Kind::NewCluster => strike.begin_again().await?,
        Kind::RestoreAgain => strike.restore_again().await?,
        Kind::DeliverAlone | Kind::DeliverCopies => {
            let done = match kind {
                Kind::DeliverAlone => local!(world, host, deliver_alone, v1::DeliverAloneRequest {}).map(drop),
                _ => local!(world, host, deliver_copies, v1::DeliverCopiesRequest { dry_run: false }).map(drop),
            };
            sleep(lasts_ms).await;
            done?;
        }
        Kind::Label => {
            let labels = vec![v1::Label { key: "site".to_owned(), value: Some(strike.random.below(2).to_string()) }];
            admin!(world, member(world).await?, SetNode, v1::SetNodeRequest { node, labels, ..Default::default() })?;
        }
        Kind::CopiesUnwanted => {
            let disables = strike.random.one_in(2);
            let change = |connector: &mut v1::Connector| match disables {
                true => connector.enabled = Some(false),
                false => connector.shadow = Some("off".to_owned()),
            };
            strike.with_connectors(change).await?;
        }
        Kind::Withdraw => {
            let device = withdrawn_device(world.withdrawn.replace(world.withdrawn.get() + 1));
            world.spawn(devices::try_to_relay(world, device, lasts_ms + 5_000));
            let request = v1::RemoveAllowlistEntriesRequest {
                connector: Connector::Withdrawn.name().to_owned(),
                ranges: vec![device.to_string()],
                options: administrator::options(),
            };
            admin!(world, member(world).await?, RemoveAllowlistEntries, request)?;
        }
        Kind::Quota => strike.with_connectors(|connector| connector.recipients_per_day = Some(10)).await?,
        Kind::SmallBound => {
            places::set_kept_bytes_max(1 << 20);
            let values = vec![v1::SettingValue { key: "keep_failed_mib".to_owned(), value: Some("1".to_owned()) }];
            let request = v1::SetSettingsRequest { values, options: administrator::options(), ..Default::default() };
            admin!(world, member(world).await?, SetSettings, request)?;
            for host in world.nodes_from(host.number).take(2).flat_map(|host| [host; 2]) {
                Mail { domains: &[next_hop::NEVER], lines: LARGE_LINES, ..Mail::plain(world) }.send(world, host);
            }
        }
        Kind::Hold => strike.order(Order::Hold).await?,
        Kind::Delete => strike.order(Order::Delete).await?,
        Kind::Redirect => strike.order(Order::Redirect).await?,
        Kind::Bounce => strike.order(Order::Bounce).await?,
        Kind::Resend => strike.order(Order::Resend).await?,
        Kind::ResendElsewhere => strike.order(Order::ResendElsewhere).await?,
        Kind::Purge => strike.order(Order::Purge).await?,
        _ => rolling::strike(strike).await?,
    }
    Ok(())
}

fn restore(host: &Host) {
    host.offline("restore", |config| {
        app::restore(config, administrator::BACKUP.as_ref(), administrator::PASSPHRASE, None, false)
    });
    host.start();
}

impl Strike {
    pub(super) async fn set_state(&self, state: &str, move_queue: bool) -> Result<(), Error> {
        let (node, state) = (self.host.name.clone(), state.to_owned());
        let request = v1::SetNodeStateRequest { node, state, move_queue, ..Default::default() };
        admin!(self.world, member(self.world).await?, SetNodeState, request).map(drop)
    }

    /// Waits until the administrator is free. The budget must still have room for the loss of the machine then.
    async fn turn_to_leave(&self) -> Result<MutexGuard<'static, ()>, Error> {
        let turn = self.world.administrator.lock().await;
        if model::may_lose_machine(self.world, self.host) { Ok(turn) } else { Err(model::hold_back(Class::Loss)) }
    }

    async fn remove(&self, force: bool) -> Result<(), Error> {
        let request = v1::RemoveNodeRequest { node: self.host.name.clone(), force, ..Default::default() };
        let member = member(self.world).await?;
        let identity = member.identity().ok_or("the node is in no cluster")?;
        let (removed, asked_ms) = (self.host.identity(), true_ms());
        let revision = admin!(self.world, member, RemoveNode, request)?.revision;
        records::on_removal(removed, asked_ms);
        if self.world.plan.has_secret {
            single::removed(self.host, identity.cluster_id, revision);
        }
        Ok(())
    }

    async fn with_connectors(&self, change: impl Fn(&mut v1::Connector)) -> Result<(), Error> {
        let changed = administrator::change_connectors(self.world, change).await;
        if self.lasts_ms != FOR_GOOD {
            sleep(if changed.is_ok() { self.lasts_ms } else { 0 }).await;
            // Otherwise the administrator repeats it.
            let _ = administrator::reset_connectors(self.world).await;
        }
        changed
    }

    /// All other machines go down, and one of them loses its disk. This machine goes on alone.
    async fn begin_again(&mut self) -> Result<(), Error> {
        let Self { world, mut host, kind, .. } = *self;
        let _alone = world.administrator.lock().await;
        if kind == Kind::Restore && self.random.one_in(2) {
            // It joined after the backup, so it gets its old id.
            host = &world.nodes()[world.plan.nodes - 1];
        }
        if world.nodes().iter().any(|host| host.is_given_up.get()) {
            return Err("a machine is away".to_owned());
        }
        let others: Vec<&Host> = world.nodes().iter().filter(|other| other.number != host.number).collect();
        // With `[join]` it would join the others again at once.
        others.iter().filter(|_| world.plan.has_secret).for_each(|other| other.crash());
        if kind != Kind::Recover {
            administrator::leave(world, host).await?;
        }
        others.iter().for_each(|other| other.crash());
        if !others.is_empty() {
            self.random.pick(&others).replace("", None);
        }
        match kind {
            Kind::Recover => administrator::recover(host),
            Kind::Restore => restore(host),
            _ => {
                // With `[join]` no node creates a cluster while another one may be a member.
                for other in others.iter().filter(|_| world.plan.has_secret) {
                    administrator::leave(world, other).await?;
                }
                administrator::init(world, host).await?;
            }
        }
        signals::on_rebuild(&others);
        administrator::lead_from(world, host);
        sleep(self.lasts_ms).await;
        for other in others.into_iter().filter(|other| !other.is_given_up.get()) {
            if world.plan.has_secret && kind != Kind::NewCluster {
                administrator::leave(world, other).await?;
            }
            administrator::join(world, other).await?;
        }
        Ok(())
    }

    /// In a restored cluster of two, this machine restores the same backup once more. The other node goes on calling it.
    async fn restore_again(&mut self) -> Result<(), Error> {
        let Self { world, host, .. } = *self;
        let _alone = world.administrator.lock().await;
        let other = &world.nodes()[1 - host.number];
        administrator::leave(world, host).await?;
        restore(host);
        sleep(self.lasts_ms).await;
        if world.plan.is_story_alone {
            let status = admin!(world, other, ClusterStatus, v1::ClusterStatusRequest::default())?;
            if status.members.iter().all(|member| member.other_cluster_id.is_empty()) {
                fail(Check::Single, None, &format!("{} does not name the other restore of its backup", other.name));
            }
        }

        signals::on_rebuild(&[other]);
        administrator::lead_from(world, host);
        administrator::leave(world, other).await?;
        administrator::join(world, other).await
    }

    /// Gives an order about three messages that wait or are kept on this machine.
    async fn order(&mut self, order: Order) -> Result<(), Error> {
        let (world, host) = (self.world, self.host);
        let mut result = Err("no message was changed".to_owned());
        for _ in 0..3 {
            let Some((number, id)) = orders::begin(host.number, order, &mut self.random) else { break };
            let mut kept = administrator::kept(&id);
            let mut request = v1::QueueRequest { ids: vec![id], ..Default::default() };
            let reply = match order {
                Order::Hold => admin!(world, host, QueueHold, request),
                Order::Release => admin!(world, host, QueueRelease, request),
                Order::Delete => admin!(world, host, QueueDelete, request),
                Order::Bounce => admin!(world, host, QueueBounce, request),
                Order::Resend => admin!(world, host, MessageResend, kept),
                Order::ResendElsewhere => {
                    let (recipient, other) = orders::other_address(number);
                    (kept.letters.get_or_insert_default().recipient, kept.deliver_to) = (recipient, vec![other]);
                    admin!(world, host, MessageResend, kept)
                }
                Order::Purge => admin!(world, host, MessagePurge, kept),
                Order::Redirect => {
                    request.to = format!("{OUTSIDE}:{}", next_hop::OTHER_PORT);
                    admin!(world, host, QueueRedirect, request)
                }
            }?;
            if reply.changed > 0 {
                orders::acknowledged(number);
                result = Ok(());
            }
        }
        result
    }
}
