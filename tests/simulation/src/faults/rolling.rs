//! An administrator who restarts node after node or replaces their disks, as fast as a signal allows.

use std::collections::BTreeSet;
use std::slice;

use posthouse_simulated_machine::true_ms;

use super::kinds::Class;
use super::{Kind, Miss, STRUCK, Strike, model};
use crate::checks::claims::{Check, fail};
use crate::checks::reach::{self, Effect};
use crate::checks::signals::{self, Signal};
use crate::host::Host;
use crate::journal;
use crate::outside::{Connector, administrator};
use crate::world::{World, sleep};

/// How long a tool waits for its signal. In a story the signal must come.
const PATIENCE_MS: u64 = 15_000;
const STORY_PATIENCE_MS: u64 = 60_000;
/// After three steps no disk is left that had a message before.
const STEPS: usize = 3;

/// The step before.
struct Step {
    host: &'static Host,
    at_ms: u64,
    /// The messages that had two places.
    copied: BTreeSet<usize>,
}

pub(super) async fn strike(strike: &mut Strike) -> Result<(), Miss> {
    let Strike { world, host, kind, .. } = *strike;
    let _alone = world.administrator.lock().await;
    let mut hosts: Vec<&Host> = world.nodes_from(host.number).take(STEPS).collect();
    if strike.random.one_in(2) {
        hosts.reverse();
    }
    let (mut before, mut own): (Option<Step>, _) = (None, Vec::new());
    for host in hosts {
        let signal = match kind {
            Kind::ReplaceByReadiness if before.is_some() && world.plan.has_secret => Signal::Ready,
            Kind::ReplaceWhenSafe => Signal::SafeToDestroy,
            Kind::RestartWhenOk => Signal::OkToStop,
            _ => Signal::Strict,
        };
        strike.host = host;
        if signal == Signal::SafeToDestroy {
            // As the answer advises, because one connector wants no copies.
            let moves_queue = world.plan.connectors.contains(&Connector::Off) || strike.random.one_in(2);
            // The last ready node cannot be drained, and a node with a new disk needs a while to become ready.
            let until_ms = true_ms() + if world.plan.is_story_alone { STORY_PATIENCE_MS } else { 0 };
            while let Err(miss) = strike.set_state("draining", moves_queue).await {
                if true_ms() >= until_ms {
                    return Err(miss);
                }
                sleep(1_000).await;
            }
        }
        let asked_ms = match wait_for(world, signal, host, before.as_ref()).await {
            Err(_) if before.is_some() && !world.plan.is_story_alone => break,
            asked_ms => asked_ms?,
        };
        signals::before_step(host, signal, asked_ms, |message| match &before {
            // maintenance.md: a cluster of one node could never be upgraded otherwise.
            _ if signals::count_members(world) < 2 => false,
            // A ready node speaks for the copies that it has replaced, at the time of its answer.
            Some(before) if signal == Signal::Ready => {
                before.copied.contains(&message.number) && !reach::is_disturbed_since(before.at_ms, &own)
            }
            _ => true,
        });
        if signal != Signal::OkToStop && !model::may_follow_signal(world, host, &own) {
            return Err(model::hold_back(Class::Loss));
        }
        // Each step stops a node or takes a disk.
        journal::count(STRUCK, u64::from(before.is_some()));
        before = Some(Step { host, at_ms: true_ms(), copied: signals::copied() });
        if signal == Signal::OkToStop {
            restart(strike, asked_ms).await;
            continue;
        }
        journal::note(format!("{signal:?} says go on: {} gets a new disk", host.name));
        let noted = reach::begins(host.number, Effect::Forgets);
        own.push(noted);
        host.replace("", None);
        sleep(strike.random.within(0..=1_500)).await;
        host.start();
        let joined = if world.plan.has_secret { Ok(()) } else { administrator::join(world, host).await };
        reach::ends_when_healed(noted, slice::from_ref(host));
        joined?;
        if signal == Signal::SafeToDestroy {
            // The new member may be drained like the member that it replaces.
            let is_back = |status: &_| signals::is_member(host, status);
            administrator::until_status(world, PATIENCE_MS, is_back).await?;
            strike.set_state("active", false).await?;
        }
    }
    Ok(())
}

/// Stops a node, which must leave a quorum, and starts it again.
async fn restart(strike: &Strike, asked_ms: u64) {
    let Strike { world, host, .. } = *strike;
    journal::note(format!("OkToStop says go on: {} is restarted", host.name));
    let noted = reach::begins(host.number, Effect::Interrupts);
    host.stop().await;
    if world.plan.is_story_alone && administrator::until_status(world, 5_000, |_| true).await.is_err() {
        let what = format!("there is no quorum without {}, and OkToStop said go on at {asked_ms} ms", host.name);
        fail(Check::Paced, None, &what);
    }
    if !host.is_given_up.get() {
        host.start();
    }
    reach::ends(noted);
}

/// Returns when the signal was asked for that lets `host` go.
async fn wait_for(world: &'static World, signal: Signal, host: &Host, before: Option<&Step>) -> Result<u64, Miss> {
    let began_ms = true_ms();
    let patience_ms = if world.plan.is_story_alone { STORY_PATIENCE_MS } else { PATIENCE_MS };
    while true_ms() < began_ms + patience_ms && !host.is_given_up.get() {
        let asked_ms = true_ms();
        let is_yes = match before {
            _ if signal == Signal::OkToStop => administrator::says_yes(world, host, "/ok-to-stop").await,
            _ if signal == Signal::SafeToDestroy => administrator::says_yes(world, host, "/safe-to-destroy").await,
            Some(before) if signal == Signal::Ready => {
                administrator::says_yes(world, before.host, "/readyz?serving").await
            }
            _ => administrator::status(world).await.is_ok_and(|(_, status)| {
                signals::is_strictly_healthy(&status) && status.voters > 2 && signals::is_member(host, &status)
            }),
        };
        if is_yes {
            return Ok(asked_ms);
        }
        sleep(250 + (asked_ms - began_ms) / 8).await;
    }
    Err(format!("{signal:?} does not say go on"))
}
