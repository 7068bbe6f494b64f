//! `apply` makes every change of the replicated state. It is a pure function of state and command, so each node makes
//! or refuses a change alike.

use std::sync::Arc;

use posthouse_smtp::mail::Domain;

use super::MachineKind;
use super::changes::authority::put_authority;
use super::changes::configured;
use super::changes::connectors::{
    add_allowlist_entries, check_certificate_name, delete_connector, put_connector, refuse_addresses_that_relay,
    remove_allowlist_entries, warn_of_lost_postmasters, warn_of_missing_certificates,
};
use super::changes::machine_contexts;
use super::changes::members::{
    add_front, add_member, put_identity_key, remove_member, set_member, set_member_state, update_member,
};
use super::changes::queue_rules;
use super::changes::refresh_token;
use super::changes::removed;
use super::changes::shadow;
use super::changes::sign_ins;
use super::changes::virtual_ips;
use super::changes::{address_maps, administrators};
use super::changes::{atomic, many_connectors, narrow};
use super::changes::{dkim, fronts, losses, missing};
use super::changes::{last_admin, withdrawal};
use super::history;
use super::kinds::request_keys;
use super::kinds::{self, alerts, changes_of_rows, directories};
use super::refusals::{denied, exists, invalid, missing_from, not_found, revision_moved, uninitialised};
use super::settings;
use super::warnings::routes::{warn_of_changed_route, warn_of_missing_route, warn_of_twin_route};
use super::{
    AUDIT_RECORDS_MAX, AcceptedDomain, Administrator, AuditEvent, AuditRecord, AuditVerb, CertificateName, Change,
    ClusterState, Command, HISTORY_OBJECTS_PER_CHANGE_MAX, NewCluster, ObjectKey, Objects, Outcome, Refusal, RelayGain,
    Versioned,
};
use crate::advice::{Warning, command};
use crate::route::SendConnector;
use crate::state::Feature;

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The answer to the request.
    pub outcome: Outcome,
    /// The objects to write to disk, or to delete there if they no longer exist.
    pub touched: Vec<ObjectKey>,
}

/// The result of a change that was not refused.
#[derive(Default)]
pub(super) struct Done {
    pub(super) touched: Vec<ObjectKey>,
    pub(super) warnings: Vec<Warning>,
    pub(super) gains: Vec<RelayGain>,
    pub(super) assigned: Option<u64>,
    /// For the audit record, which is part of the state: nodes of all versions must write the same text.
    pub(super) what: String,
}

/// For [`Done::touched`]: the digest must count each object once.
pub(super) fn each_once(mut keys: Vec<ObjectKey>) -> Vec<ObjectKey> {
    keys.sort();
    keys.dedup();
    keys
}

/// Applies `command` at `revision` (its log index).
///
/// A refusal is an [`Outcome`], not an error, and leaves the state unchanged.
pub fn apply(state: &mut ClusterState, command: &Command, revision: u64) -> Applied {
    let before = state.clone();
    let mut done = match Change::run(state, command, revision) {
        Ok(done) => done,
        Err(refused) => {
            *state = before;
            return Applied { outcome: Outcome::Refused(refused), touched: Vec::new() };
        }
    };
    machine_contexts::end(state, &before, command, revision, &mut done);
    let Done { mut touched, mut warnings, gains, assigned, what } = done;
    if touched.is_empty() {
        let outcome = Outcome::applied(false, warnings, gains, assigned);
        return Applied { outcome, touched };
    }
    configured::note(state, &mut touched);
    touched.extend(history::remember(state, &before, &touched, revision));
    touched.extend(administrators::withdraw_roles(state, &before.settings, revision));
    if state.history.get(&revision).is_some_and(|record| !record.is_complete()) {
        warnings.push(Warning::remark(format!(
            "history rollback cannot undo this change: it has more than {HISTORY_OBJECTS_PER_CHANGE_MAX} ranges"
        )));
    }
    let outcome = Outcome::applied(true, warnings, gains, assigned);
    // Changes without a text, such as of sessions, happen all day. They would push those of administrators out of the
    // audit log.
    let is_routine = matches!(
        command.change,
        Change::PutSignIn(_)
            | Change::EndSignIn { .. }
            | Change::PutOpenWarnings { .. }
            | Change::PutRefreshToken { .. }
            | Change::PutAccounts(_)
            | Change::SetFence { .. }
            | Change::NoteLostData { .. }
            | Change::NoteMissing { .. }
    );
    if !(is_routine && what.is_empty()) {
        touched.extend(record(state, command, revision, what));
    }
    for key in &touched {
        let old = before.encode_object(key);
        state.digest.replace(key, old.as_deref(), state.encode_object(key).as_deref());
    }
    Applied { outcome, touched }
}

