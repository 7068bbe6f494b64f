//! Changes of receive connectors and their ranges. Ranges on one binding stay nested or disjoint, a change cannot open
//! a relay by accident, and addresses that gain relay are reported.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::advice::{Warning, WarningKind, command};
use crate::connector::{
    self, AuthMechanism, Binding, Guarded, RangeConflict, ReceiveConnector, Relation, RemoteIpRange, ShadowPolicy,
};
use crate::credential::Credential;
use crate::route::SendConnector;
use crate::state::Feature;
use crate::state::apply::{Done, audited, check_put, check_revision, delete, put};
use crate::state::refusals::{denied, invalid, missing_from, not_found};
use crate::state::warnings::exceptions::warn_of_exceptions;
use crate::state::warnings::logins::warn_of_unencrypted_logins;
use crate::state::warnings::lost_rights::warn_of_lost_rights;
use crate::state::warnings::relay_gains::{Gains, NEIGHBOURS, ends, gains, is_new_to, relaying_at, shut_out};
use crate::state::{
    AllowlistEntry, AuditEvent, AuditVerb, CertificateName, ClusterState, Command, Entries, Member, NEVER_MS,
    ObjectKey, Refusal, Versioned,
};

/// Most receive connectors in a cluster.
pub const CONNECTORS_MAX: usize = 10_000;
/// Most ranges in a cluster. Each node holds all of them in memory.
pub const ALLOWLIST_ENTRIES_MAX: usize = 2_000_000;

pub(in crate::state) fn put_connector(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    create: bool,
    connector: &ReceiveConnector,
    ranges: Option<&[RemoteIpRange]>,
) -> Result<Done, Refusal> {
    let name = &connector.name;
    let found = state.connectors.get(name);
    check_put(found, command, create, "connector", name, ("PH-CONN-001", "PH-CONN-002", "connector"))?;
    check_connector(state, connector)?;
    // Check only a new value: a domain deleted since must not block other changes.
    if found.is_none_or(|found| found.value.default_domain != connector.default_domain)
        && let Some(domain) = ineffective_default_domain(state, connector)
    {
        return Err(denied(
            "PH-CONN-007",
            format!("default_domain \"{domain}\" is not an accepted domain"),
            "any client may send to postmaster, and would relay to an outside address",
            format!(
                "choose one of posthousectl domain list, or first: {}",
                command!("posthousectl domain add", domain)
            ),
        ));
    }
    if create {
        check_count(state.connectors.len() + 1)?;
    }
    let old = state.allowlist.get(name).cloned().unwrap_or_default();
    let mut entries = old.clone();
    let mut touched = Vec::new();
    let (mut added, mut gone) = (Vec::new(), Vec::new());
    if let Some(ranges) = ranges {
        let wanted: BTreeSet<RemoteIpRange> = ranges.iter().copied().collect();
        gone.extend(old.keys().filter(|range| !wanted.contains(range)).copied());
        for range in &gone {
            entries.remove(range);
        }
        added.extend(wanted.into_iter().filter(|range| !old.contains_key(range)));
        touched.extend(gone.iter().chain(&added).map(|range| ObjectKey::AllowlistEntry(name.clone(), *range)));
    }
    let lost_rights = warn_of_lost_rights(state, connector, &added, command.at_ms);
    let same_bindings = found.is_some_and(|found| found.value.bindings == connector.bindings);
    if same_bindings {
        add_ranges(state, connector, &mut entries, added.into_iter().map(|range| new_entry(range, command)), revision)?;
    } else {
        for range in added {
            entries.insert(Versioned { revision, value: new_entry(range, command) });
        }
        check_conflicts(state, connector, &entries)?;
    }
    if entries.is_empty() {
        return Err(invalid(
            "PH-CONN-004",
            format!("connector \"{name}\" has no remote IP range"),
            "without one it could never accept a connection",
            "name at least one: --from 10.20.31.0/26",
        ));
    }
    let differs = found.is_none_or(|found| *found.value != *connector);
    let mut warnings = match found {
        Some(found) if !widens(state, (&found.value, &old), (connector, &entries), command.at_ms) => Vec::new(),
        _ => guard(state, command, connector, &entries)?,
    };
    if !gone.is_empty() {
        warnings.push(Warning::remark(format!(
            "removed {}: --remote-ip-ranges replaces all ranges; to add some: {}",
            list(gone.iter().copied()),
            command!("posthousectl allowlist add", name)
        )));
    }
    if connector.shadow == ShadowPolicy::Require
        && found.is_none_or(|found| found.value.shadow != ShadowPolicy::Require)
        && state.members.len() == 1
    {
        warnings.push(Warning::remark(format!(
            "connector \"{name}\" refuses every message with 451 until a second node joins: --shadow require needs one for \
             the copies"
        )));
    }
    let before = state.clone();
    if differs {
        put(&mut state.connectors, revision, name.clone(), Arc::new(connector.clone()));
        touched.push(ObjectKey::Connector(name.clone()));
    }
    if !Arc::ptr_eq(&before.connectors, &state.connectors) || !touched.is_empty() {
        Arc::make_mut(&mut state.allowlist).insert(name.clone(), entries);
    }
    check_total(state)?;
    warnings.extend(warn_of_missing_certificates(&before, state));
    warnings.extend(warn_of_unencrypted_logins(&before, state));
    warnings.extend(warn_of_exceptions(&before, state, connector));
    // The connector's own ranges were requested and have passed the guard. Report only addresses that fall to another
    // connector, or from a removed expired range to a wider one of this connector.
    if offers_scram(connector) && !before.connectors.get(name).is_some_and(|found| offers_scram(&found.value)) {
        warnings.extend(warn_of_missing_scram_keys(state));
    }
    let lost = gains(&before, state, &BTreeSet::from([name.as_str()]), command.at_ms).without_requested(name, state);
    let gained = pass_gains(state, command, lost, &mut warnings)?;
    if !same_bindings || before.connectors.get(name).is_some_and(|found| !found.value.enabled) {
        warnings.extend(shut_out(&before, state, connector, command.at_ms).iter().map(Warning::remark));
    }
    warnings.extend(lost_rights);
    let what = AuditEvent::object(AuditVerb::of_put(create), &ObjectKey::Connector(name.clone())).to_string();
    Ok(Done { touched, warnings, gains: gained, what, assigned: None })
}

