//! The audit log, and the difference between two revisions of the cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_policy::state::{
    AuditEvent, AuditRecord, Change, ClusterState, ObjectKey, ObjectKind, StateView, object_named,
};
use posthouse_proto::problem::Exit;
use posthouse_proto::v1;
use posthouse_runtime::clock::rfc3339;
use tonic::Status;

use crate::context::Context;
use crate::problem::{problem, status};
use crate::rights::{Actor, Right};
use crate::trial::Trial;
use crate::write::differences::{difference, fields};
use crate::write::write;

/// Audit records per answer, unless the request says otherwise.
const RECORDS_DEFAULT: usize = 100;
/// Objects listed with one record.
const OBJECTS_SHOWN: usize = 20;

/// Whether a record is about an `object` whose past the history does not keep, such as `credential/erp` or `user/anna`.
fn is_about(record: &AuditRecord, object: &str) -> bool {
    let Some((word, wanted)) = object.split_once('/') else { return false };
    let (kind, name) = match (record.user(), record.event()) {
        (Some(user), _) => (ObjectKind::Administrator, user.to_owned()),
        (None, Some(AuditEvent::Object { kind, name, .. })) => (kind, name),
        _ => return false,
    };
    let is_of_kind = word == kind.word() || word == "user" && kind == ObjectKind::Administrator;
    is_of_kind && !kind.has_history() && name.eq_ignore_ascii_case(wanted)
}

/// The newest audit records, or those of one object.
pub(crate) fn list(state: &ClusterState, request: &v1::ListAuditRequest) -> v1::ListAuditReply {
    let limit = match request.limit {
        0 => RECORDS_DEFAULT,
        limit => limit as usize,
    };
    let object = request.object.as_str();
    let touches = |revision: u64| {
        let record = state.history.get(&revision);
        record.is_some_and(|record| {
            let mut large = record.without_ranges_of.iter().map(|name| ObjectKey::Connector(name.clone()));
            record.replaced.iter().any(|(key, _)| object_named(object, key))
                || large.any(|connector| object_named(object, &connector))
        })
    };
    let records = state
        .audit
        .range(..if request.before == 0 { u64::MAX } else { request.before })
        .rev()
        .map(|(_, record)| record);
    let (who, period) =
        (request.who.to_lowercase(), request.since_ms.unwrap_or(0)..request.until_ms.unwrap_or(i64::MAX));
    let records = records.filter(|record| period.contains(&record.at_ms) && record.who.to_lowercase().contains(&who));
    let mut records = records.filter(|record| {
        !(request.without_nodes && (record.who.starts_with("node:") || record.is_part_of_drain()))
            && (object.is_empty() || touches(record.revision) || is_about(record, object))
    });
    let (records, is_cut) = (records.by_ref().take(limit).collect::<Vec<_>>(), records.next().is_some());
    let mut settings = changed_settings(state, records.last().map_or(u64::MAX, |oldest| oldest.revision));
    let records = records.into_iter().map(|record| v1::AuditRecord {
        revision: record.revision,
        time: rfc3339(record.at_ms),
        who: record.who.clone(),
        from: record.from.clone(),
        what: record.shown(),
        settings: settings.remove(&record.revision).unwrap_or_default(),
        accepted_risk: record.accepted_risk,
        undo_role: Right::to_undo(state, record.revision).map_or("", Right::role).to_owned(),
        reason: record.reason.clone(),
        object_count: state.history.get(&record.revision).map_or(0, |history| history.replaced.len() as u64),
        objects: state.history.get(&record.revision).map_or_else(Vec::new, |history| {
            history.replaced.iter().take(OBJECTS_SHOWN).map(|(key, _)| key.to_string()).collect()
        }),
    });
    v1::ListAuditReply { records: records.collect(), is_cut }
}

/// Takes back one change.
pub(crate) async fn undo(context: &Context, actor: &Actor, request: v1::UndoRequest) -> Result<v1::WriteReply, Status> {
    let (v1::UndoRequest { revision, options }, view) = (request, context.view());
    let change = Change::Undo { revision };
    let Some(right) = Right::to_undo(&view.state, revision) else {
        // The leader may have a change that this node has not, and whose right it cannot know. So nothing is proposed.
        let tried = Actor { trial: Some(Arc::new(Trial::new(view))), ..actor.clone() };
        return write(context, &tried, options, change, vec![]).await;
    };
    actor.needs(right)?;
    write(context, actor, options, change, vec![]).await
}

