//! Makes a change that takes a right from an administrator, ends the access that stems from them, and names what stays.
//! The policy decides what ends. From feature level 6 all of it is one change, and below that level a row of changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_client::advice;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{
    AccessKind, Change, ChangePart, ClusterState, DerivedAccess, Extent, Fates, Feature, Withdrawal,
};
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use tonic::{Code, Status};

use super::device_access;
use crate::context::Context;
use crate::problem::{refused, reject};
use crate::rights::{Actor, is_administrator_name};
use crate::trial::Trial;
use crate::write::write;

/// What ends with a change for which `by_default` would end.
pub(crate) fn extent(options: &v1::WriteOptions, by_default: Extent) -> Result<Extent, Status> {
    match (options.cascade, options.keep_access) {
        (true, true) => {
            Err(reject("PH-USER-008", "the options contradict each other", "both cascade and keep_access are set"))
        }
        (true, false) => Ok(Extent::All),
        (false, true) => Ok(Extent::Nothing),
        (false, false) => Ok(by_default),
    }
}

/// Makes the withdrawal. The warnings of the reply name each derived access with its fate.
pub(crate) async fn withdraw(
    context: &Context,
    actor: &Actor,
    options: v1::WriteOptions,
    withdrawal: Withdrawal,
) -> Result<v1::WriteReply, Status> {
    let view = context.view();
    let mut fates = withdrawal.fates(&view.state, &actor.who, &[], now_ms());

    // A refusal must come before the first change of a row.
    let trial = Arc::new(Trial::new(Arc::clone(&view)));
    let trying = Actor { trial: Some(Arc::clone(&trial)), ..actor.clone() };
    let tried = match in_a_row(context, &trying, &options, &fates.ended, withdrawal.change.as_ref()).await {
        // This node may be behind, and nothing else is at stake, so the leader decides.
        Err(_) if fates.ended.is_empty() && !options.dry_run => v1::WriteReply::default(),
        tried => tried?,
    };
    let after = trial.view();
    if options.cascade {
        view.state.keep_an_admin(&after.state, now_ms()).map_err(refused)?;
    }

    let mut notices = Vec::new();
    let mut reply = if options.dry_run {
        notices.extend(fates.ended.iter().map(|access| access.notice("would end")));
        v1::WriteReply { revision: view.revision, dry_run: true, ..tried }
    } else if view.state.has(Feature::Withdrawals) {
        let change = Change::Withdraw(Box::new(withdrawal.clone()));
        write(context, actor, Some(options.clone()), change, vec![]).await?
    } else {
        let mut reply = in_a_row(context, actor, &options, &fates.ended, withdrawal.change.as_ref()).await?;
        // Until their end, the administrator and their tokens could make more.
        let late = withdrawal.fates(&context.view().state, &actor.who, &fates.ended, now_ms()).ended;
        let written = in_a_row(context, actor, &options, &late, None).await?;
        reply.revision = reply.revision.max(written.revision);
        fates.ended.extend(late);
        notices.extend(fates.ended.iter().map(|access| access.notice("has ended")));
        reply
    };

    notices.extend(ways_back(&fates.ended));
    notices.extend(what_stays(&after.state, &withdrawal, &fates, &actor.who));
    let holders = fates.ended.iter().filter(|access| access.can_make_more()).map(|access| access.name.as_str());
    let makers: Vec<&str> = holders.chain([withdrawal.name.as_str()]).collect();
    notices.extend(device_access::notices(&after.state, &makers));
    notices.extend(leftovers(&view.state, &withdrawal.name));
    if view.state.locks_out(&after.state, now_ms()) {
        let warning = Warning::remark("this leaves no person who can act as admin");
        notices.push(warning.remedy("on a node", command!("sudo posthousectl user add NAME --role admin")));
    }
    // posthousectl of 0.5.0 makes no change with --cascade unless the dry run has this kind.
    if options.cascade {
        let summary = format!("nothing else is known to stem from {}", withdrawal.name);
        notices.push(Warning::new(WarningKind::AccessEnded, summary).about("user", &withdrawal.name));
    }
    let all = advice::of_change(&reply).into_iter().chain(notices.iter().map(advice::warning_out));
    advice::set(&mut reply, all);
    Ok(reply)
}

