//! Changes of nodes and fronts: joining with a token, leaving, addresses, roles, draining.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::connectors::{refuse_addresses_that_relay, warn_of_addresses_that_relay};
use super::removed;
use super::shadow::forget_removed_members;
use crate::advice::{Warning, command};
use crate::state::Feature;
use crate::state::apply::{Done, check_revision, each_once, one, put};
use crate::state::refusals::{denied, invalid, not_found, token_refused, uninitialised};
use crate::state::{
    AuditEvent, Change, ClusterState, Command, FrontMember, JoinRole, KeyHolder, MachineKind, Member, MemberRole,
    MemberState, ObjectKey, Refusal,
};

/// More voters make every change slower, and seven survive three failures. etcd recommends the same limit.
pub const VOTERS_MAX: usize = 7;
/// The key in use, and the one before.
const KEYS_MAX: usize = 2;
const LABELS_MAX: usize = 16;
const LABEL_LENGTH_MAX: usize = 63;
/// The part of a node's id that is in the ids of its messages (see `spool::db::id`).
const MESSAGE_ID_BITS: u64 = 0x3ff;

/// Checks a join token and counts one use.
fn use_token(
    state: &mut ClusterState,
    command: &Command,
    token_id: &str,
    secret_sha256: &str,
    roles: &[JoinRole],
) -> Result<JoinRole, Refusal> {
    let Some(found) = state.join_tokens.get(token_id) else {
        return Err(token_refused(
            "the cluster has no such token: it was revoked, is used up, or belongs to another cluster",
        ));
    };
    let mut token = found.value.clone();
    // A plain comparison is safe: both sides are hashes of random secrets, so its timing reveals nothing useful.
    if token.secret_sha256 != secret_sha256 {
        return Err(token_refused("its secret is wrong"));
    }
    if token.expires_at_ms <= command.at_ms {
        return Err(token_refused("it has expired"));
    }
    if token.uses_left == 0 {
        return Err(token_refused("it has been used up"));
    }
    if !roles.contains(&token.role) {
        return Err(token_refused(&format!("it is for a {}", token.role.as_str())));
    }
    token.uses_left -= 1;
    let (revision, role) = (found.revision, token.role);
    put(&mut state.join_tokens, revision, token_id.to_owned(), token);
    Ok(role)
}

/// The change that adds a machine, and whether the machine has proved the secret instead of a token.
fn admission(command: &Command) -> (&Change, bool) {
    match &command.change {
        Change::AdmitBySecret(change) => (change, true),
        change => (change, false),
    }
}

