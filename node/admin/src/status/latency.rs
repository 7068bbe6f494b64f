//! Warnings about disks and links that are slower than the default times bear, and about times that bear less.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;

/// The slowest disk and link of docs/sizing.md.
const SYNC_MS_MAX: u64 = 300;
const ROUND_TRIP_MS_MAX: u64 = 150;
/// A measurement includes waits for a processor.
const TOLERANCE_MS: u64 = 50;

/// The warnings that follow from one member's answer.
pub(crate) fn warnings(state: &ClusterState, answer: &v1::MemberStatusReply) -> Vec<Warning> {
    let name = &answer.name;
    let mut warnings = Vec::new();

    let sync_ms = answer.mail.as_ref().map_or(0, |mail| mail.sync_ms);
    if sync_ms > SYNC_MS_MAX + TOLERANCE_MS {
        let summary = format!("the disk of {name} is slow");
        let cause = format!("syncs take {sync_ms} ms, and above {SYNC_MS_MAX} ms elections and second copies may fail");
        warnings.push(Warning::new(WarningKind::SlowDisk, summary).because(cause).about("node", name));
    }

    for &v1::RoundTrip { node, ms } in &answer.round_trips {
        let Some(other) = state.members.get(&node).map(|found| &found.value.name) else { continue };
        if ms > ROUND_TRIP_MS_MAX + TOLERANCE_MS {
            let summary = format!("the link from {name} to {other} is slow");
            let cause = format!(
                "a round trip takes {ms} ms, and above {ROUND_TRIP_MS_MAX} ms elections and second copies may fail"
            );
            warnings.push(Warning::new(WarningKind::SlowLink, summary).because(cause).about("node", other));
        }
    }

    if answer.has_short_times {
        let step = format!("on {name}, remove heartbeat and both election timeouts from the node file, and then");
        let warning =
            Warning::new(WarningKind::ShortRaftTimes, format!("the node file of {name} shortens the Raft times"))
                .because("the defaults bear a busy disk or link")
                .about("node", name)
                .remedy(step, command!("sudo systemctl restart posthouse-node"));
        warnings.push(warning);
    }
    warnings
}
