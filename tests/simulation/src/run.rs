//! One seed: a cluster forms, gets mail and faults, and calms down.

use std::collections::BTreeMap;

use posthouse_simulated_machine::{net, random};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use crate::checks::claims::{self, Scope};
use crate::outside::care::Care;
use crate::outside::{administrator, devices, next_hop};
use crate::plan::Plan;
use crate::world::{Stage, World};
use crate::{Arguments, calm, checks, crypto, faults, hostile, journal};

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
    let plan = Plan::new(arguments);
    random::seed_delays(plan.seed);
    journal::start(arguments.verbose);
    journal::note(format!("{plan}"));
    crypto::install_provider();
    posthouse_simulated_database::stored::set_observer(checks::places::on_write);
    journal::count(kind_of_run(&plan), 1);
    claims::set_scope(plan.scope);
    checks::set_story_alone(plan.is_story_alone);
    checks::set_keeps_failed(plan.keeps_failed);
    net::set_tap(checks::on_sent);
    let (world, without) = (World::new(plan), arguments.without.clone());
    world.spawn(async move {
        world.outside(next_hop::serve());
        if let Err(error) = administrator::form_cluster(world).await {
            journal::end_with_failure("forms", None, &format!("the cluster does not form: {error}"));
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
        match world.plan.scope {
            Scope::Hostile => hostile::calm(world, care).await,
            Scope::Model | Scope::Outside(_) => calm::run(world, care).await,
        }
        journal::finish(None)
    });
    world.run()
}

fn kind_of_run(plan: &Plan) -> &'static str {
    match plan.scope {
        Scope::Model if plan.is_story_alone => "runs: stories inside the model",
        Scope::Model => "runs: long, inside the model",
        Scope::Outside(_) => "runs: stories outside the model",
        Scope::Hostile => "runs: hostile",
    }
}