/// Adds the audit record and deletes the oldest ones over the limit.
fn record(state: &mut ClusterState, command: &Command, revision: u64, what: String) -> Vec<ObjectKey> {
    let accepted_risk = command.accept_risk && state.has(Feature::NotedRisks);
    let audit = Arc::make_mut(&mut state.audit);
    let record = AuditRecord {
        revision,
        at_ms: command.at_ms,
        who: command.who.clone(),
        from: command.from.clone(),
        what,
        reason: command.reason.clone(),
        accepted_risk,
    };
    audit.insert(revision, Arc::new(record));
    let mut touched = vec![ObjectKey::Audit(revision)];
    while audit.len() > AUDIT_RECORDS_MAX {
        if let Some((oldest, _)) = audit.pop_first() {
            touched.push(ObjectKey::Audit(oldest));
        }
    }
    touched
}

impl Change {
    pub(super) fn run(state: &mut ClusterState, command: &Command, revision: u64) -> Result<Done, Refusal> {
        if state.facts.is_none() && !matches!(command.change, Self::InitCluster(_)) {
            return Err(uninitialised());
        }
        match &command.change {
            Self::InitCluster(new) => init_cluster(state, command, revision, new),
            Self::PutConnector { create, connector, ranges } => {
                put_connector(state, command, revision, *create, connector, ranges.as_deref())
            }
            Self::ChangeConnectors { changes } => many_connectors::change(state, command, revision, changes),
            Self::Atomic { changes } => atomic::change(state, command, revision, changes),
            Self::DeleteConnector { name } => delete_connector(state, command, name),
            Self::AddAllowlistEntries { connector, entries } => {
                add_allowlist_entries(state, command, revision, connector, entries)
            }
            Self::RemoveAllowlistEntries { connector, ranges } => {
                remove_allowlist_entries(state, command, connector, ranges)
            }
            Self::NarrowAllowlistEntry { connector, range, addresses, expires_at_ms } => {
                narrow::narrow(state, command, revision, connector, range, addresses, *expires_at_ms)
            }
            Self::Rollback { to, object } => history::roll_back(state, command, revision, *to, object.as_deref()),
            Self::Undo { revision: undone } => history::undo(state, command, revision, *undone),
            Self::PutDomain { create, domain } => put_domain(state, command, revision, *create, domain),
            Self::DeleteDomain { name } => {
                let before = state.clone();
                delete(&mut state.domains, command, name, "accepted domain", "PH-DOM-001", "domain list")?;
                let done = audited(AuditVerb::Deleted, ObjectKey::Domain(name.clone()));
                Ok(Done { warnings: warn_of_lost_postmasters(&before, state), ..done })
            }
            Self::PutAddressRules { kind, rules } => address_maps::change(state, command, revision, *kind, rules),
            changes_of_rows!() => kinds::run(state, command, revision),
            Self::PutOpenWarnings { alert, warnings } => alerts::put_open(state, revision, alert, warnings),
            Self::PutAccounts(changes) => directories::put_accounts(state, revision, changes),
            Self::ForgetAccounts { directory, account } => {
                directories::forget(state, revision, directory, account.as_deref())
            }
            Self::PutRoute { create, route } => put_route(state, command, revision, *create, route),
            Self::DeleteRoute { name } => {
                let warnings = warn_of_changed_route(state, name, None);
                delete(&mut state.routes, command, name, "route", "PH-ROUTE-001", "route list")?;
                let done = audited(AuditVerb::Deleted, ObjectKey::Route(name.clone()));
                Ok(Done { warnings, ..done })
            }
            Self::CreateCredentials { credentials } => create_credentials(state, command, revision, credentials),
            Self::PutCredential { create, credential } => put_credential(state, command, revision, *create, credential),
            Self::DeleteCredential { user } => {
                delete(&mut state.credentials, command, user, "credential", "PH-CRED-001", "credential list")?;
                Ok(audited(AuditVerb::Deleted, ObjectKey::Credential(user.clone())))
            }
            Self::PutCertificate { certificate } => {
                let (name, before) = (certificate.name.clone(), state.clone());
                put(&mut state.certificates, revision, name.clone(), Arc::new(certificate.clone()));
                let done = audited(AuditVerb::Stored, ObjectKey::Certificate(name.clone()));
                Ok(Done { warnings: warn_of_missing_certificates(&before, state), ..done })
            }
            Self::PutRequestKey { name, key } => request_keys::put(state, revision, name, key),
            Self::DeleteCertificate { name } => delete_certificate(state, command, name),
            Self::PutClientAuthorities { pem } => settings::put_client_authorities(state, command, revision, pem),
            Self::SetDailyBackup { sealed_passphrase } => {
                settings::set_daily_backup(state, command, revision, sealed_passphrase)
            }
            Self::ChangeVirtualIps(change) => virtual_ips::change(state, command, revision, change),
            Self::CreateJoinToken { token } => {
                // Delete used and expired tokens here, so that the list stays short.
                let tokens = Arc::make_mut(&mut state.join_tokens);
                let stale: Vec<String> = tokens
                    .iter()
                    .filter(|(_, kept)| kept.value.uses_left == 0 || kept.value.expires_at_ms <= command.at_ms)
                    .map(|(id, _)| id.clone())
                    .collect();
                stale.iter().for_each(|id| drop(tokens.remove(id)));
                put(&mut state.join_tokens, revision, token.id.clone(), token.clone());
                let mut done = one(
                    ObjectKey::JoinToken(token.id.clone()),
                    format!("created join token {} for a {}", token.id, token.role.as_str()),
                );
                done.touched.extend(stale.into_iter().map(ObjectKey::JoinToken));
                Ok(done)
            }
            Self::RevokeJoinToken { id } => {
                delete(&mut state.join_tokens, command, id, "join token", "PH-JOIN-002", "cluster join-token list")?;
                Ok(one(ObjectKey::JoinToken(id.clone()), format!("revoked join token {id}")))
            }
            Self::AddMember { .. } => add_member(state, command, revision),
            Self::AdmitBySecret(change) => match **change {
                Self::AddFront { .. } => add_front(state, command, revision),
                _ => add_member(state, command, revision),
            },
            Self::AllowAgain { kind, name } => Ok(removed::allow_again(state, *kind, name)),
            Self::SettleLosses { disks, is_accepted, missing } => {
                Ok(losses::settle(state, disks, missing, *is_accepted))
            }
            Self::NoteLostData { node_id, has_gone_back } => {
                Ok(missing::note_lost_data(state, revision, *node_id, *has_gone_back))
            }
            Self::NoteMissing { before, missing } => Ok(missing::note_missing(state, before, missing)),
            Self::UpdateMember { .. } => update_member(state, command, revision),
            Self::RemoveMember { name } => remove_member(state, command, revision, name),
            Self::SetMember { name, role, labels } => set_member(state, command, revision, name, *role, labels),
            Self::PutIdentityKey { holder, key } => put_identity_key(state, revision, holder, key),
            Self::SetMemberState { name, state: wanted, force } => {
                set_member_state(state, command, revision, name, *wanted, *force)
            }
            Self::SetMemberWeight { name, weight } => {
                let id = fronts::set_member_weight(state, command, revision, name, *weight)?;
                Ok(one(ObjectKey::Member(id), format!("node {name} has weight {weight}")))
            }
            Self::SetFrontState { name, .. }
            | Self::AddFrontKey { name, .. }
            | Self::SignWithFrontKey { name, .. }
            | Self::RetireFrontKeys { name, .. } => {
                let what = fronts::change(state, command, revision)?;
                Ok(what.map(|what| one(ObjectKey::Front(name.clone()), what)).unwrap_or_default())
            }
            Self::AddFront { .. } => add_front(state, command, revision),
            Self::UpdateFront { name, source_addresses, http_address } => {
                let Some(found) = state.fronts.get(name) else {
                    return Err(not_found("PH-FRONT-001", "front", name, "front list"));
                };
                let mut front = found.value.clone();
                front.source_addresses.clone_from(source_addresses);
                front.http_address.clone_from(http_address);
                if front == found.value {
                    return Ok(Done::default());
                }
                refuse_addresses_that_relay(state, source_addresses, &format!("front {name}"))?;
                put(&mut state.fronts, revision, name.clone(), front);
                Ok(one(ObjectKey::Front(name.clone()), format!("front {name} dials from new addresses")))
            }
            Self::RemoveFront { name } => {
                delete(&mut state.fronts, command, name, "front", "PH-FRONT-001", "front list")?;
                let mut done = one(ObjectKey::Front(name.clone()), format!("removed front {name}"));
                done.touched.extend(removed::keep_out(state, MachineKind::Front, name));
                Ok(done)
            }
            Self::AddQueueRule { rule } => queue_rules::add(state, command, revision, rule),
            Self::CancelQueueRule { id } => queue_rules::cancel(state, command, *id),
            Self::SetSettings { values } => settings::set(state, command, revision, values),
            Self::RaiseLevel { level, administrators } => {
                Ok(raise_level(state, command, revision, *level, administrators))
            }
            Self::PutAuthority(new) => put_authority(state, revision, new),
            Self::PutAdministrator { create, administrator } => {
                administrators::put(state, command, revision, *create, administrator)
            }
            Self::DeleteAdministrator { name } => administrators::delete(state, command, name),
            Self::Withdraw(wanted) => withdrawal::withdraw(state, command, revision, wanted),
            Self::ByAdmin(change) => last_admin::by_admin(state, command, revision, change),
            Self::PutSignIn(new) => sign_ins::put(state, command, revision, new),
            Self::EndSignIn { sha256 } => Ok(sign_ins::end(state, sha256)),
            Self::PutDkim { dkim } => dkim::put(state, command, revision, dkim),
            Self::DeleteDkim { domain } => dkim::delete(state, command, domain),
            Self::PutRefreshToken { route, token } => refresh_token::put(state, command, revision, route, token),
            Self::SetShadow { primary, epoch, spool_id, shadow } => {
                shadow::set_shadow(state, command, revision, (*primary, *epoch), spool_id, *shadow)
            }
            Self::CompleteShadow { primary, epoch, spool_id, shadow } => {
                shadow::complete_shadow(state, command, revision, (*primary, *epoch), spool_id, *shadow)
            }
            Self::SetFence { primary, epoch, is_fenced } => {
                shadow::set_fence(state, command, revision, (*primary, *epoch), *is_fenced)
            }
            Self::StartTakeover { primary, epoch, successor, reason, spool_id } => {
                let successor = (*successor, *reason);
                shadow::start_takeover(state, command, revision, (*primary, *epoch), successor, spool_id)
            }
            Self::FinishTakeover { primary, epoch } => {
                shadow::finish_takeover(state, command, revision, *primary, *epoch)
            }
        }
    }
}