/// For each revision from `oldest` on, the settings that it changed of connectors and routes.
fn changed_settings(state: &ClusterState, oldest: u64) -> BTreeMap<u64, Vec<String>> {
    let mut found: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    // Each object as the next newer change found it.
    let mut newer: BTreeMap<&ObjectKey, &Option<String>> = BTreeMap::new();
    for record in state.history.range(oldest..).rev().map(|(_, record)| record) {
        let event = state.audit.get(&record.revision).and_then(|audit| audit.event());
        let is_set = event.is_some_and(|event| event.sets_settings());
        // A shared revision may also create connectors, whose settings are no changes.
        let created: BTreeSet<&String> = record
            .replaced
            .iter()
            .filter_map(|object| if let (ObjectKey::Connector(name), None) = object { Some(name) } else { None })
            .collect();
        let mut names = BTreeSet::new();
        for (key, before) in &record.replaced {
            match key {
                ObjectKey::AllowlistEntry(name, _) if is_set && !created.contains(name) => {
                    names.insert("remote_ip_ranges".to_owned());
                }
                ObjectKey::Connector(_) | ObjectKey::Route(_) => {
                    let after = newer.insert(key, before);
                    let after = || after.cloned().unwrap_or_else(|| state.object_json(key));
                    let changed =
                        (is_set && before.is_some()).then(|| difference(key, before.clone(), after())).flatten();
                    let paths = changed.into_iter().flat_map(|changed| changed.fields).map(|field| field.field);
                    names.extend(paths.filter_map(|path| path.split('.').next().map(str::to_owned)));
                }
                _ => {}
            }
        }
        found.insert(record.revision, names.into_iter().collect());
    }
    found
}

/// Compares objects at two revisions.
pub(crate) fn diff(view: &StateView, request: &v1::HistoryDiffRequest) -> Result<v1::HistoryDiffReply, Status> {
    let object = (!request.object.is_empty()).then_some(request.object.as_str());
    let to = if request.to == 0 { view.revision } else { request.to };
    let (first, second) = (request.from.min(to), request.from.max(to));
    let unknown = |oldest: u64| {
        status(problem(
            Exit::NotFound,
            "PH-HIST-001",
            format!("revision {first} is not kept any more"),
            format!("changes before revision {oldest} are not kept, or one changed too many objects"),
            "posthousectl history list; a single object may go further back: --object KIND/NAME",
        ))
    };
    let early = view.state.as_of(first, object).map_err(unknown)?;
    let late = view.state.as_of(second, object).map_err(unknown)?;
    let objects = early.into_iter().filter_map(|(key, before)| {
        let after = late.get(&key).cloned().unwrap_or_else(|| view.state.object_json(&key));
        if request.from <= to { difference(&key, before, after) } else { difference(&key, after, before) }
    });
    Ok(v1::HistoryDiffReply { objects: objects.collect(), from: request.from, to })
}

/// When the leniencies of a connector were switched on, as far as the history reaches.
pub(crate) fn leniencies_switched_on(state: &ClusterState, connector: &str) -> Vec<v1::LeniencySwitch> {
    let key = ObjectKey::Connector(connector.to_owned());
    let of = |json: Option<String>| -> BTreeSet<String> {
        let leniencies = fields(&key, json).remove("leniencies").unwrap_or_default();
        serde_json::from_value(leniencies).unwrap_or_default()
    };
    let mut unexplained = of(state.object_json(&key));
    let mut found = Vec::new();
    for record in state.history.values().rev() {
        if unexplained.is_empty() {
            break;
        }
        let Some((_, before)) = record.replaced.iter().find(|(replaced, _)| *replaced == key) else { continue };
        let before = of(before.clone());
        let time = state.audit.get(&record.revision).map(|change| rfc3339(change.at_ms)).unwrap_or_default();
        let new: Vec<String> = unexplained.difference(&before).cloned().collect();
        for leniency in new {
            unexplained.remove(&leniency);
            found.push(v1::LeniencySwitch { connector: connector.to_owned(), leniency, time: time.clone() });
        }
    }
    found
}

