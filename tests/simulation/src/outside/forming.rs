//! Nodes with `[join]`: they start in any order and meet faults while they form their cluster, and the administrator only
//! allows them again.

use std::net::SocketAddr;

use posthouse_proto::v1;
use posthouse_simulated_machine::net;
use posthouse_simulated_machine::random::Random;

use super::administrator::{self, Error, admin, until_status};
use super::{DEFAULT_PORT, devices};
use crate::checks;
use crate::checks::claims::{Check, fail};
use crate::host::Host;
use crate::journal;
use crate::world::{World, sleep, until};

const FORMED_MS: u64 = 90_000;
/// A node joins by itself within this time, also with a disk that was replaced.
pub(super) const JOINED_MS: u64 = 35_000;
/// Files in the order in which a node writes them when it creates or joins a cluster.
const STEPS: [&str; 4] = ["data.key", "raft", "spool", "identity.json"];

pub(super) async fn form(world: &'static World) -> Result<(), Error> {
    world.spawn(checks::single::watch(world));
    let mut random = Random::new(!world.plan.seed);
    for host in world.nodes() {
        let (delay_ms, step, later_ms) = (random.within(0..=4_000), random.pick(&STEPS), random.within(0..=30));
        let (is_killed, is_cut_off, lasts_ms) = (random.one_in(2), random.one_in(4), random.within(50..=5_000));
        world.open.all.update(|count| count + 1);
        world.spawn(async move {
            sleep(delay_ms).await;
            host.start();
            until(FORMED_MS, || host.dir().join(step).exists()).await;
            sleep(later_ms).await;
            if is_killed {
                journal::note(format!("{} is killed {later_ms} ms after it has {step}", host.name));
                journal::count("kills while a cluster forms", 1);
                host.crash();
            }
            cut(world, host, is_cut_off);
            sleep(lasts_ms).await;
            cut(world, host, false);
            host.start();
            world.open.all.update(|count| count - 1);
        });
    }
    until(2 * FORMED_MS, || world.open.all.get() == 0).await;
    until_status(world, FORMED_MS, |status| status.healthy && status.members.len() == world.plan.nodes).await?;
    check_unconfigured(world, &world.hosts[random.below(world.plan.nodes)]).await;
    administrator::configure(world, &world.hosts[0]).await?;
    administrator::back_up(world).await
}

fn cut(world: &World, host: &Host, is_cut: bool) {
    for other in world.nodes().iter().filter(|other| other.number != host.number) {
        net::change_link(host.machine.ip(), other.machine.ip(), |link| link.is_cut = is_cut);
        net::change_link(other.machine.ip(), host.machine.ip(), |link| link.is_cut = is_cut);
    }
}

/// The check *deferred*: devices would drop their mail after a `5xx` of a cluster that nobody has configured yet.
async fn check_unconfigured(world: &World, host: &Host) {
    let asked = world.outside(devices::ask_to_relay(SocketAddr::new(host.machine.ip(), DEFAULT_PORT))).await;
    let reply = asked.expect("the machine outside never fails").unwrap_or_else(|error| error.to_string());
    if !reply.starts_with('4') {
        fail(Check::Deferred, None, &format!("a cluster without configuration answers {}", reply.trim()));
    }
}

/// Allows the name of a machine that was removed.
pub(super) async fn allow(world: &'static World, member: &Host, host: &Host) -> Result<(), Error> {
    checks::single::allowed(host);
    let request = v1::AllowAgainRequest { name: host.name.clone(), ..Default::default() };
    admin!(world, member, AllowAgain, request).map(drop)
}

/// Allows the name of a machine, and waits until it has joined by itself.
pub(super) async fn join(world: &'static World, host: &Host) -> Result<(), Error> {
    // It is refused if the name was not removed.
    let _ = allow(world, administrator::member(world).await?, host).await;
    if !host.is_given_up.get() {
        host.start();
    }
    until_status(world, JOINED_MS, |status| status.members.iter().any(|one| one.name == host.name && one.reachable))
        .await
}