/// Adds a node, and removes the one that it replaces.
pub(in crate::state) fn add_member(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
) -> Result<Done, Refusal> {
    let (change, has_secret) = admission(command);
    let Change::AddMember {
        token_id,
        secret_sha256,
        name,
        rpc_address,
        services,
        version,
        http_address,
        replaces,
        public_key,
    } = change
    else {
        return Ok(Done::default());
    };
    let role = if has_secret {
        removed::refuse(state, MachineKind::Node, name)?;
        // A machine that replaces itself keeps the role that an administrator gave it.
        let is_learner = state.member_named(name).is_some_and(|found| found.role == MemberRole::Learner);
        if is_learner { JoinRole::Learner } else { JoinRole::Voter }
    } else {
        use_token(state, command, token_id, secret_sha256, &[JoinRole::Voter, JoinRole::Learner])?
    };
    let replaced = match replaces {
        None => None,
        Some(old) => {
            let Some(found) = state.member_named(old).cloned() else {
                return Err(not_found("PH-NODE-001", "node", old, "node list"));
            };
            Arc::make_mut(&mut state.members).remove(&found.id);
            Some(found)
        }
    };
    if let Some(found) = state.member_named(name) {
        return Err(denied(
            "PH-NODE-002",
            format!("a node named \"{name}\" is a member already"),
            format!("it is node {} at {}", found.id, found.rpc_address),
            "choose another name in the node file, or replace that node if it is lost: --replaces NAME",
        ));
    }
    let mut role = if role == JoinRole::Voter { MemberRole::Voter } else { MemberRole::Learner };
    let mut warnings = Vec::new();
    if state.has(Feature::VoterRules) && role == MemberRole::Voter && voters(state) >= VOTERS_MAX {
        role = MemberRole::Learner;
        warnings.push(Warning::remark(format!(
            "\"{name}\" joined as a learner, because the cluster has {VOTERS_MAX} voters"
        )));
    }
    let Some(facts) = &state.facts else { return Err(uninitialised()) };
    let mut facts = (**facts).clone();
    if Feature::UniqueMemberIds.is_in(facts.level) {
        facts.next_node_id = next_id(state, facts.next_node_id);
    }
    let id = facts.next_node_id;
    facts.next_node_id += 1;
    let former_labels = facts.former_labels.remove(name);
    state.facts = Some(Arc::new(facts));
    let mut labels = replaced.as_ref().map(|replaced| replaced.labels.clone()).or(former_labels).unwrap_or_default();
    // Or the next drain would count as finished at once. Older versions keep the label, and all states must be equal.
    if state.has(Feature::Losses) {
        labels.remove(Member::MOVE_QUEUE);
    }
    let mut member = Member {
        id,
        name: name.clone(),
        rpc_address: rpc_address.clone(),
        services: services.clone(),
        role,
        state: MemberState::Active,
        version: version.clone(),
        http_address: http_address.clone(),
        joined_at_ms: command.at_ms,
        weight: replaced.as_ref().map_or(crate::state::MEMBER_WEIGHT_DEFAULT, |replaced| replaced.weight),
        // The node sends these as soon as it runs.
        fqdn: String::new(),
        balancers: Vec::new(),
        public_keys: Some(public_key.clone()).filter(|key| !key.is_empty()).into_iter().collect(),
        labels,
    };
    let has_active = state.members.values().any(|found| found.value.state == MemberState::Active);
    if state.has(Feature::KeptLabels) && member.is_witness() && has_active {
        member.state = MemberState::Draining;
        member.labels.insert(Member::MOVE_QUEUE.to_owned(), Member::QUEUE_MOVES.to_owned());
    }
    warnings.extend(warn_of_addresses_that_relay(state, &member));
    put(&mut state.members, revision, id, member);
    warnings.extend(warn_of_even_voters(state));
    removed::forget(state, MachineKind::Node, name);
    let mut touched = vec![ObjectKey::Facts, ObjectKey::Member(id)];
    touched.extend((!has_secret).then(|| ObjectKey::JoinToken(token_id.clone())));
    let mut what = format!("node {name} joined as {id}");
    if let Some(replaced) = replaced {
        touched.push(ObjectKey::Member(replaced.id));
        if replaced.name != *name {
            removed::keep_out(state, MachineKind::Node, &replaced.name);
        }
        touched.extend(forget_removed_members(state, (revision, command.at_ms), &[(replaced.id, &replaced.name)]));
        what.push_str(&format!(", replacing node {} ({})", replaced.name, replaced.id));
    }
    Ok(Done { touched: each_once(touched), assigned: Some(id), what, warnings, ..Done::default() })
}

/// The next id whose part in message ids no member has, so that no two members create the same message id.
fn next_id(state: &ClusterState, mut id: u64) -> u64 {
    // There are far fewer members than values of that part.
    while state.members.keys().any(|used| used & MESSAGE_ID_BITS == id & MESSAGE_ID_BITS) {
        id += 1;
    }
    id
}

fn voters(state: &ClusterState) -> usize {
    state.members.values().filter(|found| found.value.role == MemberRole::Voter).count()
}

/// An even number of voters survives no more failures than one fewer. Two are normal while a cluster grows.
fn warn_of_even_voters(state: &ClusterState) -> Option<Warning> {
    let voters = voters(state);
    (state.has(Feature::VoterRules) && voters > 2 && voters.is_multiple_of(2)).then(|| {
        Warning::remark(format!("{voters} voters survive no more failures than {}", voters - 1))
            .remedy("add one, or make one a learner", command!("posthousectl node set NAME --role learner"))
    })
}

