//! The changes that make the cluster like the files.

use std::collections::BTreeSet;

use posthouse_client::InputError;
use posthouse_client::setting_values::date;
use posthouse_policy::connector::{Relation, RemoteIpRange};
use posthouse_policy::route::SendConnector;
use posthouse_proto::v1::configuration_change::Change;
use posthouse_proto::v1::{
    AddAllowlistEntriesRequest, AllowlistEntry, Connector, ImportCertificateRequest, NameRequest, PutConnectorRequest,
    RemoveAllowlistEntriesRequest, Route, SetSettingsRequest, SettingValue, StringList, WriteOptions,
};
use serde::Serialize;
use serde_json::Value;

use super::cluster::Cluster;
use super::kinds::{Id, Kind, Objects, Phase, Put, called, uses_oauth};
use super::secrets::{Missing, Secrets, variable};
use super::{Fields, Object, RangeFacts, address_maps, field, fields};

/// Ranges of one change: the history keeps no larger one, so that it could not be rolled back.
const BATCH: usize = 2_000;
/// Ranges up to which those that are added are compared with those that are removed.
const COMPARED_MAX: usize = 1_000;

/// One request to the cluster.
#[derive(Clone, Debug)]
pub struct Step {
    pub id: Id,
    pub phase: Phase,
    pub change: Change,
}

/// An object that differs.
#[derive(Debug)]
pub struct Planned {
    pub id: Id,
    pub change: Effect,
    pub differences: Vec<Difference>,
    /// Where the files have it.
    pub place: String,
    /// When a deleted connector or login was last used.
    pub last_seen: Option<String>,
}

/// What a plan does to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Created,
    Changed,
    Deleted,
}

impl Effect {
    /// As in `-o json`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Changed => "changed",
            Self::Deleted => "deleted",
        }
    }
}

/// A key with its value in the cluster and in the files; in `remote_ip_ranges` a range that only one of them has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    pub field: String,
    pub before: String,
    pub after: String,
    #[serde(skip)]
    pub range: Option<RemoteIpRange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_seen: Option<String>,
}

impl Difference {
    pub fn new(field: &str, before: String, after: String) -> Self {
        Self { field: field.to_owned(), before, after, range: None, last_seen: None }
    }
}

pub const RANGES: &str = "remote_ip_ranges";

#[derive(Debug, Default)]
pub struct Plan {
    pub objects: Vec<Planned>,
    /// In the order in which they are made.
    pub steps: Vec<Step>,
    /// Places of the steps that the cluster makes in one change with the step before. The trial finds them.
    pub joined: BTreeSet<usize>,
    /// What only the cluster has, and stays.
    pub left: Vec<String>,
    /// New objects without a secret.
    pub missing: Vec<Missing>,
}

impl Plan {
    /// Adds the secret of the files to the change of an object that exists. Returns whether the files have the secret.
    ///
    /// # Errors
    /// When its file cannot be used.
    pub fn give_secret(&mut self, id: &Id, wanted: &Object, secrets: &mut dyn Secrets) -> Result<bool, InputError> {
        let Some(secret) = secrets.password(id, wanted)? else { return Ok(false) };
        let field = match self.steps.iter_mut().find(|step| step.id == *id).map(|step| &mut step.change) {
            Some(Change::PutRoute(put)) if uses_oauth(wanted) => {
                // A new secret would replace these with its own.
                let named: Route = fields::message::<SendConnector, _>(&id.1, &wanted.fields)?;
                let route = put.route.get_or_insert_default();
                route.oauth_client_id = named.oauth_client_id;
                route.oauth_token_url = named.oauth_token_url;
                route.oauth_secret_expires_at =
                    named.oauth_secret_expires_at.or_else(|| route.oauth_secret_expires_at.take());
                &mut put.oauth_secret
            }
            Some(Change::PutRoute(put)) => &mut put.auth_password,
            Some(Change::PutDirectory(put)) => &mut put.password,
            Some(Change::PutAlert(put)) => &mut put.url,
            _ => return Ok(false),
        };
        *field = Some(secret);

        let source = wanted.password_file.as_ref().map_or_else(|| variable(id), |path| path.display().to_string());
        if let Some(object) = self.objects.iter_mut().find(|object| object.id == *id) {
            object.differences.push(Difference::new("secret", "stored".to_owned(), format!("from {source}")));
        }
        Ok(true)
    }
}

/// How changes are made.
pub struct Options {
    /// Delete what the files lack.
    pub prune: bool,
    pub write: WriteOptions,
}

