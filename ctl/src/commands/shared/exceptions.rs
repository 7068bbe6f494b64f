//! The commands that give devices the exception for old devices that they lack.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_client::advice::command_of;
use posthouse_policy::advice::{CommandLine, Remedy, command};
use posthouse_policy::connector::{Exception, StepKind};
use posthouse_proto::rpc;
use posthouse_proto::v1::{Connector, ExplainIpReply, ExplainIpRequest, ListRequest};
use posthouse_proto::words::Decision;

use crate::client::Client;
use crate::output;

/// The newest attempts, each of another device or port, whose commands are printed below a table.
const ATTEMPTS_MAX: usize = 10;

/// Makes the commands that `explain` gives for single devices work one after another.
pub(crate) struct ExceptionPlan {
    /// By connector, how many ranges it has after the commands so far.
    ranges_left: BTreeMap<String, u64>,
    created: BTreeSet<String>,
    /// Devices, each with the connector that it has now.
    planned: BTreeSet<(String, String)>,
}

impl ExceptionPlan {
    pub(crate) fn new(connectors: &[Connector]) -> Self {
        let ranges_left = connectors.iter().map(|connector| (connector.name.clone(), connector.range_count)).collect();
        Self { ranges_left, created: BTreeSet::new(), planned: BTreeSet::new() }
    }

    /// The steps for one more device. There are none if earlier steps have moved it from its connector already.
    pub(crate) fn add(&mut self, request: &ExplainIpRequest, reply: &ExplainIpReply) -> Vec<Remedy> {
        let is_new = self.planned.insert((request.ip.clone(), reply.connector.clone()));
        if !is_new {
            return Vec::new();
        }

        let mut steps = Vec::new();
        for remedy in &reply.remedies {
            let mut step = Remedy { condition: remedy.condition.clone(), command: command_of(remedy) };
            match Vec::from_iter(remedy.arguments.iter().skip(1).map(String::as_str))[..] {
                ["allowlist", "remove", name, _] => match self.ranges_left.get_mut(name) {
                    // A connector keeps a range, so the last device keeps the connector.
                    Some(1) => return vec![Remedy::run("it is the last client of its connector", set(name, request))],
                    Some(left) => *left = left.saturating_sub(1),
                    None => {}
                },
                ["connector", "create", name, ..] => {
                    let is_first = self.created.insert(name.to_owned());
                    if !is_first {
                        step.condition.push_str(&format!(", when {name} is created"));
                        step.command = Some(command!("posthousectl allowlist add", name, request.ip));
                    }
                }
                _ => {}
            }
            steps.push(step);
        }
        steps
    }
}

fn set(connector: &str, request: &ExplainIpRequest) -> CommandLine {
    let needs = [(request.old_tls, Exception::OldTls), (request.unchecked_login, Exception::UncheckedLogin)];
    let needs = needs.into_iter().filter(|(is_needed, _)| *is_needed);
    needs.fold(command!("posthousectl connector set", connector), |set, (_, exception)| set.words(exception.flags()))
}

/// Prints the commands after which these attempts succeed. The list above them is the answer also without them, so an
/// error only leaves them out.
pub(crate) async fn print_remedies(client: &mut Client, attempts: impl Iterator<Item = ExplainIpRequest>) {
    let mut distinct: Vec<ExplainIpRequest> = Vec::new();
    for attempt in attempts {
        let is_known = distinct.iter().any(|known| known.ip == attempt.ip && known.port == attempt.port);
        if distinct.len() < ATTEMPTS_MAX && !is_known {
            distinct.push(attempt);
        }
    }
    if distinct.is_empty() {
        return;
    }

    let Ok(all) = client.read(rpc::ListConnectors, &ListRequest::default()).await else { return };
    let mut plan = ExceptionPlan::new(&all.connectors);
    for attempt in distinct {
        let Ok(reply) = client.read(rpc::ExplainIp, &attempt).await else { return };
        if !lacks_exception(&reply) {
            continue;
        }
        let steps = plan.add(&attempt, &reply);
        if steps.iter().all(|step| step.command.is_none()) {
            continue;
        }
        output::note(&format!("\nIf {} cannot be changed, on port {}:", attempt.ip, attempt.port));
        for Remedy { condition, command } in steps {
            output::note(&match command {
                Some(command) => format!("  {condition}:\n    {command}"),
                None => format!("  {condition}"),
            });
        }
    }
}

/// Whether an explained session ends at its handshake or its login.
pub(crate) fn lacks_exception(reply: &ExplainIpReply) -> bool {
    let refused = reply.steps.iter().find(|step| step.decision() == Decision::Reject);
    matches!(refused.and_then(|step| StepKind::parse(&step.step)), Some(StepKind::StartTls | StepKind::Auth))
}
