//! The end of a rolling upgrade: enables what all members support.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::release;
use posthouse_policy::state::{Administrator, AdministratorRole, Change, Feature, LEVEL, features_after};
use posthouse_proto::problem::Exit;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use tonic::Status;

use crate::context::Context;
use crate::problem::{problem, reject, status};
use crate::rights::Actor;
use crate::write::write;

/// The warning of `status` while an upgrade is not finished.
pub(crate) fn warning(level: u32, members: &[v1::Member]) -> Option<Warning> {
    let too_old = members.iter().filter(|member| !member.reachable && release::is_too_old(&member.version));
    let too_old: Vec<&str> = too_old.map(|member| member.name.as_str()).collect();
    if !too_old.is_empty() {
        let summary = format!("{} cannot take part without an upgrade", too_old.join(", "));
        return Some(Warning::new(WarningKind::Upgrade, summary).because(release::rule()));
    }
    let newest = members.iter().map(|member| member.level).max().filter(|newest| *newest > level)?;
    let older: Vec<&str> =
        members.iter().filter(|member| member.level < newest).map(|member| member.name.as_str()).collect();
    Some(match older.as_slice() {
        [] => Warning::new(WarningKind::Upgrade, "all nodes are upgraded; to use the new features")
            .remedy("", command!("posthousectl cluster upgrade finish")),
        names => Warning::new(WarningKind::Upgrade, "the upgrade is not finished")
            .because(format!("{} still to be upgraded", names.join(", "))),
    })
}

/// Raises the feature level to what every member supports. All must answer, because an older one that starts later
/// would stop at the first new change.
pub(crate) async fn finish(
    context: &Context,
    actor: &Actor,
    members: &[v1::Member],
    request: v1::FinishUpgradeRequest,
) -> Result<v1::FinishUpgradeReply, Status> {
    let v1::FinishUpgradeRequest { force, options } = request;
    let before = context.view().state.level();
    let silent: Vec<&str> =
        members.iter().filter(|member| !member.reachable).map(|member| member.name.as_str()).collect();
    if !silent.is_empty() {
        let cause = format!("{} does not answer, and may run an older version", silent.join(", "));
        return Err(reject("PH-UPGRADE-001", "the upgrade cannot be finished yet", cause));
    }
    let level = members.iter().map(|member| member.level).min().unwrap_or(before).min(LEVEL);
    if level <= before {
        let older = members.iter().filter(|member| member.level <= before);
        let older: Vec<String> = older.map(|member| format!("{} runs {}", member.name, member.version)).collect();
        if members.iter().any(|member| member.level > before) {
            return Err(reject("PH-UPGRADE-002", "not all nodes are upgraded", older.join(", ")));
        }
    }
    let begins_list = !Feature::ListedAdministrators.is_in(before) && Feature::ListedAdministrators.is_in(level);
    let administrators = if begins_list { first_administrator(actor, force)? } else { Vec::new() };
    let written = write(context, actor, options, Change::RaiseLevel { level, administrators }, vec![]).await?;
    let features = if written.changed { features_after(before).map(str::to_owned).collect() } else { Vec::new() };
    Ok(v1::FinishUpgradeReply { written: Some(written), level: level.max(before), features })
}

/// Up to level 1 every certificate of an administrator is valid, and there is only one. From level 2 on, its key must
/// be in the state.
fn first_administrator(actor: &Actor, force: bool) -> Result<Vec<Administrator>, Status> {
    match &actor.administrator_key {
        Some(key) => Ok(vec![Administrator {
            name: actor.who.clone(),
            role: AdministratorRole::Admin,
            public_key: key.clone(),
            token_sha256: String::new(),
            expires_at_ms: None,
            disabled: false,
            created_by: actor.who.clone(),
            created_at_ms: now_ms(),
            ..Administrator::default()
        }]),
        None if force => Ok(Vec::new()),
        None => Err(status(problem(
            Exit::Invalid,
            "PH-UPGRADE-003",
            "the administrator's certificate would end with the upgrade",
            "from this level on only listed certificates are accepted, and this command came without one",
            "run it with the context that cluster init created (posthousectl --context NAME …); if that is lost, add --force, \
             and then create an administrator on a node: sudo posthousectl user add NAME --role admin",
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, level: u32) -> v1::Member {
        v1::Member { name: name.to_owned(), level, ..v1::Member::default() }
    }

    #[test]
    fn an_unfinished_upgrade_is_reported() {
        assert_eq!(warning(1, &[member("n1", 1), member("n2", 1)]), None);
        let half = warning(1, &[member("n1", 1), member("n2", 2), member("n3", 0)])
            .map(|warning| warning.to_string())
            .unwrap_or_default();
        assert!(half.contains("n1, n3"), "{half}");
        let whole =
            warning(1, &[member("n1", 2), member("n2", 2)]).map(|warning| warning.to_string()).unwrap_or_default();
        assert!(whole.contains("cluster upgrade finish"), "{whole}");
        assert_eq!(warning(2, &[member("n1", 2), member("n2", 0)]), None, "a dead node does not say what it runs");
    }
}
