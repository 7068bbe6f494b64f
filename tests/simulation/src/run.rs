//! One seed: a cluster forms, gets mail and faults, and calms down.

use std::collections::BTreeMap;

use posthouse_simulated_machine::{net, random};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use crate::outside::care::Care;
use crate::outside::{administrator, devices, next_hop};
use crate::plan::Plan;
use crate::world::{Stage, World};
use crate::{Arguments, calm, checks, crypto, faults, journal};

/// The last line that the process of a seed prints.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The name of the check, a colon, and what it found.
    pub(crate) failure: Option<String>,
    pub(crate) digest: u64,
    pub(crate) counts: BTreeMap<String, u64>,
}

pub(crate) fn one_seed(arguments: &Arguments) -> ! {
    // The files of a killed process stay open.
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
    let plan = Plan::new(arguments.seed, !arguments.no_stories);
    random::seed_delays(arguments.seed);
    journal::start(arguments.verbose);
    journal::note(format!("{plan}"));
    crypto::install_provider();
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
        world.spawn(devices::send_mail(world));
        world.spawn(checks::records::refuse_and_search(world));
        world.spawn(checks::returns::watch(world));
        world.spawn(administrator::sample_quorum(world));
        let care = Care::new(world);
        let strike = async {
            faults::strike_all(world, |number| without.iter().any(|range| range.contains(&number))).await;
            world.stage.set(Stage::Calm);
        };
        tokio::join!(strike, care.until_calm());
        calm::run(world, care).await;
        journal::finish(None)
    });
    world.run()
}