/// Refuses a change after which the cluster would have so many connectors, if they are too many.
pub(super) fn check_count(connectors: usize) -> Result<(), Refusal> {
    if connectors <= CONNECTORS_MAX {
        return Ok(());
    }
    Err(denied(
        "PH-CONN-006",
        "the cluster has too many connectors",
        format!("the limit is {CONNECTORS_MAX}"),
        "delete an unused one, or add the addresses to a connector with the same settings",
    ))
}

/// Checks the connector by itself and its certificate.
pub(in crate::state) fn check_connector(state: &ClusterState, connector: &ReceiveConnector) -> Result<(), Refusal> {
    connector.check().map_err(|error| {
        let message = format!("connector \"{}\" is not valid", connector.name);
        invalid("PH-CONN-003", message, error, "correct that setting")
    })?;
    check_certificate_name(state, connector.tls_certificate_name.as_deref())
}

/// A certificate given by name must exist. One given by issuer and subject may be added later.
pub(in crate::state) fn check_certificate_name(state: &ClusterState, wanted: Option<&str>) -> Result<(), Refusal> {
    match wanted {
        Some(certificate) if !certificate.starts_with("<I>") && !state.certificates.contains_key(certificate) => {
            Err(not_found("PH-TLS-001", "certificate", certificate, "tls list"))
        }
        _ => Ok(()),
    }
}

/// The connector's `default_domain` if it is not an accepted domain, and so has no effect.
fn ineffective_default_domain<'a>(state: &ClusterState, connector: &'a ReceiveConnector) -> Option<&'a str> {
    let postmaster = connector.default_postmaster()?;
    let is_accepted = state.accepted_domain(postmaster.domain()).is_some();
    connector.default_domain.as_deref().filter(|_| !is_accepted)
}

/// The first connector that accepts mail to `postmaster` for which no mailbox is set.
pub(in crate::state) fn connector_without_postmaster(state: &ClusterState) -> Option<&str> {
    let is_read = |connector: &ReceiveConnector| {
        connector.default_postmaster().is_some_and(|mailbox| state.accepted_domain(mailbox.domain()).is_some())
    };
    let mut connectors = state.connectors.values().map(|found| &*found.value);
    let found = connectors.find(|connector| connector.enabled && !is_read(connector))?;
    state.postmaster().is_none().then_some(found.name.as_str())
}