/// Compares `objects` with the cluster. Objects that only the cluster has count if they are of these `kinds`.
///
/// # Errors
/// When a password or certificate file cannot be used.
pub fn plan(
    objects: &Objects,
    kinds: &BTreeSet<Kind>,
    cluster: &Cluster,
    options: &Options,
    secrets: &mut dyn Secrets,
) -> Result<Plan, InputError> {
    let mut planner = Planner { plan: Plan::default(), options, secrets };
    for (id, wanted) in objects {
        match (id.0, cluster.objects.get(id)) {
            (Kind::Certificate, found) => planner.certificate(id, wanted, found.is_some(), cluster)?,
            (Kind::Settings, Some(found)) => planner.settings(id, wanted, found),
            (Kind::Alias | Kind::Rewrite, found) => planner.address_rules(id, wanted, found),
            (_, found) => planner.put(id, wanted, found)?,
        }
    }
    let lacking = cluster.objects.iter().filter(|(id, _)| kinds.contains(&id.0) && !objects.contains_key(id));
    for (id, found) in lacking {
        if options.prune { planner.delete(id, found) } else { planner.plan.left.push(called(id)) }
    }
    let mut plan = planner.plan;
    plan.steps.sort_by_key(|step| step.phase);
    Ok(plan)
}

struct Planner<'a> {
    plan: Plan,
    options: &'a Options,
    secrets: &'a mut dyn Secrets,
}

