//! Hands the warnings of the cluster to `status`.

use posthouse_client::advice::{risk_out, warning_out};
use posthouse_policy::advice::Warning;
use posthouse_proto::v1;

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