/// Warnings about certificates that connectors or routes name and the cluster does not have: such connectors offer no
/// TLS, and messages of such routes wait.
pub(in crate::state) fn missing_certificates(state: &ClusterState) -> BTreeSet<Warning> {
    let connectors = state.connectors.values().map(|found| &*found.value).filter(|connector| connector.enabled);
    let is_missing = |name: Option<&str>| !is_answered(state, name);
    let missing =
        connectors.filter(|connector| connector.offers_tls() && is_missing(connector.tls_certificate_name.as_deref()));
    let lacks = |wanted: &str, effect: String| {
        Warning::new(WarningKind::CertificateMissing, effect)
            .because(format!("the cluster has no certificate {wanted}"))
    };
    let words = |connector: &ReceiveConnector| {
        let wanted = connector.tls_certificate_name.as_deref().unwrap_or_default();
        lacks(wanted, format!("connector \"{}\" offers no TLS", connector.name)).about("connector", &connector.name)
    };
    let routes = state.routes.values().map(|found| &*found.value).filter(|route| route.enabled);
    let silent = routes.filter(|route| is_missing(route.tls_certificate_name.as_deref()));
    let silence = |route: &SendConnector| {
        let wanted = route.tls_certificate_name.as_deref().unwrap_or_default();
        lacks(wanted, format!("messages of route \"{}\" wait", route.name)).about("route", &route.name)
    };
    missing.map(words).chain(silent.map(silence)).collect()
}

/// Whether the certificate that a connector names exists, or any if it names none.
pub(in crate::state) fn has_certificate(state: &ClusterState, connector: &ReceiveConnector) -> bool {
    !state.certificates.is_empty() && is_answered(state, connector.tls_certificate_name.as_deref())
}

/// Whether a certificate matches `wanted`, or none is wanted.
fn is_answered(state: &ClusterState, wanted: Option<&str>) -> bool {
    wanted.map(CertificateName::parse).is_none_or(|wanted| {
        // Fast path: most are given by name.
        matches!(&wanted, CertificateName::Name(name) if state.certificates.contains_key(name))
            || state.certificates.values().any(|found| wanted.selects(&found.value))
    })
}

fn offers_scram(connector: &ReceiveConnector) -> bool {
    connector.auth_mechanism.contains(&AuthMechanism::ScramSha256)
}

/// Warns of credentials without SCRAM keys: clients that prefer SCRAM are refused with them, even with the right
/// password.
fn warn_of_missing_scram_keys(state: &ClusterState) -> Option<Warning> {
    let credentials = state.credentials.values().map(|found| &found.value);
    let lacks = |credential: &&Arc<Credential>| {
        !credential.verifiers.is_empty() && credential.verifiers.iter().all(|verifier| verifier.scram.is_none())
    };
    let lacking: Vec<&str> = credentials.filter(lacks).map(|credential| credential.user.as_str()).collect();
    let first = lacking.first()?;
    Some(Warning::remark(format!(
        "{} credentials have no SCRAM keys, \"{first}\" first: clients that prefer SCRAM cannot log in with them until they \
         have a password that was set with --scram",
        lacking.len()
    )))
}

/// Warns of certificates that are missing because of this change.
pub(in crate::state) fn warn_of_missing_certificates(before: &ClusterState, state: &ClusterState) -> Vec<Warning> {
    missing_certificates(state).difference(&missing_certificates(before)).cloned().collect()
}

/// Warns of connectors whose `default_domain` lost its effect by this change: an accepted domain was deleted, or a
/// rollback restored a deleted one.
pub(in crate::state) fn warn_of_lost_postmasters(before: &ClusterState, state: &ClusterState) -> Vec<Warning> {
    let stray = |state: &ClusterState| -> BTreeSet<Warning> {
        let connectors = state.connectors.values().map(|found| &*found.value);
        let found =
            connectors.filter_map(|connector| Some((&connector.name, ineffective_default_domain(state, connector)?)));
        let words = |(name, domain)| {
            format!("connector \"{name}\": {domain} is no accepted domain, so mail to postmaster does not go there")
        };
        found.map(words).map(Warning::remark).collect()
    };
    stray(state).difference(&stray(before)).cloned().collect()
}

