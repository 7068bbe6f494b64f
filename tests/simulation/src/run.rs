//! One seed: a cluster forms, gets mail and faults for a minute, and calms down.

use std::collections::BTreeMap;

use posthouse_simulated_machine::{net, random, true_ms};
use serde::{Deserialize, Serialize};

use crate::outside::{administrator, devices, next_hop};
use crate::plan::{FAULTS_MS, Plan};
use crate::world::{World, sleep};
use crate::{Arguments, calm, checks, faults, journal};

/// The last line that the process of a seed prints.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The name of the check, a colon, and what it found.
    pub(crate) failure: Option<String>,
    pub(crate) digest: u64,
    pub(crate) counts: BTreeMap<String, u64>,
}

pub(crate) fn one_seed(arguments: &Arguments) -> ! {
    let plan = Plan::new(arguments.seed);
    random::seed_delays(arguments.seed);
    journal::start(arguments.verbose);
    journal::note(format!("{plan}"));
    posthouse_core::tls::install_provider();
    posthouse_simulated_database::stored::set_observer(checks::places::on_write);
    checks::set_story_alone(plan.is_story_alone);
    checks::set_keeps_failed(plan.keeps_failed);
    net::set_tap(checks::on_sent);
    let (world, without) = (World::new(plan), arguments.without.clone());
    world.spawn(async move {
        world.outside(next_hop::serve());
        if let Err(error) = administrator::form_cluster(world).await {
            journal::fail("truth", None, &format!("the cluster does not form: {error}"));
        }
        let began_ms = true_ms();
        world.spawn(devices::send_mail(world, began_ms + FAULTS_MS));
        for (number, fault) in world.plan.faults.iter().enumerate().filter(|(number, _)| !without.contains(number)) {
            world.spawn(faults::strike(world, number, *fault));
        }
        sleep(FAULTS_MS).await;
        calm::run(world).await;
        journal::finish(None)
    });
    world.run()
}
