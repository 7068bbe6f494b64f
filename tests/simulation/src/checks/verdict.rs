//! The checks that judge what `status` says about the flow of mail: *stalled* and *quiet*.

use posthouse_proto::v1;

use super::claims::{Check, fail};
use crate::outside::administrator;
use crate::world::{World, sleep};

/// The kinds of mail risks that counted outcomes raise.
const WAITS: &str = "waits_for_next_hop";
const REFUSING: &str = "refusing";
/// `status` tells within this time that no mail leaves.
pub(crate) const TOLD_WITHIN_MS: u64 = 90_000;

/// The checks in their story: mail has flowed until now, and the next hop takes nothing from now on.
pub(crate) async fn while_stalled(world: &'static World) {
    if let Some(risk) = risks(world).await.iter().find(|risk| risk.kind != "unproved") {
        fail(Check::Quiet, None, &format!("mail flows, and status says: {}", risk.summary));
    }
    sleep(TOLD_WITHIN_MS).await;
    if !risks(world).await.iter().any(|risk| risk.kind == WAITS) {
        fail(Check::Stalled, None, "no mail leaves, and status does not say that it waits");
    }
}

async fn risks(world: &'static World) -> Vec<v1::MailRisk> {
    match administrator::status(world).await {
        Ok((_, status)) => status.mail_risks,
        Err(error) => {
            fail(Check::Stalled, None, &format!("only the next hop has a fault, and {error}"));
            Vec::new()
        }
    }
}

/// The check *quiet* after the calm: what `status` still says, although all mail has left.
pub(crate) fn false_alarm(world: &World, status: &v1::ClusterStatusReply) -> Option<String> {
    // Refusals that were minutes apart go on for minutes, and the devices have stopped sending.
    let is_false = |risk: &&v1::MailRisk| risk.kind == WAITS || risk.kind == REFUSING && world.plan.is_story_alone;
    status.mail_risks.iter().find(is_false).map(|risk| format!("all mail has left, and status says: {}", risk.summary))
}
