//! Objects that `import` found in another mail server, in the spelling of the files.

use std::collections::BTreeMap;

use posthouse_client::InputError;
use posthouse_client::address_rules::Rules;
use posthouse_policy::address::MapKind;
use posthouse_policy::connector::{ReceiveConnector, RemoteIpRange};
use posthouse_policy::route::{RouteAuth, SendConnector};
use posthouse_policy::setting::Record;
use posthouse_proto::v1::{Connector, Route};

use super::kinds::{Id, Kind};
use super::{Fields, Object, RangeFacts, fields, route_tls};

/// Keys with their values, as in a file.
pub(crate) type Keys = Fields;

/// A connector, route or domain.
#[derive(Clone, Debug)]
pub(crate) struct Imported(pub(crate) Id, pub(crate) Object);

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
    pub(crate) fn route(name: &str, keys: &Keys) -> Result<Self, InputError> {
        let route = fields::message::<SendConnector, Route>(name, keys)?;
        check_route(&route).map_err(|cause| InputError::usage(format!("route {name} is not valid"), cause, ""))?;
        let fields = route_tls::fields_of(&route);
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
pub(crate) fn connector_keys(name: &str, typed: &Keys) -> Result<(Keys, Vec<(String, String)>), InputError> {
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
    stored.auth =
        route.auth_user.clone().map(|user| RouteAuth { user, sealed_password: Default::default(), oauth: None });
    stored.check().map_err(|error| error.to_string())
}