/// The administrator comes last, so that no access outlives them if the row fails halfway, and the request can be repeated.
async fn in_a_row(
    context: &Context,
    actor: &Actor,
    options: &v1::WriteOptions,
    ended: &[DerivedAccess],
    change: Option<&Change>,
) -> Result<v1::WriteReply, Status> {
    let mut reply = v1::WriteReply::default();
    for access in ended {
        for ChangePart { change, if_revision } in access.endings(&actor.view(context).state) {
            let options = v1::WriteOptions { if_revision, ..options.clone() };
            match write(context, actor, Some(options), change, vec![]).await {
                Ok(written) => reply = v1::WriteReply { revision: written.revision, changed: true, ..reply },
                // Another administrator was quicker.
                Err(status) if status.code() == Code::NotFound => {}
                Err(status) => return Err(status),
            }
        }
    }
    let Some(change) = change else { return Ok(reply) };
    let written = write(context, actor, Some(options.clone()), change.clone(), vec![]).await?;
    Ok(v1::WriteReply { changed: written.changed || reply.changed, ..written })
}

/// How each person who loses a password or a certificate gets access again.
fn ways_back(ended: &[DerivedAccess]) -> Option<Warning> {
    let of_people = ended.iter().filter(|access| matches!(access.kind, AccessKind::Keys | AccessKind::Password));
    let names: BTreeSet<&str> = of_people.map(|access| access.name.as_str()).collect();
    if names.is_empty() {
        return None;
    }
    let warning = Warning::remark("these people stay listed with their roles, and need new access");
    let warning = warning.because(Vec::from_iter(names).join(", "));
    let warning = warning.remedy("for a new password", command!("posthousectl user invite NAME"));
    Some(warning.step("for a new certificate, remove the person and add them again"))
}

/// The derived access that the state `after` the change still has.
fn what_stays(after: &ClusterState, withdrawal: &Withdrawal, fates: &Fates, caller: &str) -> Vec<Warning> {
    let name = &withdrawal.name;
    let works = |access: &&DerivedAccess| match &access.kind {
        AccessKind::Session { sha256, .. } | AccessKind::Invitation { sha256 } => after.sign_ins.contains_key(sha256),
        AccessKind::JoinToken => true,
        _ => after.administrators.get(&access.name).is_some_and(|found| found.value.is_active(now_ms())),
    };
    let kept: Vec<&DerivedAccess> = fates.kept.iter().filter(works).collect();
    let remark = |access: &DerivedAccess, fate| Warning { kind: WarningKind::Remark, ..access.notice(fate) };

    let mut notices = Vec::new();
    if let Extent::Above(role) = withdrawal.extent {
        let cause = format!("it may do no more than the role {}", role.as_str());
        let lasting = kept.iter().filter(|access| !access.is_session());
        notices.extend(lasting.map(|access| remark(access, "keeps working").because(&cause)));
    } else if !kept.is_empty() {
        notices.extend(kept.iter().map(|access| access.notice("keeps working")));
        let verb = if after.administrators.contains_key(name) { "set" } else { "remove" };
        let warning = Warning::new(WarningKind::AccessStays, format!("{name} can still use what keeps working"));
        let cascade = command!("posthousectl user").words(verb).value(name).words("--cascade");
        notices.push(warning.about("user", name).remedy("to end all of it", cascade));
    }
    for access in &fates.spared {
        let cause = if access.name == caller { "it is your own" } else { "no other admin would be left" };
        let warning = remark(access, "keeps working, as does what was made with it").because(cause);
        notices.push(match access.kind {
            AccessKind::Password => {
                warning.remedy("for a new password", command!("posthousectl user invite", access.name))
            }
            _ => warning,
        });
    }
    notices
}

/// The tokens of administrators who were removed earlier. A removed token may have linked them to `name`.
fn leftovers(state: &ClusterState, name: &str) -> Vec<Warning> {
    let tokens = state.administrators.values().map(|found| &found.value).filter(|one| one.is_only_token());
    let of_tokens = tokens.filter(|token| token.name != name).map(|token| token.created_by.as_str());
    let was_removed =
        |maker: &&str| is_administrator_name(maker) && !state.administrators.contains_key(*maker) && *maker != name;
    let removed: BTreeSet<&str> = of_tokens.filter(was_removed).collect();
    let notice = |maker: &str| {
        let left: Vec<String> = state.derived_access(maker, now_ms()).iter().map(ToString::to_string).collect();
        let warning = Warning::remark(format!("{maker} was removed earlier, and has left access that keeps working"));
        warning.because(left.join(", ")).remedy("to end it", command!("posthousectl user remove", maker, "--cascade"))
    };
    removed.into_iter().map(notice).collect()
}