pub(super) fn one(key: ObjectKey, what: String) -> Done {
    Done { touched: vec![key], what, ..Done::default() }
}

/// A change of one object that the audit log names by its key.
pub(super) fn audited(verb: AuditVerb, key: ObjectKey) -> Done {
    let what = AuditEvent::object(verb, &key).to_string();
    one(key, what)
}

pub(super) fn put<K: Ord + Clone, V: Clone>(objects: &mut Objects<K, V>, revision: u64, key: K, value: V) {
    Arc::make_mut(objects).insert(key, Versioned { revision, value });
}

/// Refuses a change made for another revision of the object.
pub(super) fn check_revision<V>(
    found: Option<&Versioned<V>>,
    command: &Command,
    noun: &str,
    name: &str,
) -> Result<(), Refusal> {
    let actual = found.map(|found| found.revision);
    match command.if_revision {
        Some(wanted) if actual.unwrap_or(0) != wanted => Err(revision_moved(noun, name, wanted, actual)),
        _ => Ok(()),
    }
}

pub(super) fn delete<V: Clone>(
    objects: &mut Objects<String, V>,
    command: &Command,
    name: &str,
    noun: &str,
    code: &str,
    list: &'static str,
) -> Result<(), Refusal> {
    let Some(found) = objects.get(name) else { return Err(not_found(code, noun, name, list)) };
    check_revision(Some(found), command, noun, name)?;
    Arc::make_mut(objects).remove(name);
    Ok(())
}