impl Planner<'_> {
    fn options(&self, revision: Option<u64>) -> Option<WriteOptions> {
        Some(WriteOptions { if_revision: revision, ..self.options.write.clone() })
    }

    fn step(&mut self, id: &Id, phase: Phase, change: Change) {
        self.plan.steps.push(Step { id: id.clone(), phase, change });
    }

    fn planned(&mut self, id: &Id, change: Effect, place: &str, differences: Vec<Difference>) {
        let place = place.to_owned();
        self.plan.objects.push(Planned { id: id.clone(), change, differences, place, last_seen: None });
    }

    /// For a change of the object as it was `found`. Client CAs have no revision.
    fn options_for(&self, found: Option<&Object>) -> Option<WriteOptions> {
        self.options(found.map(|found| found.revision).filter(|revision| *revision > 0))
    }

    /// Creates an object, or changes the object that was `found` in the cluster.
    fn put(&mut self, id: &Id, wanted: &Object, found: Option<&Object>) -> Result<(), InputError> {
        let (kind, empty) = (id.0, Object::default());
        let (before, after) = kind.comparable(found, wanted);
        let all = [differences(kind, &before, &after), range_differences(found.unwrap_or(&empty), wanted)].concat();
        if found.is_some() && all.is_empty() {
            return Ok(());
        }
        let (keys, options) = (changed(kind, &before, &after), self.options_for(found));
        let mut secret = || {
            let secret = self.secrets.password(id, wanted)?;
            self.plan.missing.extend(secret.is_none().then(|| Missing::new(id, wanted)));
            Ok(secret)
        };
        let put = Put { id, wanted, found, keys: &keys, options, secret: &mut secret };
        if kind == Kind::Connector {
            let connector = put.message(fields::connector)?;
            match found {
                Some(found) => self.change_connector(id, wanted, found, (!keys.is_empty()).then_some(connector)),
                None => self.create_connector(id, wanted, connector),
            }
        } else if let Some(request) = kind.row().put
            && let Some(change) = request(put)?
        {
            self.step(id, kind.row().phase, change);
        }
        self.planned(id, if found.is_some() { Effect::Changed } else { Effect::Created }, &wanted.place, all);
        Ok(())
    }

    fn create_connector(&mut self, id: &Id, wanted: &Object, mut connector: Connector) {
        // A connector cannot be without a range, and its first ones have no end. So it begins with those that have no
        // end, or disabled.
        let endless = wanted.ranges.iter().filter(|(_, facts)| facts.expires.is_none());
        let plain = endless.clone().filter(|(_, facts)| **facts == RangeFacts::default());
        let mut first: Vec<RemoteIpRange> = plain.map(|(range, _)| *range).take(BATCH).collect();
        if first.is_empty() {
            first.extend(endless.map(|(range, _)| *range).next());
        }
        let ends = first.is_empty() && !wanted.ranges.is_empty();
        if ends {
            first.extend(wanted.ranges.keys().next());
        }
        let is_enabled = connector.enabled != Some(false);
        if ends {
            connector.enabled = Some(false);
        }
        let others = wanted
            .ranges
            .iter()
            .filter(|(range, facts)| **facts != RangeFacts::default() || first.binary_search(range).is_err());
        let others: Vec<_> = others.collect();
        connector.remote_ip_ranges = Some(texts(&first));
        let request = PutConnectorRequest { connector: Some(connector), create: true, options: self.options(None) };
        self.step(id, Phase::Connector, Change::PutConnector(request));
        self.add_ranges(id, &others);
        if ends && is_enabled {
            let connector = Connector { name: id.1.clone(), enabled: Some(true), ..Connector::default() };
            let request =
                PutConnectorRequest { connector: Some(connector), create: false, options: self.options(None) };
            self.step(id, Phase::EnableConnector, Change::PutConnector(request));
        }
    }

    fn add_ranges(&mut self, id: &Id, ranges: &[(&RemoteIpRange, &RangeFacts)]) {
        for batch in ranges.chunks(BATCH) {
            let entry = |(range, facts): &(&RemoteIpRange, &RangeFacts)| AllowlistEntry {
                range: range.to_string(),
                note: facts.note.clone(),
                owner: facts.owner.clone(),
                ticket: facts.ticket.clone(),
                expires_at: facts.expires.map(|at| at.to_string()),
                ..AllowlistEntry::default()
            };
            let request = AddAllowlistEntriesRequest {
                connector: id.1.clone(),
                entries: batch.iter().map(entry).collect(),
                options: self.options(None),
                ..AddAllowlistEntriesRequest::default()
            };
            self.step(id, Phase::AddRanges, Change::AddAllowlistEntries(request));
        }
    }

    fn change_connector(&mut self, id: &Id, wanted: &Object, found: &Object, connector: Option<Connector>) {
        let removed: Vec<RemoteIpRange> =
            found.ranges.keys().filter(|range| !wanted.ranges.contains_key(range)).copied().collect();
        let differs = |(range, facts): &(&RemoteIpRange, &RangeFacts)| found.ranges.get(range) != Some(*facts);
        let added: Vec<_> = wanted.ranges.iter().filter(differs).collect();
        // A range that partly overlaps a removed one cannot be added beside it: one change must do both.
        let crosses = |(range, _): &(&RemoteIpRange, &RangeFacts)| {
            removed.iter().any(|old| old.relation(range) == Relation::Partial)
        };
        let is_small = wanted.ranges.len().max(removed.len()) <= COMPARED_MAX;
        let at_once = is_small && added.iter().any(crosses);
        if at_once || connector.is_some() {
            let mut connector = connector.unwrap_or_else(|| Connector { name: id.1.clone(), ..Connector::default() });
            if at_once {
                connector.remote_ip_ranges = Some(texts(&wanted.ranges.keys().copied().collect::<Vec<_>>()));
            }
            let options = self.options(Some(found.revision));
            let request = PutConnectorRequest { connector: Some(connector), create: false, options };
            self.step(id, Phase::Connector, Change::PutConnector(request));
        }
        self.add_ranges(id, &added);
        if !at_once {
            for batch in removed.chunks(BATCH) {
                let request = RemoveAllowlistEntriesRequest {
                    connector: id.1.clone(),
                    ranges: texts(batch).values,
                    options: self.options(None),
                };
                self.step(id, Phase::RemoveRanges, Change::RemoveAllowlistEntries(request));
            }
        }
    }

    fn certificate(&mut self, id: &Id, wanted: &Object, is_found: bool, cluster: &Cluster) -> Result<(), InputError> {
        let stored = cluster.certificates.iter().find(|stored| is_found && stored.name == id.1);
        let Some((chain_pem, key_pem)) = self.secrets.certificate(wanted, stored)? else {
            if !is_found {
                self.plan.missing.push(Missing::new(id, wanted));
                self.planned(id, Effect::Created, &wanted.place, Vec::new());
            }
            return Ok(());
        };
        let options = self.options(None);
        let request = ImportCertificateRequest { name: id.1.clone(), chain_pem, key_pem, options };
        self.step(id, Phase::Certificate, Change::ImportCertificate(request));
        self.planned(id, if is_found { Effect::Changed } else { Effect::Created }, &wanted.place, Vec::new());
        Ok(())
    }

    /// Settings that the files do not have stay, or get their defaults with `--prune`.
    fn settings(&mut self, id: &Id, wanted: &Object, found: &Object) {
        let default = |key: &str| posthouse_policy::state::SettingKey::find(key).map(|key| key.default_value());
        let value =
            |key: &str| field(&found.fields, key).map(fields::text).or_else(|| default(key)).unwrap_or_default();
        let (mut values, mut differences) = (Vec::new(), Vec::new());
        for (key, wanted) in &wanted.fields {
            let (before, after) = (value(key), fields::text(wanted));
            if before != after {
                values.push(SettingValue { key: key.clone(), value: Some(after.clone()) });
                differences.push(Difference::new(key, before, after));
            }
        }
        for (key, before) in found.fields.iter().filter(|(key, _)| field(&wanted.fields, key).is_none()) {
            if self.options.prune {
                values.push(SettingValue { key: key.clone(), value: None });
                differences.push(Difference::new(key, fields::text(before), default(key).unwrap_or_default()));
            } else {
                self.plan.left.push(format!("setting {key}"));
            }
        }
        if !values.is_empty() {
            let request =
                SetSettingsRequest { values, options: self.options(None), proxy_password: None, oidc_secret: None };
            self.step(id, Phase::Settings, Change::SetSettings(request));
            self.planned(id, Effect::Changed, &wanted.place, differences);
        }
    }

    fn address_rules(&mut self, id: &Id, wanted: &Object, found: Option<&Object>) {
        let (Some(kind), Some(found), Options { prune, write }) = (id.0.map(), found, self.options) else { return };
        let compared = address_maps::compare(kind, &wanted.rules, &found.rules, *prune, write);
        self.plan.left.extend(compared.left);
        if !compared.requests.is_empty() {
            let differences =
                compared.differences.into_iter().map(|[key, before, after]| Difference::new(&key, before, after));
            self.planned(id, Effect::Changed, &wanted.place, differences.collect());
        }
        for request in compared.requests {
            self.step(id, Phase::AddressRules, Change::PutAddressRules(request));
        }
    }

    fn delete(&mut self, id: &Id, found: &Object) {
        let Some((phase, request)) = id.0.row().delete else { return };
        self.step(id, phase, request(NameRequest { name: id.1.clone(), options: self.options_for(Some(found)) }));
        self.planned(id, Effect::Deleted, "", Vec::new());
    }
}