pub(crate) async fn rollback(
    context: &Context,
    actor: &Actor,
    request: v1::RollbackRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::RollbackRequest { to, object, options } = request;
    let object = if object.is_empty() { None } else { Some(object) };
    write(context, actor, options, Change::Rollback { to, object }, vec![]).await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use posthouse_policy::connector::{Leniency, ReceiveConnector};
    use posthouse_policy::setting::Record;
    use posthouse_policy::state::{AuditRecord, HistoryRecord, Settings, Versioned};

    use super::*;

    #[test]
    fn a_difference_names_the_fields_that_differ_and_hides_secrets() {
        let key = ObjectKey::Route("r".to_owned());
        let text = |json: &str| Some(json.to_owned());
        let before = r#"{"name":"r","cost":1,"fqdn":null,"auth":{"user":"a","sealed_password":"b2xk"}}"#;
        let changes = |after: &str| {
            let found = difference(&key, text(before), text(after)).unwrap();
            assert_eq!((found.object.as_str(), found.change.as_str()), ("route/r", "changed"));
            Vec::from_iter(found.fields.iter().map(|one| format!("{}: {} > {}", one.field, one.before, one.after)))
        };
        assert_eq!(
            changes(r#"{"name":"r","cost":2,"auth":{"user":"b","sealed_password":"bmV3"}}"#),
            ["auth.sealed_password: <hidden> > <hidden>", "auth.user: a > b", "cost: 1 > 2"]
        );
        assert_eq!(
            changes(r#"{"name":"r","cost":1,"auth":null}"#),
            ["auth.sealed_password: <hidden> > ", "auth.user: a > "]
        );
        let unreadable = changes(r#"{"name":"r","cost":"x","auth":{"user":"a","renamed":"bmV3"}}"#);
        assert!(!unreadable.concat().contains("bmV3"), "{unreadable:?}");
        assert!(difference(&key, text(before), text(before)).is_none());
        assert_eq!(difference(&key, None, text(before)).unwrap().change, "created");
        assert_eq!(difference(&key, text(before), None).unwrap().change, "deleted");
    }

    #[test]
    fn a_leniency_is_on_since_the_change_that_added_it() {
        let connector = |words: &str| Some(format!(r#"{{"name":"old","leniencies":[{words}]}}"#));
        let key = ObjectKey::Connector("old".to_owned());
        let mut state = ClusterState::default();
        let (mut history, mut audit) = (BTreeMap::new(), BTreeMap::new());
        for (revision, before) in [
            (3, None),
            (5, connector(r#""space_after_colon""#)),
            (7, connector(r#""helo_without_domain","space_after_colon""#)),
        ] {
            let (replaced, without_ranges_of) = (vec![(key.clone(), before)], BTreeSet::new());
            let record = HistoryRecord { revision, replaced, objects: 1, without_ranges_of };
            history.insert(revision, Arc::new(record));
            let at_ms = i64::try_from(revision).unwrap() * 1000;
            audit.insert(revision, Arc::new(AuditRecord { revision, at_ms, ..no_one() }));
        }
        (state.history, state.audit) = (Arc::new(history), Arc::new(audit));
        let mut now = ReceiveConnector::new("old");
        now.leniencies = [Leniency::HeloWithoutDomain, Leniency::SpaceAfterColon].into();
        state.connectors = Arc::new([("old".to_owned(), Versioned { revision: 7, value: Arc::new(now) })].into());
        let found = leniencies_switched_on(&state, "old");
        let found: Vec<_> = found.iter().map(|one| (one.leniency.as_str(), one.time.as_str())).collect();
        assert_eq!(
            found,
            [("helo_without_domain", "1970-01-01T00:00:05.000Z"), ("space_after_colon", "1970-01-01T00:00:03.000Z")]
        );
        assert!(leniencies_switched_on(&state, "other").is_empty());
    }

    #[test]
    fn what_nodes_changed_can_be_left_out() {
        let record =
            |revision, who: &str| (revision, Arc::new(AuditRecord { revision, who: who.to_owned(), ..no_one() }));
        let records = [record(3, "anna"), record(4, "join:n2"), record(5, "node:n2"), record(6, "node:n1")];
        let state = ClusterState { audit: Arc::new(records.into()), ..ClusterState::default() };
        let listed = |without_nodes, limit| {
            let reply = list(&state, &v1::ListAuditRequest { limit, without_nodes, ..Default::default() });
            reply.records.iter().map(|record| record.revision).collect::<Vec<_>>()
        };
        assert_eq!(listed(false, 2), [6, 5]);
        assert_eq!(listed(true, 1), [4]);
        assert_eq!(listed(true, 0), [4, 3]);
    }

    fn no_one() -> AuditRecord {
        let none = String::new;
        AuditRecord {
            accepted_risk: false,
            revision: 0,
            at_ms: 0,
            who: none(),
            from: none(),
            what: none(),
            reason: none(),
        }
    }

    #[test]
    fn settings_differ_by_their_keys() {
        let text = |settings: &Settings| Some(serde_json::to_string(settings).unwrap());
        let mut settings = Settings { client_ca_pem: "pem".to_owned(), ..Settings::default() };
        for (key, value) in
            [("postmaster", "admin@corp.example"), ("console_passwords", "off"), ("back_pressure_memory", "4/6/5/3")]
        {
            Settings::fields().iter().find(|one| one.name == key).unwrap().set(&mut settings, value).unwrap();
        }
        settings.sealed_oidc_secret.0 = "c2VhbGVk".to_owned();
        // Older versions stored fewer fields.
        let before = Some(r#"{"relay_addresses_max":4096}"#.to_owned());
        assert!(difference(&ObjectKey::Settings, before.clone(), text(&Settings::default())).is_none());
        let found = difference(&ObjectKey::Settings, before, text(&settings)).unwrap();
        let fields: Vec<_> =
            found.fields.iter().map(|f| (f.field.as_str(), f.before.as_str(), f.after.as_str())).collect();
        assert_eq!(
            fields,
            [
                ("back_pressure_memory", "72/75/73/71", "4/6/5/3"),
                ("client_ca_pem", "", "pem"),
                ("console_passwords", "on", "off"),
                ("postmaster", "", "admin@corp.example"),
                ("sealed_oidc_secret", "", "<hidden>"),
            ]
        );
    }
}
