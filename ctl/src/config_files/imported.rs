//! Objects that `import` found in another mail server, as files for `diff -f` and `apply -f`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use posthouse_policy::address::MapKind;
use posthouse_policy::connector::{ReceiveConnector, RemoteIpRange};
use posthouse_policy::route::{RouteAuth, SendConnector};
use posthouse_policy::setting::Record;
use posthouse_proto::v1::{Connector, Route};

use super::kinds::{Id, Kind, Objects, SECRETS};
use super::{Fields, Object, RangeFacts, export, fields, read, write};
use crate::commands::shared::address_rules::Rules;
use crate::error::{Exit, Failure, code};

/// Keys with their values, as in a file.
pub(crate) type Keys = Fields;

/// The first line of each file, by which the next import recognises those of an earlier one.
const MARK: &str = "# Written by posthousectl import.";

/// A connector, route or domain.
#[derive(Clone, Debug)]
pub(crate) struct Imported(Id, Object);

impl Imported {
    /// A connector, with a note for each range.
    pub(crate) fn connector(name: &str, keys: Keys, ranges: BTreeMap<RemoteIpRange, String>) -> Self {
        let facts = |note| RangeFacts { note, ..RangeFacts::default() };
        let ranges = ranges.into_iter().map(|(range, note)| (range, facts(note))).collect();
        Self((Kind::Connector, name.to_owned()), Object { fields: keys, ranges, ..Object::default() })
    }

    /// A route.
    ///
    /// # Errors
    /// When a value is not valid.
    pub(crate) fn route(name: &str, keys: &Keys) -> Result<Self, Failure> {
        let route = fields::message::<SendConnector, Route>(name, keys)?;
        check_route(&route).map_err(|cause| Failure::usage(format!("route {name} is not valid"), cause, ""))?;
        let fields = fields::of::<SendConnector>(&route);
        Ok(Self((Kind::Route, name.to_owned()), Object { fields, ..Object::default() }))
    }

    /// An accepted domain, such as `*.corp.example`, and its type.
    pub(crate) fn domain(name: &str, kind: &str) -> Self {
        let (id, fields) = fields::domain(name, kind);
        Self((Kind::Domain, id), Object { fields, ..Object::default() })
    }

    /// All aliases, or all rewrites.
    pub(crate) fn rules(kind: MapKind, rules: Rules) -> Self {
        let kind = if kind == MapKind::Alias { Kind::Alias } else { Kind::Rewrite };
        Self((kind, String::new()), Object { rules, ..Object::default() })
    }

    pub(crate) fn name(&self) -> &str {
        &self.0.1
    }

    pub(crate) fn is_route(&self) -> bool {
        self.0.0 == Kind::Route
    }

    pub(crate) fn is_domain(&self) -> bool {
        self.0.0 == Kind::Domain
    }
}

/// The keys of a connector in the spelling of the files, without defaults; and those that are not valid here, each with
/// the reason.
///
/// # Errors
/// When a value cannot be read.
pub(crate) fn connector_keys(name: &str, typed: &Keys) -> Result<(Keys, Vec<(String, String)>), Failure> {
    let connector = fields::connector(name, typed)?;
    if check(&connector).is_ok() {
        return Ok((fields::of::<ReceiveConnector>(&connector), Vec::new()));
    }
    // One after another. What fails is tried again after the others, because some are valid together only.
    let (mut good, mut left) = (Keys::new(), typed.clone());
    loop {
        let tried = left.len();
        let mut wrong = Vec::new();
        for key in std::mem::take(&mut left) {
            good.push(key);
            if let Err(cause) = check(&fields::connector(name, &good)?) {
                wrong.extend(good.pop().map(|key| (key, cause)));
            }
        }
        if wrong.is_empty() || wrong.len() == tried {
            let connector = fields::connector(name, &good)?;
            let wrong = wrong.into_iter().map(|((key, _), cause)| (key, cause)).collect();
            return Ok((fields::of::<ReceiveConnector>(&connector), wrong));
        }
        left = wrong.into_iter().map(|(key, _)| key).collect();
    }
}

/// Checks what the cluster would check, as far as the connector alone decides it.
fn check(connector: &Connector) -> Result<(), String> {
    // Its name on the old server need not be valid here, because it gets another one.
    let mut stored = ReceiveConnector::new("imported");
    stored.merge(connector).map_err(|error| error.cause)?;
    stored.check().map_err(|error| error.to_string())
}

/// The same for a route.
fn check_route(route: &Route) -> Result<(), String> {
    let mut stored = SendConnector::new(&route.name);
    stored.merge(route).map_err(|error| error.cause)?;
    stored.auth = route.auth_user.clone().map(|user| RouteAuth { user, sealed_password: String::new(), oauth: None });
    stored.check().map_err(|error| error.to_string())
}

/// Writes the files and a report into a directory. Files of an earlier import are replaced. Returns their paths.
///
/// # Errors
/// When the directory has other configuration files, or cannot be written; or when `apply` could not read a file.
pub(crate) fn write_files(directory: &Path, found: Vec<Imported>, report: String) -> Result<Vec<PathBuf>, Failure> {
    let is_foreign = |path: &PathBuf| !std::fs::read(path).is_ok_and(|text| text.starts_with(MARK.as_bytes()));
    let present = if directory.is_dir() { read::toml_files(directory)? } else { Vec::new() };
    if let Some(foreign) = present.iter().find(|path| is_foreign(path)) {
        return Err(Failure::new(
            Exit::Invalid,
            code::FILE,
            format!("{} has other configuration files", directory.display()),
            format!("{} is not from an import, and would be mixed with it", foreign.display()),
            "choose an empty directory",
        ));
    }
    let objects: Objects = found.into_iter().map(|Imported(id, object)| (id, object)).collect();
    let mut files = BTreeMap::from([(PathBuf::from("IMPORT.md"), report)]);
    for (file, kind, about) in [
        ("domains.toml", Kind::Domain, ""),
        ("routes.toml", Kind::Route, SECRETS),
        ("aliases.toml", Kind::Alias, ""),
        ("rewrites.toml", Kind::Rewrite, ""),
    ] {
        // An empty table would say that there are none, and apply --prune would delete those of the cluster.
        if objects.keys().any(|(found, _)| *found == kind) {
            files.insert(file.into(), format!("{MARK}\n{about}{}", write::tables(kind, &objects)));
        }
    }
    let mut taken = BTreeSet::new();
    for ((_, name), object) in objects.iter().filter(|((kind, _), _)| *kind == Kind::Connector) {
        let path = PathBuf::from("connectors").join(format!("{}.toml", write::file_name(name, &mut taken)));
        files.insert(path, format!("{MARK}\n{}", write::table(Kind::Connector, name, object)));
    }
    let mut read_back = read::Files::default();
    for (path, text) in files.iter().filter(|(_, text)| text.starts_with(MARK)) {
        read_back.add(&path.display().to_string(), directory, text).map_err(|failure| {
            failure.with_fix("nothing was written; correct this value in the export").with_code(code::IMPORT)
        })?;
    }
    export::replace(directory, &files, MARK).map_err(|error| {
        let what = format!("{} cannot be written", directory.display());
        Failure::new(Exit::Invalid, code::FILE, what, error.to_string(), "choose a directory that you may write")
    })?;
    Ok(files.into_keys().map(|file| directory.join(file)).collect())
}