pub(in crate::state) fn remove_member(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    name: &str,
) -> Result<Done, Refusal> {
    let Some(found) = state.members.values().find(|found| found.value.name == name) else {
        return Err(not_found("PH-NODE-001", "node", name, "node list"));
    };
    check_revision(Some(found), command, "node", name)?;
    let id = found.value.id;
    if found.value.role == MemberRole::Voter && voters(state) == 1 {
        return Err(denied(
            "PH-NODE-011",
            format!("\"{name}\" is the last voter"),
            "without a voter the configuration is lost",
            "to give up the cluster, stop its machines and delete their data directories",
        ));
    }
    Arc::make_mut(&mut state.members).remove(&id);
    let warnings = warn_of_even_voters(state).into_iter().collect();
    let mut done = one(ObjectKey::Member(id), AuditEvent::RemovedNode { name: name.to_owned(), id }.to_string());
    done.touched.extend(forget_removed_members(state, (revision, command.at_ms), &[(id, name)]));
    done.touched.extend(removed::keep_out(state, MachineKind::Node, name));
    done.touched = each_once(done.touched);
    Ok(Done { warnings, ..done })
}

/// Changes role and labels of a node.
pub(in crate::state) fn set_member(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    name: &str,
    role: Option<MemberRole>,
    labels: &[(String, Option<String>)],
) -> Result<Done, Refusal> {
    let Some(found) = state.members.values().find(|found| found.value.name == name) else {
        return Err(not_found("PH-NODE-001", "node", name, "node list"));
    };
    check_revision(Some(found), command, "node", name)?;
    let mut member = found.value.clone();
    let mut done = Vec::new();
    if let Some(role) = role.filter(|role| *role != member.role) {
        match role {
            MemberRole::Voter if voters(state) >= VOTERS_MAX => {
                return Err(denied(
                    "PH-NODE-012",
                    format!("the cluster has {VOTERS_MAX} voters already"),
                    "more voters make each change slower",
                    "make another node a learner first: posthousectl node set NAME --role learner",
                ));
            }
            MemberRole::Learner if voters(state) == 1 => {
                return Err(denied(
                    "PH-NODE-011",
                    format!("\"{name}\" is the last voter"),
                    "without a voter the configuration cannot be changed",
                    "make another node a voter first: posthousectl node set NAME --role voter",
                ));
            }
            MemberRole::Voter => done.push("is a voter".to_owned()),
            MemberRole::Learner => done.push("is a learner".to_owned()),
        }
        member.role = role;
    }
    for (label, value) in labels {
        done.extend(set_label(&mut member.labels, label, value.as_deref())?);
    }
    if member == found.value {
        return Ok(Done::default());
    }
    let id = member.id;
    put(&mut state.members, revision, id, member);
    let warnings = if role.is_some() { warn_of_even_voters(state).into_iter().collect() } else { Vec::new() };
    Ok(Done { warnings, ..one(ObjectKey::Member(id), format!("node {name} {}", done.join(", "))) })
}

