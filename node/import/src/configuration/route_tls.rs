//! The key `tls` of a route. Without it, a route with a login or on a port for TLS has the mode that
//! [`SendTls::unless_named`] gives it. So the keys of such a route name every mode, also `opportunistic`.

use posthouse_policy::route::{LoginKind, SendConnector, SendTls, SmartHost};
use posthouse_policy::setting::Record;
use posthouse_proto::v1;

use super::{Fields, field, fields};

const KEY: &str = "tls";

/// The keys of a route of the cluster, a file or an import.
pub(super) fn fields_of(route: &v1::Route) -> Fields {
    let mut keys = fields::of::<SendConnector>(route);
    let is_left_out = route.tls.is_some() && named(&keys).is_none();
    if is_left_out && unless_named(&keys, None) != SendTls::default() {
        insert(&mut keys, SendTls::default());
    }
    keys
}

/// The mode that the keys name.
pub(super) fn named(keys: &Fields) -> Option<SendTls> {
    field(keys, KEY)?.as_str()?.parse().ok()
}

/// The keys of the cluster and of the file for a comparison: each with the mode that the route has or gets, and without
/// the default.
pub(super) fn comparable(found: Option<&Fields>, wanted: &Fields) -> (Fields, Fields) {
    let stored = found.map(|keys| (named(keys).unwrap_or_default(), login(keys)));
    let mode = match named(wanted) {
        Some(mode) => mode,
        None if unless_named(wanted, None) == SendTls::default() => SendTls::default(),
        None => unless_named(wanted, stored),
    };
    let before = found.zip(stored).map(|(keys, (mode, _))| with_mode(keys, mode));
    (before.unwrap_or_default(), with_mode(wanted, mode))
}

fn unless_named(keys: &Fields, stored: Option<(SendTls, LoginKind)>) -> SendTls {
    let hosts: Vec<SmartHost> = fields::list(keys, "smart_hosts").iter().filter_map(|host| host.parse().ok()).collect();
    SendTls::unless_named(&hosts, login(keys), stored)
}

fn login(keys: &Fields) -> LoginKind {
    match (field(keys, "auth_user"), field(keys, "oauth_client_id")) {
        (None, _) => LoginKind::None,
        (Some(_), None) => LoginKind::Password,
        (Some(_), Some(_)) => LoginKind::OAuth,
    }
}

fn with_mode(keys: &Fields, mode: SendTls) -> Fields {
    let mut keys: Fields = keys.iter().filter(|(key, _)| key != KEY).cloned().collect();
    if mode != SendTls::default() {
        insert(&mut keys, mode);
    }
    keys
}

/// Adds the key at its place in the table of settings.
fn insert(keys: &mut Fields, mode: SendTls) {
    keys.push((KEY.to_owned(), mode.to_string().into()));
    keys.sort_by_key(|(key, _)| SendConnector::settings().position(|setting| setting.key() == key));
}
