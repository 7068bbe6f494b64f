//! Hands the warnings of the cluster to `status` and to the metrics.

use std::collections::BTreeMap;

use metrics::{describe_gauge, gauge};
use posthouse_client::advice::{risk_out, warning_out};
use posthouse_policy::advice::{Severity, Warning, WarningKind};
use posthouse_proto::v1;

/// Mail risks and warnings, by kind and severity.
const WARNINGS: &str = "posthouse_warnings";

/// Writes each warning as a sentence, and as fields.
pub(crate) fn add_to(status: &mut v1::ClusterStatusReply, warnings: &[Warning]) {
    for warning in warnings {
        status.warnings.push(warning.to_string());
        match warning.kind.severity().is_mail_risk() {
            true => status.mail_risks.push(risk_out(warning)),
            false => status.warning_details.push(warning_out(warning)),
        }
    }
}

/// Sets the gauge of every kind.
pub(crate) fn publish(warnings: &[Warning]) {
    describe_gauge!(
        WARNINGS,
        "Mail risks and warnings of status. The leader counts them, or without a leader each node."
    );
    let mut counts = BTreeMap::<_, u32>::new();
    for kind in WarningKind::ALL.iter().filter(|kind| kind.severity() != Severity::Notice) {
        let count = counts.entry((kind.word(), kind.severity().word())).or_default();
        warnings.iter().filter(|warning| warning.kind == *kind).for_each(|_| *count += 1);
    }
    for ((kind, severity), count) in counts {
        gauge!(WARNINGS, "kind" => kind, "severity" => severity).set(count);
    }
}