pub(super) fn new_entry(range: RemoteIpRange, command: &Command) -> AllowlistEntry {
    AllowlistEntry {
        range,
        note: String::new(),
        owner: String::new(),
        ticket: String::new(),
        expires_at_ms: None,
        created_by: command.who.clone(),
        created_at_ms: command.at_ms,
    }
}

fn conflict_refused(conflict: &RangeConflict) -> Refusal {
    let what = match conflict.range_a.relation(&conflict.range_b) {
        Relation::Equal => "another connector has these addresses already",
        _ => "remote IP ranges must not overlap partly",
    };
    let fix = "narrow or remove one of the two ranges, or give the connectors different bindings";
    invalid("PH-CONN-005", what, conflict, fix)
}

/// Checks all ranges of a connector against those of connectors that share a binding.
pub(in crate::state) fn check_conflicts(
    state: &ClusterState,
    connector: &ReceiveConnector,
    entries: &Entries,
) -> Result<(), Refusal> {
    let own: Vec<RemoteIpRange> = entries.keys().copied().collect();
    let others = state.connectors.values().filter(|other| other.value.name != connector.name).map(|other| {
        let ranges: Vec<RemoteIpRange> = state.ranges_of(&other.value.name).map(|entry| entry.range).collect();
        (other.value.as_ref(), ranges)
    });
    match connector::conflict(connector, &own, others) {
        Some(conflict) => Err(conflict_refused(&conflict)),
        None => Ok(()),
    }
}

/// Adds new ranges to `entries`. Each is compared only with its neighbours, because the existing ones do not conflict.
pub(super) fn add_ranges(
    state: &ClusterState,
    connector: &ReceiveConnector,
    entries: &mut Entries,
    added: impl Iterator<Item = AllowlistEntry>,
    revision: u64,
) -> Result<(), Refusal> {
    let sharing: Vec<_> = state
        .connectors
        .values()
        .map(|other| &other.value)
        .filter(|other| other.name != connector.name)
        .filter_map(|other| {
            let binding = other.bindings.iter().find(|binding| connector.bindings.contains(binding))?;
            Some((&other.name, *binding, state.allowlist.get(&other.name)?))
        })
        .collect();
    let added: Vec<AllowlistEntry> = added.collect();
    let ranges: Vec<RemoteIpRange> = added.iter().map(|entry| entry.range).collect();
    let mut near: Vec<(&String, Binding, &Entries)> = Vec::new();
    for (index, entry) in added.into_iter().enumerate() {
        let range = entry.range;
        if index % NEIGHBOURS == 0 {
            let neighbours = ranges.get(index..ranges.len().min(index + NEIGHBOURS)).unwrap_or_default();
            let ends = ends(neighbours);
            let is_near = |entries: &Entries| ends.is_some_and(|ends| entries.is_near(ends));
            near = sharing.iter().filter(|(.., entries)| is_near(entries)).copied().collect();
        }
        let own = connector.bindings.first().map(|binding| (&connector.name, *binding, &*entries));
        let crossed = own
            .into_iter()
            .chain(near.iter().copied())
            .find_map(|(name, binding, ranges)| Some((name, binding, ranges.crossing(&range)?)));
        if let Some((other, binding, found)) = crossed {
            return Err(conflict_refused(&RangeConflict {
                connector_a: other.clone(),
                range_a: found,
                connector_b: connector.name.clone(),
                range_b: range,
                binding,
            }));
        }
        entries.insert(Versioned { revision, value: entry });
    }
    Ok(())
}

/// Whether anonymous clients could relay from more addresses, to more domains or as more senders than before, or get an
/// exception; only then is the guard asked. A change that only restricts, such as disabling a relay, is never refused.
/// `state` is the state before.
pub(in crate::state) fn widens(
    state: &ClusterState,
    (before, old): (&ReceiveConnector, &Entries),
    (after, entries): (&ReceiveConnector, &Entries),
    now_ms: i64,
) -> bool {
    let covered = |range| old.around(range).is_some_and(|around| around.value.expires_at_ms.is_none());
    (after.relays_anonymously() && !before.relays_anonymously())
        || after.exceptions().any(|exception| !before.grants(exception))
        || (after.enabled && !before.enabled)
        || after.bindings.iter().any(|binding| !before.bindings.contains(binding))
        || before.allowed_recipient_domains != after.allowed_recipient_domains
        || before.denied_recipient_domains != after.denied_recipient_domains
        || connector::has_more_senders(after, before)
        || entries.keys().any(|range| !old.contains_key(range) && !covered(range))
        || (before.enabled
            && is_new_to(state, before, entries.keys().filter(|range| !old.contains_key(range)).copied(), now_ms))
}

