//! What an administrator does while mail flows, wisely or not.

use posthouse_node::app;
use posthouse_proto::v1;
use posthouse_simulated_machine::true_ms;

use super::{FOR_GOOD, Kind, Strike};
use crate::checks::orders::{self, Order};
use crate::checks::places;
use crate::host::Host;
use crate::outside::administrator::{self, Error, admin, local, member};
use crate::outside::{Connector, OUTSIDE, devices, next_hop};
use crate::world::sleep;

/// How long an administrator waits for a queue to move.
const PATIENCE_MS: u64 = 60_000;
/// A queue has moved after this time, also if a next hop is silent or another node is down.
const MOVED_MS: u64 = 45_000;

pub(super) async fn strike(strike: &mut Strike) -> Result<(), Error> {
    let Strike { world, host, kind, lasts_ms, .. } = *strike;
    let node = host.name.clone();
    match kind {
        Kind::Drain | Kind::MoveQueue => {
            strike.set_state("draining", kind == Kind::MoveQueue).await?;
            let until_ms = true_ms() + lasts_ms;
            while true_ms() < until_ms {
                orders::check_listing(world).await;
                sleep(150).await;
            }
            if kind == Kind::MoveQueue && lasts_ms >= MOVED_MS && world.plan.is_story_alone {
                places::after_move(host);
            }
            strike.set_state("active", false).await?;
        }
        Kind::Remove => {
            let _alone = world.administrator.lock().await;
            strike.set_state("draining", true).await?;
            let (deadline_ms, mut asked_ms) = (true_ms() + PATIENCE_MS, true_ms());
            while let Err(error) = strike.remove(false).await {
                if true_ms() > deadline_ms {
                    return strike.set_state("active", false).await.and(Err(error));
                }
                sleep(500).await;
                asked_ms = true_ms();
            }
            // The machine is switched off for good, and a new one takes its name.
            places::before_planned_loss(host, asked_ms);
            host.replace("", None);
            sleep(lasts_ms).await;
            administrator::join(world, host).await?;
        }
        Kind::RemoveByForce => {
            let _alone = world.administrator.lock().await;
            strike.remove(true).await?;
            crate::checks::single::removed(host);
            sleep(lasts_ms).await;
            administrator::join(world, host).await?;
        }
        Kind::JoinAgain => {
            let _alone = world.administrator.lock().await;
            local!(world, host, leave_cluster, v1::LeaveClusterRequest { force: false })?;
            sleep(lasts_ms).await;
            administrator::join(world, host).await?;
        }
        Kind::Recover | Kind::Restore | Kind::NewCluster => strike.begin_again().await?,
        Kind::DeliverAlone => drop(local!(world, host, deliver_alone, v1::DeliverAloneRequest {})?),
        Kind::Label => {
            let labels = vec![v1::Label { key: "site".to_owned(), value: Some(strike.random.below(2).to_string()) }];
            admin!(world, member(world).await?, set_node, v1::SetNodeRequest { node, labels, ..Default::default() })?;
        }
        Kind::CopiesUnwanted => {
            let disables = strike.random.one_in(2);
            administrator::change_connectors(world, |connector| match disables {
                true => connector.enabled = Some(false),
                false => connector.shadow = Some("off".to_owned()),
            })
            .await?;
            if lasts_ms != FOR_GOOD {
                sleep(lasts_ms).await;
                administrator::reset_connectors(world).await?;
            }
        }
        Kind::Withdraw => {
            world.spawn(devices::try_to_relay(world));
            let request = v1::RemoveAllowlistEntriesRequest {
                connector: Connector::Withdrawn.name().to_owned(),
                ranges: vec![OUTSIDE.to_string()],
                options: administrator::options(),
            };
            admin!(world, member(world).await?, remove_allowlist_entries, request)?;
        }
        Kind::Quota => {
            administrator::change_connectors(world, |connector| connector.recipients_per_day = Some(10)).await?;
            sleep(lasts_ms.min(40_000)).await;
            administrator::change_connectors(world, |connector| connector.recipients_per_day = Some(0)).await?;
        }
        Kind::Hold => strike.order(Order::Hold).await?,
        Kind::Delete => strike.order(Order::Delete).await?,
        Kind::Redirect => strike.order(Order::Redirect).await?,
        Kind::Bounce => strike.order(Order::Bounce).await?,
        Kind::Resend => strike.order(Order::Resend).await?,
        Kind::Purge => strike.order(Order::Purge).await?,
        other => unreachable!("{other:?} is a fault of a machine"),
    }
    Ok(())
}

impl Strike {
    async fn set_state(&self, state: &str, move_queue: bool) -> Result<(), Error> {
        let (node, state) = (self.host.name.clone(), state.to_owned());
        let request = v1::SetNodeStateRequest { node, state, move_queue, ..Default::default() };
        admin!(self.world, member(self.world).await?, set_node_state, request).map(drop)
    }

    async fn remove(&self, force: bool) -> Result<(), Error> {
        let request = v1::RemoveNodeRequest { node: self.host.name.clone(), force, ..Default::default() };
        admin!(self.world, member(self.world).await?, remove_node, request).map(drop)
    }

    /// All other machines go down, and one of them loses its disk. This machine goes on alone.
    async fn begin_again(&mut self) -> Result<(), Error> {
        let Self { world, mut host, kind, .. } = *self;
        let _alone = world.administrator.lock().await;
        if kind == Kind::Restore && self.random.one_in(2) {
            // It joined after the backup, so it gets its old id.
            host = &world.nodes()[world.plan.nodes - 1];
        }
        if host.is_given_up.get() {
            return Ok(());
        }
        if kind != Kind::Recover {
            administrator::leave(world, host).await?;
        }
        let others: Vec<&Host> = world.nodes().iter().filter(|other| other.number != host.number).collect();
        others.iter().for_each(|other| other.crash());
        if !others.is_empty() {
            self.random.pick(&others).replace("", None);
        }
        match kind {
            Kind::Recover => administrator::recover(host),
            Kind::Restore => {
                let restore =
                    |config: &_| app::restore(config, administrator::BACKUP.as_ref(), administrator::PASSPHRASE);
                host.offline("restore", restore);
                host.start();
            }
            _ => administrator::init(world, host).await?,
        }
        administrator::lead_from(host);
        sleep(self.lasts_ms).await;
        for other in others.into_iter().filter(|other| !other.is_given_up.get()) {
            administrator::join(world, other).await?;
        }
        Ok(())
    }

    /// Gives an order about three messages that wait or are kept on this machine.
    async fn order(&mut self, order: Order) -> Result<(), Error> {
        let (world, host) = (self.world, self.host);
        for _ in 0..3 {
            let Some((number, id)) = orders::begin(host.number, order, &mut self.random) else { break };
            let kept = administrator::kept(&id);
            let mut request = v1::QueueRequest { ids: vec![id], ..Default::default() };
            let reply = match order {
                Order::Hold => admin!(world, host, queue_hold, request),
                Order::Delete => admin!(world, host, queue_delete, request),
                Order::Bounce => admin!(world, host, queue_bounce, request),
                Order::Resend => admin!(world, host, message_resend, kept),
                Order::Purge => admin!(world, host, message_purge, kept),
                Order::Redirect => {
                    request.to = format!("{OUTSIDE}:{}", next_hop::OTHER_PORT);
                    admin!(world, host, queue_redirect, request)
                }
            }?;
            if reply.changed > 0 {
                orders::acknowledged(number);
            }
        }
        Ok(())
    }
}
