//! The end of a hostile run, and its check *serves*: after the faults and the documented procedures, the cluster accepts
//! and delivers new mail, or `status` is not healthy.

use posthouse_proto::v1::ClusterStatusReply;
use posthouse_proto::words::MailVerdict;
use posthouse_simulated_machine::true_ms;

use crate::checks::claims::{Check, fail};
use crate::checks::{self, orders};
use crate::journal;
use crate::outside::care::Care;
use crate::outside::devices::Mail;
use crate::outside::{administrator, next_hop};
use crate::world::{World, sleep, until};

/// How long the administrator follows the advice of `status` and the logs.
const PROCEDURES_MS: u64 = 180_000;
/// New mail arrives within this time and a retry interval.
const DELIVERED_MS: u64 = 60_000;
const PAUSE_MS: u64 = 3_000;

pub(crate) async fn calm(world: &'static World, care: Care) {
    journal::note("CALM");
    world.nodes().iter().for_each(|host| care.mend(host));
    next_hop::take_everything();
    orders::all_are_released();
    let deadline_ms = true_ms() + PROCEDURES_MS;
    while true_ms() < deadline_ms && !care.look_after().await.is_some_and(|status| exits_with_zero(&status)) {
        sleep(PAUSE_MS).await;
    }

    if delivers_new_mail(world).await {
        journal::count("hostile runs that deliver new mail in the end", 1);
    } else if administrator::status(world).await.is_ok_and(|(_, status)| exits_with_zero(&status)) {
        fail(Check::Serves, None, "no new message arrives, and status says healthy");
    } else {
        journal::count("hostile runs that end with a status that is not healthy", 1);
    }
}

/// monitoring.md: `status` exits with 1 if the cluster is not healthy, and if mail is refused or waits.
fn exits_with_zero(status: &ClusterStatusReply) -> bool {
    status.healthy && !matches!(status.verdict(), MailVerdict::Refused | MailVerdict::Waits)
}

/// Offers messages to one node after the other, until a message has arrived.
async fn delivers_new_mail(world: &World) -> bool {
    let deadline_ms = true_ms() + DELIVERED_MS + world.plan.retry_secs * 1000;
    let mut numbers = Vec::new();
    for host in world.nodes().iter().cycle().take_while(|_| true_ms() < deadline_ms) {
        numbers.push(Mail::plain(world).send(world, host).0);
        if until(PAUSE_MS, || numbers.iter().any(|number| checks::message(*number).has_arrived())).await {
            return true;
        }
    }
    false
}