/// Applies the open-relay guard to all ranges of a connector.
pub(in crate::state) fn guard(
    state: &ClusterState,
    command: &Command,
    connector: &ReceiveConnector,
    entries: &Entries,
) -> Result<Vec<Warning>, Refusal> {
    if Guarded::of(connector).is_none() {
        return Ok(Vec::new());
    }
    let ranges: Vec<RemoteIpRange> = entries.keys().copied().collect();
    check_exceptions_are_listed(connector, &ranges)?;
    guard_ranges(state, command, connector, &ranges)
}

/// Refuses an exception for all addresses. No reason overrides that.
fn check_exceptions_are_listed(connector: &ReceiveConnector, ranges: &[RemoteIpRange]) -> Result<(), Refusal> {
    let Some(exception) = connector.exceptions().next() else { return Ok(()) };
    let Some(world) = ranges.iter().find(|range| range.is_all()) else { return Ok(()) };
    let (name, flags) = (&connector.name, exception.flags());
    Err(denied(
        "PH-CONN-008",
        format!("{flags} is only for listed addresses"),
        format!("connector \"{name}\" would have {world}, which is every address"),
        format!(
            "give the devices a connector of their own: {}",
            command!("posthousectl connector create old-devices --like", name, "--from ADDRESS").words(flags)
        ),
    ))
}

fn guard_ranges(
    state: &ClusterState,
    command: &Command,
    connector: &ReceiveConnector,
    ranges: &[RemoteIpRange],
) -> Result<Vec<Warning>, Refusal> {
    let limit = u128::from(state.settings.relay_addresses_max);
    // Version 0.1.0 did not refuse these, and its log must give the same state.
    let balancers = if state.has(Feature::BalancerGuard) { balancers(state) } else { Vec::new() };
    match connector::open_relay_guard(connector, ranges, &own_addresses(state), &balancers, limit) {
        Ok(()) => Ok(Vec::new()),
        Err(refused) if command.accept_risk && !command.reason.is_empty() => {
            Ok(vec![Warning::overridden_guard(refused)])
        }
        Err(refused) => Err(denied(
            "PH-ALLOW-007",
            if connector.relays_anonymously() {
                "these ranges would make an open relay"
            } else {
                "these ranges are too open for an exception"
            },
            refused,
            "narrow the ranges, or accept it on record: --accept-risk --reason TEXT",
        )),
    }
}

/// Applies the guard to addresses that gain relay, as if they were added to the connector they fall to, and reports
/// them.
pub(in crate::state) fn pass_gains(
    state: &ClusterState,
    command: &Command,
    gains: Gains,
    warnings: &mut Vec<Warning>,
) -> Result<Vec<crate::state::RelayGain>, Refusal> {
    for (name, ranges) in gains.by_winner() {
        if let Some(connector) = state.connectors.get(name) {
            warnings.extend(guard_ranges(state, command, &connector.value, &ranges)?);
        }
    }
    warnings.extend(gains.warning().map(Warning::remark));
    Ok(gains.listed())
}

/// The addresses of fronts and nodes, and the virtual addresses. If one of them may relay, every client behind it can.
/// Loopback is left out: there the whole cluster is on one machine, and every local device has that address.
pub(in crate::state) fn own_addresses(state: &ClusterState) -> Vec<IpAddr> {
    [machine_addresses(state), state.settings.virtual_ips()].concat()
}

/// The addresses of fronts and nodes.
pub(super) fn machine_addresses(state: &ClusterState) -> Vec<IpAddr> {
    let fronts = state.fronts.values().flat_map(|front| front.value.source_addresses.iter().copied());
    // A front's own address may differ from the one it connects from.
    let hosts = state.fronts.values().flat_map(|front| named([&front.value.http_address]));
    let nodes = state.members.values().flat_map(|member| addresses_of(&member.value)).chain(hosts);
    fronts.filter(|address| !address.is_unspecified()).chain(nodes).collect()
}