/// Sets or removes a label. Returns what was done, for the history.
fn set_label(
    labels: &mut BTreeMap<String, String>,
    label: &str,
    value: Option<&str>,
) -> Result<Option<String>, Refusal> {
    let is_word = |text: &str| {
        (1..=LABEL_LENGTH_MAX).contains(&text.len())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let refused = |cause: String| invalid("PH-NODE-013", "the label is not valid", cause, "write it as site=north");
    if let Some(wrong) = [Some(label), value].into_iter().flatten().find(|text| !is_word(text)) {
        let cause = format!("\"{wrong}\" is not a word of 1 to {LABEL_LENGTH_MAX} letters, digits, '-', '_' and '.'");
        return Err(refused(cause));
    }
    let before = match value {
        Some(value) => labels.insert(label.to_owned(), value.to_owned()),
        None => labels.remove(label),
    };
    if labels.len() > LABELS_MAX {
        return Err(refused(format!("a node has at most {LABELS_MAX} labels")));
    }
    Ok((before.as_deref() != value).then(|| match value {
        Some(value) => format!("has label {label}={value}"),
        None => format!("has no label {label}"),
    }))
}

pub(in crate::state) fn put_identity_key(
    state: &mut ClusterState,
    revision: u64,
    holder: &KeyHolder,
    key: &str,
) -> Result<Done, Refusal> {
    let add = |keys: &mut Vec<String>| {
        keys.retain(|known| known != key);
        keys.insert(0, key.to_owned());
        keys.truncate(KEYS_MAX);
    };
    match holder {
        KeyHolder::Member(id) => {
            let Some(found) = state.members.get(id) else {
                return Err(not_found("PH-NODE-001", "node", &id.to_string(), "node list"));
            };
            let mut member = found.value.clone();
            add(&mut member.public_keys);
            if member == found.value {
                return Ok(Done::default());
            }
            let what = format!("node {} has a new key", member.name);
            put(&mut state.members, revision, *id, member);
            Ok(one(ObjectKey::Member(*id), what))
        }
        KeyHolder::Front(name) => {
            let Some(found) = state.fronts.get(name) else {
                return Err(not_found("PH-FRONT-001", "front", name, "front list"));
            };
            let mut front = found.value.clone();
            add(&mut front.public_keys);
            if front == found.value {
                return Ok(Done::default());
            }
            put(&mut state.fronts, revision, name.clone(), front);
            Ok(one(ObjectKey::Front(name.clone()), format!("front {name} has a new key")))
        }
    }
}

pub(in crate::state) fn update_member(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
) -> Result<Done, Refusal> {
    let Change::UpdateMember { id, rpc_address, services, version, http_address, fqdn, balancers } = &command.change
    else {
        return Ok(Done::default());
    };
    let Some(found) = state.members.get(id) else {
        return Err(not_found("PH-NODE-001", "node", &id.to_string(), "node list"));
    };
    let mut member = found.value.clone();
    member.rpc_address.clone_from(rpc_address);
    member.services.clone_from(services);
    member.version.clone_from(version);
    member.http_address.clone_from(http_address);
    member.fqdn.clone_from(fqdn);
    member.balancers.clone_from(balancers);
    if member == found.value {
        return Ok(Done::default());
    }
    let what = format!("node {} announced its addresses and version {version}", member.name);
    let warnings = warn_of_addresses_that_relay(state, &member);
    put(&mut state.members, revision, *id, member);
    Ok(Done { warnings, ..one(ObjectKey::Member(*id), what) })
}

pub(in crate::state) fn set_member_state(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    name: &str,
    wanted: MemberState,
    force: bool,
) -> Result<Done, Refusal> {
    let Some(found) = state.members.values().find(|found| found.value.name == name) else {
        return Err(not_found("PH-NODE-001", "node", name, "node list"));
    };
    check_revision(Some(found), command, "node", name)?;
    if found.value.state == wanted {
        return Ok(Done::default());
    }
    let others = state.members.values().map(|other| &other.value);
    let active = others.filter(|other| other.name != name && other.state == MemberState::Active).count();
    if wanted == MemberState::Draining && active == 0 && !force {
        return Err(denied(
            "PH-NODE-003",
            format!("\"{name}\" is the last active node"),
            "if it is drained, no node accepts new connections",
            "resume another node first, or use --force",
        ));
    }
    let mut member = found.value.clone();
    member.state = wanted;
    let id = member.id;
    put(&mut state.members, revision, id, member);
    Ok(one(ObjectKey::Member(id), format!("node {name} is {}", wanted.as_str())))
}

pub(in crate::state) fn add_front(state: &mut ClusterState, command: &Command, revision: u64) -> Result<Done, Refusal> {
    let (change, has_secret) = admission(command);
    let Change::AddFront { token_id, secret_sha256, name, source_addresses, key, http_address, public_key } = change
    else {
        return Ok(Done::default());
    };
    if has_secret {
        removed::refuse(state, MachineKind::Front, name)?;
    } else {
        use_token(state, command, token_id, secret_sha256, &[JoinRole::Front])?;
    }
    // A front that has lost its disk replaces itself.
    let is_same = |known: &FrontMember| source_addresses.iter().all(|one| known.source_addresses.contains(one));
    if state.fronts.get(name).is_some_and(|found| !has_secret || !is_same(&found.value)) {
        let allow =
            if has_secret { format!(", and {}", command!("posthousectl front allow", name)) } else { String::new() };
        return Err(denied(
            "PH-FRONT-003",
            format!("a front named \"{name}\" has joined already"),
            "its signing key stays valid until it is removed",
            format!("choose another name, or first: {}{allow}", command!("posthousectl front remove", name)),
        ));
    }
    refuse_addresses_that_relay(state, source_addresses, &format!("front {name}"))?;
    let front = FrontMember {
        name: name.clone(),
        source_addresses: source_addresses.clone(),
        keys: vec![key.clone()],
        http_address: http_address.clone(),
        signs_with: String::new(),
        state: MemberState::Active,
        joined_at_ms: command.at_ms,
        public_keys: Some(public_key.clone()).filter(|key| !key.is_empty()).into_iter().collect(),
    };
    put(&mut state.fronts, revision, name.clone(), front);
    let mut done = one(ObjectKey::Front(name.clone()), format!("front {name} joined"));
    done.touched.extend((!has_secret).then(|| ObjectKey::JoinToken(token_id.clone())));
    done.touched.extend(removed::forget(state, MachineKind::Front, name));
    Ok(done)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::Outcome;
    use crate::state::tests::{cluster, join_as as join, refusal, run, through_a_snapshot};

    fn warnings(outcome: Outcome) -> Vec<String> {
        match outcome {
            Outcome::Applied { warnings, .. } => warnings,
            Outcome::Refused(refusal) => panic!("{refusal:?}"),
        }
    }

    #[test]
    fn the_secret_admits_no_name_that_was_removed() {
        let mut state = cluster(3);
        let by_secret = |name| Change::AdmitBySecret(Box::new(join(name, None)));
        let allow = |kind| Change::AllowAgain { kind, name: "n3".to_owned() };
        run(&mut state, 10, Change::RemoveMember { name: "n3".to_owned() });
        run(&mut state, 11, allow(MachineKind::Front));
        assert_eq!(through_a_snapshot(&state).digest, state.digest);
        assert_eq!(refusal(run(&mut through_a_snapshot(&state), 12, by_secret("n3"))).code, "PH-JOIN-011");
        let mut by_token = state.clone();
        warnings(run(&mut by_token, 12, join("n3", None)));
        assert!(!by_token.keeps_out(MachineKind::Node, "n3"));
        warnings(run(&mut by_token, 13, join("n4", Some("n2"))));
        assert_eq!(refusal(run(&mut by_token, 14, by_secret("n2"))).code, "PH-JOIN-011");
        run(&mut state, 12, allow(MachineKind::Node));
        warnings(run(&mut state, 13, by_secret("n3")));
        assert_eq!(through_a_snapshot(&state).digest, state.digest);
    }

    #[test]
    fn a_replacement_may_have_the_same_name() {
        let mut state = cluster(3);
        run(&mut state, 8, Change::SetMemberWeight { name: "n3".to_owned(), weight: 7 });
        assert_eq!(refusal(run(&mut state, 9, join("n3", None))).code, "PH-NODE-002");
        assert_eq!(refusal(run(&mut state, 9, join("n4", Some("n9")))).code, "PH-NODE-001");
        let Change::AddMember { token_id, secret_sha256, name, rpc_address, services, version, http_address, .. } =
            join("n3", None)
        else {
            unreachable!()
        };
        let replaces = Some("n3".to_owned());
        let public_key = "its new key".to_owned();
        run(
            &mut state,
            9,
            Change::AddMember {
                token_id,
                secret_sha256,
                name,
                rpc_address,
                services,
                version,
                http_address,
                replaces,
                public_key,
            },
        );
        assert_eq!(state.members.keys().copied().collect::<Vec<_>>(), [1, 2, 4]);
        assert_eq!(state.member_named("n3").unwrap().weight, 7);
        assert!(state.is_member("n3", "its new key") && !state.is_member("n3", "key of n3"));
        assert_eq!(through_a_snapshot(&state).digest, state.digest);
    }

    #[test]
    fn a_removed_node_is_no_member() {
        let mut state = cluster(3);
        let remove = |name: &str| Change::RemoveMember { name: name.to_owned() };
        assert!(state.is_member("n3", "key of n3"));
        run(&mut state, 9, remove("n3"));
        assert!(!state.is_member("n3", "key of n3"));
        assert_eq!(refusal(run(&mut state, 10, remove("n3"))).code, "PH-NODE-001");
        run(&mut state, 10, remove("n2"));
        assert_eq!(refusal(run(&mut state, 11, remove("n1"))).code, "PH-NODE-011");
    }

    #[test]
    fn a_member_without_a_known_key_is_known_by_name() {
        let state = cluster(1);
        assert!(state.is_member("n1", "any key") && !state.is_member("n2", "any key"));
    }

    #[test]
    fn the_eighth_voter_joins_as_a_learner() {
        let mut state = cluster(7);
        let warned = warnings(run(&mut state, 20, join("n8", None)));
        assert!(warned[0].contains("learner"), "{warned:?}");
        assert_eq!(state.member_named("n8").unwrap().role, MemberRole::Learner);
        let set = |name: &str, role| Change::SetMember { name: name.to_owned(), role: Some(role), labels: vec![] };
        assert_eq!(refusal(run(&mut state, 21, set("n8", MemberRole::Voter))).code, "PH-NODE-012");
        let warned = warnings(run(&mut state, 21, set("n7", MemberRole::Learner)));
        assert!(warned[0].contains("6 voters survive no more failures than 5"), "{warned:?}");
        assert!(warnings(run(&mut state, 22, set("n8", MemberRole::Voter))).is_empty());
    }

    #[test]
    fn a_replacement_has_not_moved_its_queue() {
        for (level, expected) in [(3, &[Member::MOVE_QUEUE, "site"][..]), (4, &["site"])] {
            let mut state = cluster(3);
            Arc::make_mut(state.facts.as_mut().unwrap()).level = level;
            let mut state = through_a_snapshot(&state);
            let labels = [Member::MOVE_QUEUE, "site"].map(|key| (key.to_owned(), Some(Member::QUEUE_MOVED.to_owned())));
            run(&mut state, 8, Change::SetMember { name: "n3".to_owned(), role: None, labels: labels.into() });
            run(&mut state, 9, join("n4", Some("n3")));
            assert_eq!(Vec::from_iter(state.member_named("n4").unwrap().labels.keys()), expected);
        }
    }

    #[test]
    fn the_replacement_of_a_witness_is_drained() {
        for (level, value, is_drained) in [(4, "yes", false), (5, "no", false), (5, "yes", true)] {
            let mut state = cluster(3);
            Arc::make_mut(state.facts.as_mut().unwrap()).level = level;
            let mut state = through_a_snapshot(&state);
            let labels = vec![(Member::WITNESS.to_owned(), Some(value.to_owned()))];
            run(&mut state, 8, Change::SetMember { name: "n3".to_owned(), role: None, labels });
            run(&mut state, 9, join("n4", Some("n3")));
            assert_eq!(state.member_named("n4").unwrap().moves_queue(), is_drained, "{level} {value}");
        }
    }

    #[test]
    fn labels_are_set_and_removed() {
        let mut state = cluster(2);
        let set = |label: &str, value: Option<&str>| Change::SetMember {
            name: "n2".to_owned(),
            role: None,
            labels: vec![(label.to_owned(), value.map(str::to_owned))],
        };
        run(&mut state, 9, set("site", Some("north")));
        assert_eq!(state.member_named("n2").unwrap().labels["site"], "north");
        assert_eq!(state.audit[&9].what, "node n2 has label site=north");
        assert!(matches!(run(&mut state, 10, set("site", Some("north"))), Outcome::Applied { changed: false, .. }));
        for (label, value) in [("", None), ("site", Some("")), ("a b", None), ("site", Some("north=1"))] {
            assert_eq!(refusal(run(&mut state, 10, set(label, value))).code, "PH-NODE-013");
        }
        run(&mut state, 10, set("site", None));
        assert!(state.member_named("n2").unwrap().labels.is_empty());
    }

    #[test]
    fn the_key_before_a_renewal_stays_valid() {
        let mut state = cluster(2);
        let renew = |key: &str| Change::PutIdentityKey { holder: KeyHolder::Member(2), key: key.to_owned() };
        for (revision, key) in [(9, "second"), (10, "second"), (11, "third")] {
            run(&mut state, revision, renew(key));
        }
        assert_eq!(state.member_named("n2").unwrap().public_keys, ["third", "second"]);
        assert!(!state.is_member("n2", "key of n2"));
    }

    #[test]
    fn ids_of_members_differ_in_message_ids() {
        let mut state = cluster(2);
        let facts = Arc::make_mut(state.facts.as_mut().unwrap());
        facts.next_node_id = 1025;
        run(&mut state, 9, join("n3", None));
        assert_eq!(state.member_named("n3").unwrap().id, 1027);
    }
}
