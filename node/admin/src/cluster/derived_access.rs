//! The access that stems from an administrator: their sessions, and the tokens, invitations and join tokens that they
//! or their tokens have made. A change that takes a right from the administrator names this access, and with `cascade`
//! ends it. It uses the ordinary changes, so it works at every feature level.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_client::advice;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{Administrator, AuditEvent, Change, ClusterState, SignIn, SignInKind, Versioned};
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use tonic::{Code, Status};

use crate::context::Context;
use crate::rights::{Actor, is_administrator_name};
use crate::trial::Trial;
use crate::write::browser_guard::{keep_an_admin, locks_out};
use crate::write::write;

/// Something with which its maker can still act.
struct Derived {
    /// `token`, `invitation`, `join_token` or `session`.
    noun: &'static str,
    name: String,
    /// `token backup (admin), made by anna,`.
    words: String,
    ending: Change,
}

/// What becomes of the person's sessions without `cascade`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sessions {
    /// The change itself decides.
    AsChanged,
    End,
}

/// Makes a `change` that takes a right from the administrator `name`. `None`: the administrator was removed earlier.
pub(crate) async fn withdraw(
    context: &Context,
    actor: &Actor,
    options: v1::WriteOptions,
    name: &str,
    change: Option<Change>,
    sessions: Sessions,
) -> Result<v1::WriteReply, Status> {
    let view = context.view();
    let makers = makers(&view.state, name);
    let mut derived = find(&view.state, &makers);

    let trial = Arc::new(Trial::new(Arc::clone(&view)));
    let trying = Actor { trial: Some(Arc::clone(&trial)), ..actor.clone() };
    let ends = |one: &&Derived| options.cascade || sessions == Sessions::End && one.noun == "session";
    let ended: &Vec<&Derived> = &derived.iter().filter(ends).collect();
    let tried = match end_and_change(context, &trying, &options, ended, change.clone()).await {
        // This node may be behind, and nothing else is at stake, so the leader decides.
        Err(_) if ended.is_empty() && !options.dry_run => v1::WriteReply::default(),
        tried => tried?,
    };
    let after = trial.view();
    if options.cascade {
        keep_an_admin(&view.state, &after.state, now_ms())?;
    }

    let mut reply = if options.dry_run {
        v1::WriteReply { revision: view.revision, dry_run: true, ..tried }
    } else {
        end_and_change(context, actor, &options, ended, change).await?
    };
    if !options.dry_run {
        // Until the change, the person could make more.
        let mut late = find(&context.view().state, &makers);
        late.retain(|one| ends(&one));
        let written = end_and_change(context, actor, &options, &Vec::from_iter(&late), None).await?;
        reply.revision = reply.revision.max(written.revision);
        derived.extend(late);
    }

    let mut doubts = doubts(&view.state, &makers);
    if locks_out(&view.state, &after.state, now_ms()) {
        let warning = Warning::remark("this leaves no person who can act as admin");
        doubts.push(warning.remedy("on a node", command!("sudo posthousectl user add NAME --role admin")));
    }
    let notices = notices(&after.state, name, &derived, &options).into_iter().chain(doubts);
    let all = advice::of_change(&reply).into_iter().chain(notices.map(|notice| advice::warning_out(&notice)));
    advice::set(&mut reply, all);
    Ok(reply)
}

/// Whether anything stems from this name.
pub(crate) fn exists(state: &ClusterState, name: &str) -> bool {
    !find(state, &makers(state, name)).is_empty()
}

/// The person comes last, so that a request that has failed halfway can be repeated.
async fn end_and_change(
    context: &Context,
    actor: &Actor,
    options: &v1::WriteOptions,
    ended: &[&Derived],
    change: Option<Change>,
) -> Result<v1::WriteReply, Status> {
    let mut reply = v1::WriteReply::default();
    let unconditional = v1::WriteOptions { if_revision: None, ..options.clone() };
    for one in ended {
        match write(context, actor, Some(unconditional.clone()), one.ending.clone(), vec![]).await {
            Ok(written) => reply = v1::WriteReply { revision: written.revision, changed: true, ..reply },
            // Another administrator was quicker.
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => return Err(status),
        }
    }
    let Some(change) = change else { return Ok(reply) };
    let written = write(context, actor, Some(options.clone()), change, vec![]).await?;
    Ok(v1::WriteReply { changed: written.changed || reply.changed, ..written })
}

/// The administrator, and all tokens that stem from them; each token after its maker.
fn makers(state: &ClusterState, name: &str) -> Vec<String> {
    let mut makers = vec![name.to_owned()];
    let mut next = 0;
    while let Some(maker) = makers.get(next).cloned() {
        for token in state.administrators.values().map(|found| &found.value) {
            if token.is_script() && token.created_by == maker && !makers.contains(&token.name) {
                makers.push(token.name.clone());
            }
        }
        next += 1;
    }
    makers
}