/// Load balancers and SMTP proxies that a node trusts to name a client's address.
pub(in crate::state) fn balancers(state: &ClusterState) -> Vec<RemoteIpRange> {
    let all: BTreeSet<_> = state.members.values().flat_map(|member| member.value.balancers.iter().copied()).collect();
    all.into_iter().collect()
}

/// The IP addresses of a node; host names are skipped.
fn addresses_of(member: &Member) -> Vec<IpAddr> {
    named(std::iter::once(&member.rpc_address).chain(member.services.iter().map(|service| &service.address)))
}

/// The IP addresses among `dialled`, without loopback.
fn named<'a>(dialled: impl IntoIterator<Item = &'a String>) -> Vec<IpAddr> {
    let parsed =
        dialled.into_iter().filter_map(|address| address.parse::<SocketAddr>().ok()).map(|address| address.ip());
    let found: BTreeSet<IpAddr> =
        parsed.filter(|address| !address.is_unspecified() && !address.to_canonical().is_loopback()).collect();
    found.into_iter().collect()
}

/// Refuses a front whose address may relay: connections from that host without a PROXY header could relay too.
pub(in crate::state) fn refuse_addresses_that_relay(
    state: &ClusterState,
    addresses: &[IpAddr],
    who: &str,
) -> Result<(), Refusal> {
    match relaying(state, addresses).next() {
        None => Ok(()),
        Some((connector, refused)) => Err(denied(
            "PH-FRONT-002",
            format!("{who} connects from an address that may relay"),
            refused,
            format!(
                "take the address out of connector \"{connector}\" ({}), or dial from another: \
                 front.dial_from in the front file",
                command!("posthousectl allowlist list", connector)
            ),
        )),
    }
}

/// Warns if a node's address may relay anonymously. The node is still accepted.
pub(super) fn warn_of_addresses_that_relay(state: &ClusterState, member: &Member) -> Vec<Warning> {
    let addresses = addresses_of(member);
    let found = relaying(state, &addresses);
    found
        .map(|(_, refused)| format!("node \"{}\" has an address that may relay: {refused}", member.name))
        .map(Warning::remark)
        .collect()
}

/// Applies the guard to new virtual addresses: a connection from one comes from a front's host or through it.
pub(in crate::state) fn pass_virtual_addresses(
    state: &ClusterState,
    command: &Command,
    known: &[IpAddr],
    addresses: &[IpAddr],
) -> Result<Vec<Warning>, Refusal> {
    let added: Vec<IpAddr> = addresses.iter().filter(|address| !known.contains(address)).copied().collect();
    let overridden = command.accept_risk && !command.reason.is_empty();
    let mut relaying = relaying(state, &added);
    if overridden {
        return Ok(relaying.map(|(_, refused)| Warning::overridden_guard(refused)).collect());
    }
    match relaying.next() {
        None => Ok(Vec::new()),
        Some((connector, refused)) => Err(denied(
            "PH-SET-003",
            "an address that fronts hold may relay",
            refused,
            format!(
                "take it out of connector \"{connector}\" ({}), or accept it on record: --accept-risk --reason TEXT",
                command!("posthousectl allowlist list", connector)
            ),
        )),
    }
}

/// The cluster's own addresses that may relay anonymously, as texts of the guard: overridden on record, or older than
/// the address.
pub(in crate::state) fn own_addresses_that_relay(state: &ClusterState, now_ms: i64) -> Vec<Warning> {
    let own: BTreeSet<IpAddr> = own_addresses(state).into_iter().collect();
    let relaying = own.into_iter().filter_map(|address| {
        let (connector, range) = relaying_at(state, &RemoteIpRange::single(address), now_ms)?;
        let refusal = connector::GuardRefusal::OwnAddress { connector: Guarded::relay(connector), range, address };
        Some(Warning::new(WarningKind::OwnAddressRelays, refusal.to_string()).about("address", address))
    });
    relaying.collect()
}