fn texts(ranges: &[RemoteIpRange]) -> StringList {
    StringList { values: ranges.iter().map(ToString::to_string).collect() }
}

/// The keys whose values differ, with the values of `after` or their defaults.
fn changed(kind: Kind, before: &Fields, after: &Fields) -> Fields {
    let set = after.iter().filter(|(key, value)| field(before, key) != Some(value)).cloned();
    let gone = before.iter().filter(|(key, _)| field(after, key).is_none());
    set.chain(gone.map(|(key, _)| (key.clone(), kind.default_of(key)))).collect()
}

fn differences(kind: Kind, before: &Fields, after: &Fields) -> Vec<Difference> {
    let shown = |fields: &Fields, key: &str| {
        let text = field(fields, key).map_or_else(|| fields::text(&kind.default_of(key)), fields::text);
        match text.matches("-----BEGIN").count() {
            0 => text,
            count => format!("{count} certificates"),
        }
    };
    let difference = |(key, _): &(String, Value)| match (shown(before, key), shown(after, key)) {
        (before, after) if before == after => Difference::new(key, before, "others".to_owned()),
        (before, after) => Difference::new(key, before, after),
    };
    changed(kind, before, after).iter().map(difference).collect()
}

fn range_differences(found: &Object, wanted: &Object) -> Vec<Difference> {
    let shown = |object: &Object, range: &RemoteIpRange| {
        object.ranges.get(range).map(|facts| described(range, facts)).unwrap_or_default()
    };
    let ranges: BTreeSet<&RemoteIpRange> = found.ranges.keys().chain(wanted.ranges.keys()).collect();
    let differing = ranges.into_iter().filter(|range| found.ranges.get(range) != wanted.ranges.get(range));
    let difference = |range: &RemoteIpRange| Difference {
        range: Some(*range),
        ..Difference::new(RANGES, shown(found, range), shown(wanted, range))
    };
    differing.map(difference).collect()
}

/// `10.20.31.70 (printer, anna, until 2027-12-31)`.
fn described(range: &RemoteIpRange, facts: &RangeFacts) -> String {
    let until = facts.expires.map(|at| format!("until {}", date(at))).unwrap_or_default();
    let facts = [facts.note.as_str(), &facts.owner, &facts.ticket, &until];
    let facts: Vec<&str> = facts.into_iter().filter(|fact| !fact.is_empty()).collect();
    if facts.is_empty() { range.to_string() } else { format!("{range} ({})", facts.join(", ")) }
}