/// Each token comes after what it has made, so that nothing loses its link to the person.
fn find(state: &ClusterState, makers: &[String]) -> Vec<Derived> {
    let Some((person, tokens)) = makers.split_first() else { return Vec::new() };
    let now_ms = now_ms();
    let mut all = Vec::new();

    for (sha256, found) in state.sign_ins.iter().filter(|(_, found)| found.value.expires_at_ms > now_ms) {
        let (sign_in, ending) = (&found.value, Change::EndSignIn { sha256: sha256.clone() });
        let (user, from) = (&sign_in.user, &sign_in.from);
        if sign_in.kind == SignInKind::Invitation {
            if let Some(inviter) = inviter(state, found).filter(|inviter| makers.contains(inviter)) {
                let words = format!("the invitation of {user}, made by {inviter},");
                all.push(Derived { noun: "invitation", name: user.clone(), words, ending });
            }
        } else if user == person {
            let what = if sign_in.kind == SignInKind::Link { "sign-in link" } else { "session" };
            let words = format!("the {what} of {user} from {from}");
            all.push(Derived { noun: "session", name: user.clone(), words, ending });
        }
    }

    for token in state.join_tokens.values().map(|found| &found.value) {
        if makers.contains(&token.created_by) && token.uses_left > 0 && token.expires_at_ms > now_ms {
            let words = format!("join token {}, made by {},", token.id, token.created_by);
            let ending = Change::RevokeJoinToken { id: token.id.clone() };
            all.push(Derived { noun: "join_token", name: token.id.clone(), words, ending });
        }
    }

    for token in tokens.iter().rev().filter_map(|name| Some(&state.administrators.get(name)?.value)) {
        let words = format!("token {} ({}), made by {},", token.name, token.role_name(), token.created_by);
        let ending = Change::DeleteAdministrator { name: token.name.clone() };
        all.push(Derived { noun: "token", name: token.name.clone(), words, ending });
    }
    all
}

/// What becomes of each derived access in the state `after` the change, and a summary.
fn notices(after: &ClusterState, name: &str, derived: &[Derived], options: &v1::WriteOptions) -> Vec<Warning> {
    let stays = |one: &Derived| match &one.ending {
        _ if options.cascade => false,
        Change::EndSignIn { sha256 } => after.sign_ins.contains_key(sha256),
        Change::DeleteAdministrator { name } => {
            after.administrators.get(name).is_some_and(|found| found.value.is_active(now_ms()))
        }
        _ => true,
    };
    let notice = |one: &Derived| {
        let fate = match &one.ending {
            _ if stays(one) => "keeps working",
            Change::DeleteAdministrator { .. } if !options.cascade => "is disabled or has expired, and stays listed",
            _ if options.dry_run => "would end",
            _ => "has ended",
        };
        Warning::new(WarningKind::DerivedAccess, format!("{} {fate}", one.words)).about(one.noun, &one.name)
    };
    let mut notices: Vec<Warning> = derived.iter().map(notice).collect();

    if options.cascade {
        let summary = format!("no token, invitation or session that is known to stem from {name} remains");
        notices.push(Warning::new(WarningKind::AccessEnded, summary).about("user", name));
    } else if derived.iter().any(stays) {
        let verb = if after.administrators.contains_key(name) { "set" } else { "remove" };
        let warning = Warning::new(WarningKind::AccessStays, format!("{name} can still use what keeps working"));
        let cascade = command!("posthousectl user").words(verb).value(name).words("--cascade");
        notices.push(warning.about("user", name).remedy("to end all of it", cascade));
    }
    notices
}

/// The access that may stem from the person too, and is never ended with them.
fn doubts(state: &ClusterState, makers: &[String]) -> Vec<Warning> {
    let mut doubts: Vec<Warning> = people(state, makers).into_iter().collect();
    let was_removed = |name: &&String| {
        is_administrator_name(name) && !state.administrators.contains_key(*name) && !makers.contains(name)
    };
    let tokens = state.administrators.values().filter(|found| found.value.is_script());
    let of_tokens = tokens.map(|found| &found.value.created_by);
    let of_join_tokens = state.join_tokens.values().map(|found| &found.value.created_by);
    let of_invitations = state.sign_ins.values().filter_map(|found| inviter(state, found));
    let removed: BTreeSet<&String> =
        of_tokens.chain(of_join_tokens).chain(of_invitations).filter(was_removed).collect();
    for name in removed {
        let left = find(state, &self::makers(state, name));
        if !left.is_empty() {
            let words: Vec<&str> = left.iter().map(|one| one.words.trim_end_matches(',')).collect();
            let warning =
                Warning::remark(format!("{name} was removed earlier, and left access whose origin is unknown"));
            let cascade = command!("posthousectl user remove", name, "--cascade");
            doubts.push(warning.because(words.join("; ")).remedy("to end it", cascade));
        }
    }
    doubts
}

/// The people whose certificate or last invitation has passed through the hands of the person.
fn people(state: &ClusterState, makers: &[String]) -> Option<Warning> {
    let mut inviters = BTreeMap::new();
    for record in state.audit.values() {
        if let Some(AuditEvent::Invited { user }) = record.event() {
            inviters.insert(user, &record.who);
        }
    }
    let has_passed = |one: &&Administrator| {
        let inviter = inviters.get(&one.name).copied().unwrap_or(&one.created_by);
        !one.public_key.is_empty() && makers.contains(&one.created_by)
            || !one.password_phc.is_empty() && makers.contains(inviter)
    };
    let all = state.administrators.values().map(|found| &found.value);
    let others = all.filter(|one| one.is_active(now_ms()) && !makers.contains(&one.name));
    let names: Vec<String> =
        others.filter(has_passed).map(|one| format!("{} ({})", one.name, one.role_name())).collect();
    if names.is_empty() {
        return None;
    }
    let summary =
        format!("these people got their certificate or invitation from {}, and keep their access", makers.first()?);
    let reset = command!("posthousectl user invite NAME --end-password");
    Some(
        Warning::remark(summary)
            .because(names.join(", "))
            .remedy("if another person may have chosen a password", reset),
    )
}

/// Who has made this sign-in, if it is an invitation. Only the history has that.
fn inviter<'a>(state: &'a ClusterState, found: &Versioned<SignIn>) -> Option<&'a String> {
    if found.value.kind != SignInKind::Invitation {
        return None;
    }
    let inviter = state.audit.get(&found.revision).map(|record| &record.who);
    inviter.or_else(|| Some(&state.administrators.get(&found.value.user)?.value.created_by))
}