/// The connectors by which one of `addresses` may relay or has an exception, each with the guard's refusal.
fn relaying<'a>(
    state: &'a ClusterState,
    addresses: &'a [IpAddr],
) -> impl Iterator<Item = (&'a str, connector::GuardRefusal)> {
    state.connectors.values().map(|found| &found.value).filter_map(move |connector| {
        let guarded = Guarded::of(connector)?;
        let entries = state.allowlist.get(&connector.name)?;
        addresses.iter().find_map(|address| {
            let range = entries.around(&RemoteIpRange::single(*address))?.value.range;
            let refused = connector::GuardRefusal::OwnAddress { connector: guarded.clone(), range, address: *address };
            Some((connector.name.as_str(), refused))
        })
    })
}

pub(in crate::state) fn delete_connector(
    state: &mut ClusterState,
    command: &Command,
    name: &str,
) -> Result<Done, Refusal> {
    let before = state.clone();
    delete(&mut state.connectors, command, name, "connector", "PH-CONN-001", "connector list")?;
    let mut done = audited(AuditVerb::Deleted, ObjectKey::Connector(name.to_owned()));
    if let Some(entries) = Arc::make_mut(&mut state.allowlist).remove(name) {
        done.touched.extend(entries.keys().map(|range| ObjectKey::AllowlistEntry(name.to_owned(), *range)));
    }
    super::address_maps::delete_orphans(state, &mut done);
    for credential in state.credentials.values().filter(|found| found.value.connectors.iter().any(|c| c == name)) {
        done.warnings
            .push(Warning::remark(format!("credential \"{}\" was limited to this connector", credential.value.user)));
    }
    for route in state.routes.values().filter(|found| found.value.connectors.iter().any(|own| own == name)) {
        let route = &route.value.name;
        done.warnings.push(Warning::remark(format!("route \"{route}\" is for mail of this connector, and stays")));
    }
    let gained = gains(&before, state, &BTreeSet::from([name]), command.at_ms);
    done.gains = pass_gains(state, command, gained, &mut done.warnings)?;
    Ok(done)
}

pub(in crate::state) fn add_allowlist_entries(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    name: &str,
    added: &[AllowlistEntry],
) -> Result<Done, Refusal> {
    let Some(connector) = state.connectors.get(name) else {
        return Err(not_found("PH-CONN-001", "connector", name, "connector list"));
    };
    check_revision(Some(connector), command, "connector", name)?;
    let connector = Arc::clone(&connector.value);
    let mut entries = state.allowlist.get(name).cloned().unwrap_or_default();
    let mut touched = Vec::new();
    let (mut fresh, mut again, mut is_longer) = (Vec::new(), Vec::new(), false);
    for entry in added {
        touched.push(ObjectKey::AllowlistEntry(name.to_owned(), entry.range));
        if let Some(before) = entries.get(&entry.range) {
            let value = renewed(&before.value, entry);
            let until = |entry: &AllowlistEntry| entry.expires_at_ms.unwrap_or(NEVER_MS);
            is_longer |= until(&value) > until(&before.value);
            entries.insert(Versioned { revision, value });
            again.push(entry.range);
        } else {
            fresh.push(AllowlistEntry { expires_at_ms: until(entry.expires_at_ms), ..entry.clone() });
        }
    }
    let mut warnings = Vec::new();
    if !again.is_empty() {
        let verb = if again.len() == 1 { "was" } else { "were" };
        let ranges = list(again.iter().copied());
        let text = format!("{ranges} {verb} listed already; only the fields given were changed");
        warnings.push(Warning::new(WarningKind::ListedAlready, text));
    }
    let ranges: Vec<RemoteIpRange> = fresh.iter().map(|entry| entry.range).collect();
    warnings.extend(warn_of_lost_rights(state, &connector, &ranges, command.at_ms));
    // A longer expiry grants rights again.
    let grows = !fresh.is_empty() || is_longer;
    add_ranges(state, &connector, &mut entries, fresh.into_iter(), revision)?;
    if grows {
        warnings.extend(guard(state, command, &connector, &entries)?);
    }
    Arc::make_mut(&mut state.allowlist).insert(name.to_owned(), entries);
    check_total(state)?;
    let what = format!("added {} to connector {name}", list(added.iter().map(|entry| entry.range)));
    Ok(Done { touched, warnings, what, ..Done::default() })
}