/// Checks whether the object exists, and at which revision, as the request expects.
pub(super) fn check_put<V>(
    found: Option<&Versioned<V>>,
    command: &Command,
    create: bool,
    noun: &str,
    name: &str,
    (missing, taken, verb): (&str, &str, &'static str),
) -> Result<(), Refusal> {
    // A create with `if_revision` 0 gets the clearer refusal "exists", not "has changed".
    match (create, found) {
        (true, Some(found)) => Err(exists(
            taken,
            noun,
            name,
            found.revision,
            &command!("posthousectl").words(verb).words("set").value(name),
        )),
        (false, None) => Err(missing_from(missing, noun, name, &command!("posthousectl").words(verb).words("list"))),
        _ => check_revision(found, command, noun, name),
    }
}

fn init_cluster(state: &mut ClusterState, command: &Command, revision: u64, new: &NewCluster) -> Result<Done, Refusal> {
    let NewCluster { facts, member, connectors, certificate, administrators } = new;
    if let Some(facts) = &state.facts {
        return Err(denied(
            "PH-RAFT-005",
            format!("this node belongs to cluster \"{}\" already", facts.name),
            "cluster init runs once, on one node",
            "join more nodes with: posthousectl cluster join-token create",
        ));
    }
    state.facts = Some(Arc::new(facts.clone()));
    put(&mut state.members, revision, member.id, member.clone());
    put(&mut state.certificates, revision, certificate.name.clone(), Arc::new(certificate.clone()));
    let mut touched =
        vec![ObjectKey::Facts, ObjectKey::Member(member.id), ObjectKey::Certificate(certificate.name.clone())];
    for (connector, ranges) in connectors {
        let done = put_connector(state, command, revision, true, connector, Some(ranges))?;
        touched.extend(done.touched);
    }
    for administrator in administrators {
        put(&mut state.administrators, revision, administrator.name.clone(), administrator.clone());
        touched.push(ObjectKey::Administrator(administrator.name.clone()));
    }
    let what = AuditEvent::CreatedCluster { cluster: facts.name.clone(), node: member.name.clone() }.to_string();
    Ok(Done { touched, what, ..Done::default() })
}

/// A cluster that has the level already stays as it is.
fn raise_level(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    level: u32,
    administrators: &[Administrator],
) -> Done {
    let Some(facts) = state.facts.as_mut().filter(|facts| facts.level < level) else { return Done::default() };
    let before = std::mem::replace(&mut Arc::make_mut(facts).level, level);
    if !Feature::LossSearch.is_in(before) {
        missing::begin(state, command.at_ms);
    }
    let mut done = one(ObjectKey::Facts, format!("raised the feature level to {level}"));
    for administrator in administrators {
        put(&mut state.administrators, revision, administrator.name.clone(), administrator.clone());
        done.touched.push(ObjectKey::Administrator(administrator.name.clone()));
    }
    done
}

/// Refused while a connector or route uses the certificate and no other matches its name: the connector would lose TLS,
/// and next hops that require a client certificate would refuse the route's messages.
fn delete_certificate(state: &mut ClusterState, command: &Command, name: &str) -> Result<Done, Refusal> {
    let Some(found) = state.certificates.get(name) else {
        let deleted = request_keys::remove(state, name);
        let done = deleted.map(|key| one(key, format!("deleted the request of certificate {name}")));
        return done.ok_or_else(|| not_found("PH-TLS-001", "certificate", name, "tls list"));
    };
    let needs = |wanted: &Option<String>| {
        wanted.as_deref().map(CertificateName::parse).is_some_and(|wanted| {
            let mut others = state.certificates.values().filter(|other| other.value.name != name);
            wanted.selects(&found.value) && !others.any(|other| wanted.selects(&other.value))
        })
    };
    let connectors = state.connectors.values().map(|found| &found.value);
    let connectors = connectors.filter(|connector| needs(&connector.tls_certificate_name));
    let routes = state.routes.values().map(|found| &found.value).filter(|route| needs(&route.tls_certificate_name));
    let users: Vec<(&str, &String)> = connectors
        .map(|connector| ("connector", &connector.name))
        .chain(routes.map(|route| ("route", &route.name)))
        .collect();
    if let Some((noun, first)) = users.first() {
        let users: Vec<String> = users.iter().map(|(noun, name)| format!("{noun} {name}")).collect();
        return Err(denied(
            "PH-TLS-004",
            format!("certificate \"{name}\" is in use"),
            format!("named by {}", users.join(", ")),
            format!(
                "name another first: {}",
                command!("posthousectl", noun, "set", first, "--tls-certificate-name NAME")
            ),
        ));
    }
    delete(&mut state.certificates, command, name, "certificate", "PH-TLS-001", "tls list")?;
    let mut done = audited(AuditVerb::Deleted, ObjectKey::Certificate(name.to_owned()));
    done.touched.extend(request_keys::remove(state, name));
    Ok(done)
}

fn put_domain(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    create: bool,
    domain: &AcceptedDomain,
) -> Result<Done, Refusal> {
    let name = &domain.name;
    let found = state.domains.get(name);
    check_put(found, command, create, "accepted domain", name, ("PH-DOM-001", "PH-DOM-002", "domain"))?;
    match Domain::parse(name) {
        Ok(parsed) if parsed.as_str() == name && !parsed.is_literal() => {}
        Ok(_) | Err(_) => {
            let cause = format!("\"{name}\" is not a domain name");
            let fix = "write it as corp.example, or *.corp.example with every subdomain";
            return Err(invalid("PH-DOM-003", "the accepted domain is not valid", cause, fix));
        }
    }
    if found.is_some_and(|found| found.value == *domain) {
        return Ok(Done::default());
    }
    let mut warnings: Vec<Warning> = warn_of_missing_route(state, domain).into_iter().collect();
    if domain.with_subdomains && !name.contains('.') {
        warnings.push(Warning::remark(format!(
            "mail to every domain below {name} is now accepted from any client: check that all of them are yours"
        )));
    }
    put(&mut state.domains, revision, name.clone(), domain.clone());
    Ok(Done { warnings, ..audited(AuditVerb::of_put(create), ObjectKey::Domain(name.clone())) })
}

fn put_route(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    create: bool,
    route: &SendConnector,
) -> Result<Done, Refusal> {
    let name = &route.name;
    let found = state.routes.get(name);
    check_put(found, command, create, "route", name, ("PH-ROUTE-001", "PH-ROUTE-002", "route"))?;
    route.check().map_err(|error| {
        invalid("PH-ROUTE-003", format!("route \"{name}\" is not valid"), error, "correct that setting")
    })?;
    check_certificate_name(state, route.tls_certificate_name.as_deref())?;
    if found.is_some_and(|found| *found.value == *route) {
        return Ok(Done::default());
    }
    let stored = Arc::new(route.clone());
    let mut warnings = warn_of_changed_route(state, name, Some(&stored));
    // While a copy of the state exists, storing a route copies all routes.
    let before = route.tls_certificate_name.is_some().then(|| state.clone());
    put(&mut state.routes, revision, name.clone(), stored);
    let done = audited(AuditVerb::of_put(create), ObjectKey::Route(name.clone()));
    warnings.extend(before.iter().flat_map(|before| warn_of_missing_certificates(before, state)));
    warnings.extend(warn_of_twin_route(state, route));
    Ok(Done { warnings, ..done })
}

fn create_credentials(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    credentials: &[crate::credential::Credential],
) -> Result<Done, Refusal> {
    let first = credentials.first().map(|credential| credential.user.clone()).unwrap_or_default();
    let what = AuditEvent::CreatedCredentials { count: credentials.len(), first }.to_string();
    let mut all = Done { what, ..Done::default() };
    for credential in credentials {
        let done = put_credential(state, command, revision, true, credential)?;
        all.touched.extend(done.touched);
        all.warnings.extend(done.warnings);
    }
    Ok(all)
}

fn put_credential(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    create: bool,
    credential: &crate::credential::Credential,
) -> Result<Done, Refusal> {
    let user = &credential.user;
    let found = state.credentials.get(user);
    check_put(found, command, create, "credential", user, ("PH-CRED-001", "PH-CRED-002", "credential"))?;
    credential.check().map_err(|error| {
        invalid("PH-CRED-003", format!("credential \"{user}\" is not valid"), error, "correct that setting")
    })?;
    if credential.is_group() && !state.directories.contains_key(&credential.directory) {
        return Err(not_found("PH-DIR-001", "directory", &credential.directory, "directory list"));
    }
    for name in &credential.connectors {
        if !state.connectors.contains_key(name) {
            return Err(not_found("PH-CONN-001", "connector", name, "connector list"));
        }
    }
    if found.is_some_and(|found| *found.value == *credential) {
        return Ok(Done::default());
    }
    let others = state.credentials.values().map(|found| &found.value).filter(|other| other.user != *user);
    let same = others.filter_map(|other| {
        let pattern = credential.certificates.iter().find(|pattern| other.certificates.contains(pattern))?;
        Some(format!("credential \"{}\" has the certificate {pattern} too: neither can log in with it", other.user))
    });
    let warnings = same.map(Warning::remark).collect();
    let mut done = Done { warnings, ..audited(AuditVerb::of_put(create), ObjectKey::Credential(user.clone())) };
    if let Some(before) = found.filter(|_| state.has(Feature::NotedLogins)) {
        done.what = AuditEvent::of_changed_login(&before.value, credential);
    }
    put(&mut state.credentials, revision, user.clone(), Arc::new(credential.clone()));
    Ok(done)
}
