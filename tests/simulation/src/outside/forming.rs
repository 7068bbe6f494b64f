//! Nodes with `[join]`: they start in any order and meet faults while they form their cluster, and the administrator only
//! allows them again.

use posthouse_proto::v1;
use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::{net, true_ms};

use super::administrator::{self, Error, admin};
use crate::checks;
use crate::host::Host;
use crate::journal;
use crate::world::{World, sleep, until};

const FORMED_MS: u64 = 90_000;
const JOINED_MS: u64 = 30_000;
/// Files in the order in which a node writes them when it creates or joins a cluster.
const STEPS: [&str; 4] = ["data.key", "raft", "spool", "identity.json"];

pub(super) async fn form(world: &'static World) -> Result<(), Error> {
    world.spawn(checks::single::watch(world));
    let mut random = Random::new(!world.plan.seed);
    for host in world.nodes() {
        let (delay_ms, step, later_ms) = (random.within(0..=4_000), random.pick(&STEPS), random.within(0..=30));
        let (is_killed, is_cut_off, lasts_ms) = (random.one_in(2), random.one_in(4), random.within(50..=5_000));
        world.open_faults.update(|count| count + 1);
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
            world.open_faults.update(|count| count - 1);
        });
    }
    until(2 * FORMED_MS, || world.open_faults.get() == 0).await;
    until_status(world, FORMED_MS, |status| status.healthy && status.members.len() == world.plan.nodes).await?;
    administrator::configure(world, &world.hosts[0]).await
}

fn cut(world: &World, host: &Host, is_cut: bool) {
    for other in world.nodes().iter().filter(|other| other.number != host.number) {
        net::change_link(host.machine.ip(), other.machine.ip(), |link| link.is_cut = is_cut);
        net::change_link(other.machine.ip(), host.machine.ip(), |link| link.is_cut = is_cut);
    }
}

/// Allows the name of a machine, and waits until it has joined by itself.
pub(super) async fn allow(world: &'static World, host: &Host) -> Result<(), Error> {
    checks::single::allowed(host);
    checks::rights::forget(host.number);
    let request = v1::AllowAgainRequest { name: host.name.clone(), ..Default::default() };
    admin!(world, administrator::member(world).await?, allow_again, request)?;
    until_status(world, JOINED_MS, |status| status.members.iter().any(|one| one.name == host.name && one.reachable))
        .await
}

async fn until_status(
    world: &'static World,
    time_max_ms: u64,
    holds: impl Fn(&v1::ClusterStatusReply) -> bool,
) -> Result<(), Error> {
    let deadline_ms = true_ms() + time_max_ms;
    while !administrator::status(world).await.is_ok_and(|(_, status)| holds(&status)) {
        if true_ms() > deadline_ms {
            return Err("a node does not join by itself".to_owned());
        }
        sleep(1_000).await;
    }
    Ok(())
}