/// Converts [`NEVER_MS`] to no expiry.
fn until(expires_at_ms: Option<i64>) -> Option<i64> {
    expires_at_ms.filter(|at| *at != NEVER_MS)
}

/// Updates an existing entry: given fields replace the old ones; the others and its creator stay.
fn renewed(before: &AllowlistEntry, entry: &AllowlistEntry) -> AllowlistEntry {
    let said = |new: &String, old: &String| if new.is_empty() { old.clone() } else { new.clone() };
    AllowlistEntry {
        note: said(&entry.note, &before.note),
        owner: said(&entry.owner, &before.owner),
        ticket: said(&entry.ticket, &before.ticket),
        expires_at_ms: entry.expires_at_ms.map_or(before.expires_at_ms, |at| until(Some(at))),
        ..before.clone()
    }
}

pub(super) fn check_total(state: &ClusterState) -> Result<(), Refusal> {
    let total: usize = state.allowlist.values().map(Entries::len).sum();
    if total <= ALLOWLIST_ENTRIES_MAX {
        return Ok(());
    }
    Err(denied(
        "PH-ALLOW-009",
        "the cluster would have too many remote IP ranges",
        format!("{total} ranges; the limit is {ALLOWLIST_ENTRIES_MAX}, because every node holds all of them in memory"),
        "combine neighbouring addresses into ranges, or remove unused ones",
    ))
}

pub(in crate::state) fn remove_allowlist_entries(
    state: &mut ClusterState,
    command: &Command,
    name: &str,
    removed: &[RemoteIpRange],
) -> Result<Done, Refusal> {
    let Some(connector) = state.connectors.get(name) else {
        return Err(not_found("PH-CONN-001", "connector", name, "connector list"));
    };
    check_revision(Some(connector), command, "connector", name)?;
    let before = state.clone();
    let mut entries = state.allowlist.get(name).cloned().unwrap_or_default();
    let mut touched = Vec::new();
    for range in removed {
        if entries.remove(range).is_none() {
            if let Some(around) = entries.around(range) {
                return Err(inside_a_range(name, range, &around.value.range));
            }
            let noun = format!("range of connector \"{name}\"");
            return Err(missing_from(
                "PH-ALLOW-001",
                &noun,
                &range.to_string(),
                &command!("posthousectl allowlist list", name),
            ));
        }
        touched.push(ObjectKey::AllowlistEntry(name.to_owned(), *range));
    }
    if entries.is_empty() {
        return Err(invalid(
            "PH-CONN-004",
            format!("connector \"{name}\" would have no remote IP range left"),
            "without one it could never accept a connection",
            &format!("add another range first, or: {}", command!("posthousectl connector delete", name)),
        ));
    }
    Arc::make_mut(&mut state.allowlist).insert(name.to_owned(), entries);
    let mut warnings = Vec::new();
    let gained = crate::state::warnings::relay_gains::gains_of(&before, state, name, removed, command.at_ms);
    let gained = pass_gains(state, command, gained, &mut warnings)?;
    let what = format!("removed {} from connector {name}", list(removed.iter().copied()));
    Ok(Done { touched, warnings, gains: gained, what, assigned: None })
}

/// Refuses to remove a part of a range, and says how to block it.
fn inside_a_range(connector: &str, part: &RemoteIpRange, whole: &RemoteIpRange) -> Refusal {
    let noun = format!("range of connector \"{connector}\"");
    Refusal {
        cause: format!("it is a part of {whole}, and a range is removed whole"),
        fix: format!(
            "to block it for a time: {}\nfor good: {}",
            command!("posthousectl queue rules add reject --client-ip", part, "--for 30d"),
            command!(
                "posthousectl connector create blocked --like",
                connector,
                "--from",
                part,
                "--relay none --auth none"
            )
        ),
        ..not_found("PH-ALLOW-001", &noun, &part.to_string(), "")
    }
}

/// The first ranges as text, because an import of a million must not create an audit record of megabytes.
pub(super) fn list(ranges: impl ExactSizeIterator<Item = RemoteIpRange>) -> String {
    const SHOWN: usize = 8;
    let count = ranges.len();
    let mut words: Vec<String> = ranges.take(SHOWN).map(|range| range.to_string()).collect();
    if count > SHOWN {
        words.push(format!("and {} more", count - SHOWN));
    }
    words.join(", ")
}
