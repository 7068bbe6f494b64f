//! When certificates end: those for devices, the identities of nodes, fronts and administrators, and the cluster's CA.
//! The same for the OAuth2 secrets of routes and for API tokens. `status` warns in time, with the command that helps.

use std::collections::BTreeMap;

use posthouse_core::pki::{
    IdentityRole, SeenIdentities, SeenIdentity, certificate_details, certificate_starts_at_ms, is_issued_by,
};
use posthouse_core::tls::{Expiry, publish_expiry};
use posthouse_policy::advice::{Remedy, Warning, WarningKind, command};
use posthouse_policy::state::{ClusterState, Feature, StateView};
use posthouse_proto::v1;
use posthouse_runtime::client_tls::warning_time_ms;
use posthouse_runtime::clock::rfc3339;

use crate::context::Context;

const DAY_MS: i64 = 24 * 3600 * 1000;
/// A certificate is warned of when it has fewer days left than this.
const WARNING_DAYS: i64 = 30;
/// The same for the CA: with a new one, each device that verifies certificates needs a change.
const CA_WARNING_DAYS: i64 = 365;
/// A token may have been meant to expire, so its warning ends after so many days.
const EXPIRED_TOKEN_DAYS: i64 = 7;

/// The latest end of each identity that belongs to the cluster.
fn of_cluster(identities: &SeenIdentities, state: &ClusterState) -> BTreeMap<(Kind, String), i64> {
    let mut found = BTreeMap::new();
    for (key, SeenIdentity { role, name, expires_at_ms }) in &identities.all() {
        let (kind, belongs) = match role {
            IdentityRole::Node => (Kind::Node, state.is_member(name, key)),
            IdentityRole::Front => (Kind::Front, state.is_front(name, key)),
            // A cluster of an older version does not list its administrator.
            IdentityRole::Admin if !state.has(Feature::ListedAdministrators) => (Kind::Admin, true),
            IdentityRole::Admin => {
                (Kind::Admin, state.administrators.values().any(|found| found.value.public_key == *key))
            }
        };
        if belongs {
            let latest = found.entry((kind, name.clone())).or_insert(*expires_at_ms);
            *latest = (*latest).max(*expires_at_ms);
        }
    }
    found
}

/// What a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// Devices see it. `is_own`: the cluster's CA signed it, not another one.
    Server {
        is_own: bool,
    },
    Node,
    Front,
    Admin,
    Ca,
    /// The secret with which a route requests access tokens.
    Route,
    /// The API token of a script.
    Token,
}

/// A certificate with its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ending {
    kind: Kind,
    name: String,
    at_ms: i64,
    /// The start of a certificate for devices, or of a token.
    from_ms: Option<i64>,
}

/// All certificates whose end this node knows, the first to end first.
pub(crate) fn endings(view: &StateView, identities: &SeenIdentities) -> Vec<Ending> {
    let state = &view.state;
    let mut endings = Vec::new();
    let ca_pem = state.facts.as_ref().map_or("", |facts| facts.ca_pem.as_str());
    for certificate in state.certificates.values().map(|found| &found.value) {
        let is_own = is_issued_by(&certificate.chain_pem, ca_pem);
        let (name, at_ms) = (certificate.name.clone(), certificate.not_after_ms);
        endings.push(Ending {
            kind: Kind::Server { is_own },
            name,
            at_ms,
            from_ms: certificate_starts_at_ms(&certificate.chain_pem),
        });
    }
    for route in state.routes.values().map(|found| &found.value) {
        let client = route.auth.as_ref().and_then(|auth| auth.oauth.as_ref());
        if let Some(at_ms) = client.and_then(|client| client.secret_expires_at_ms) {
            endings.push(Ending { kind: Kind::Route, name: route.name.clone(), at_ms, from_ms: None });
        }
    }
    if let Some(facts) = &state.facts
        && let Ok((_, _, _, at_ms)) = certificate_details(ca_pem)
    {
        endings.push(Ending { kind: Kind::Ca, name: facts.name.clone(), at_ms, from_ms: None });
    }
    let identities = of_cluster(identities, state).into_iter();
    endings.extend(identities.map(|((kind, name), at_ms)| Ending { kind, name, at_ms, from_ms: None }));
    endings.sort_by_key(|ending| ending.at_ms);
    endings
}

/// The warnings about API tokens. They are no certificates, so neither the list nor the metrics have them.
pub(crate) fn token_warnings(state: &ClusterState, now_ms: i64) -> Vec<Warning> {
    let tokens = state.administrators.values().map(|found| &found.value).filter(|one| one.is_script() && !one.disabled);
    let endings = tokens.filter_map(|token| {
        let (name, at_ms) = (token.name.clone(), token.expires_at_ms?);
        Some(Ending { kind: Kind::Token, name, at_ms, from_ms: Some(token.created_at_ms) })
    });
    let recent = endings.filter(|ending| ending.at_ms > now_ms - EXPIRED_TOKEN_DAYS * DAY_MS);
    recent.filter_map(|ending| ending.warning(now_ms)).collect()
}

/// Publishes the ends of all certificates as metrics.
pub fn publish_certificate_expiry(context: &Context) {
    let endings = endings(&context.view(), &context.identities).into_iter();
    publish_expiry(
        endings
            .map(|Ending { kind, name, at_ms, from_ms }| Expiry { role: kind.role(), name, at_ms, from_ms })
            .collect(),
    );
}

/// The list in the cluster's status.
pub(crate) fn expiries_out(endings: &[Ending]) -> Vec<v1::CertificateExpiry> {
    let out = endings.iter().map(|ending| v1::CertificateExpiry {
        kind: ending.kind.role().unwrap_or("server").to_owned(),
        name: ending.name.clone(),
        expires_at: rfc3339(ending.at_ms),
    });
    out.collect()
}

/// Warns 30, 14 and 3 days before a certificate expires, more urgently each time, and a year before the CA does.
/// For a certificate with a short life, all three times are shorter.
pub(crate) fn warnings(endings: &[Ending], now_ms: i64) -> Vec<Warning> {
    endings.iter().filter_map(|ending| ending.warning(now_ms)).collect()
}

impl Kind {
    /// The role of an identity; `None` for a server certificate.
    fn role(self) -> Option<&'static str> {
        match self {
            Self::Server { .. } => None,
            Self::Node => Some("node"),
            Self::Front => Some("front"),
            Self::Admin => Some("admin"),
            Self::Ca => Some("ca"),
            Self::Route => Some("route"),
            Self::Token => Some("token"),
        }
    }
}

impl Ending {
    fn warning(&self, now_ms: i64) -> Option<Warning> {
        let left_ms = self.at_ms.saturating_sub(now_ms);
        let (what, effect, remedies) = self.words();
        let first_ms = match self.from_ms {
            _ if self.kind == Kind::Ca => CA_WARNING_DAYS * DAY_MS,
            Some(from_ms) => warning_time_ms(from_ms, self.at_ms),
            None => WARNING_DAYS * DAY_MS,
        };
        // The later steps shrink with the first.
        let is_within = |days: i64| left_ms < first_ms.min(WARNING_DAYS * DAY_MS) * days / WARNING_DAYS;
        let left = match left_ms / DAY_MS {
            ..3 => format!("{} hours", left_ms / 3_600_000),
            days => format!("{days} days"),
        };
        let text = match left_ms {
            ..=0 => format!("{what} has expired: {effect}"),
            _ if is_within(3) => format!("URGENT: {what} expires in {left}"),
            _ if is_within(14) => format!("{what} expires in {left}, soon"),
            _ if left_ms < first_ms => format!("{what} expires in {left}"),
            _ => return None,
        };
        let kind = match self.kind {
            Kind::Route => WarningKind::SecretExpires,
            Kind::Token => WarningKind::TokenExpires,
            _ => WarningKind::CertificateExpires,
        };
        Some(Warning {
            remedies,
            ..Warning::new(kind, text).about(self.kind.role().unwrap_or("certificate"), &self.name)
        })
    }

    /// What it is, what happens after its end, and what helps.
    fn words(&self) -> (String, &'static str, Vec<Remedy>) {
        let (name, run) = (&self.name, |command| Remedy::run("", command));
        match self.kind {
            Kind::Server { is_own } => {
                let fix = match is_own {
                    true => command!("posthousectl tls issue", name),
                    false => command!("posthousectl tls import", name, "--cert FILE --key FILE"),
                };
                (format!("certificate \"{name}\""), "devices that verify it refuse", vec![run(fix)])
            }
            Kind::Node => (
                format!("the identity of node {name}"),
                "the other members refuse it",
                vec![
                    run(command!("sudo posthousectl node leave")),
                    Remedy::run("then", command!("sudo posthousectl node add --replaces", name)),
                ],
            ),
            Kind::Front => (
                format!("the identity of front {name}"),
                "nodes refuse it",
                vec![
                    run(command!("posthousectl front remove", name)),
                    Remedy::words("then join it again with an empty data directory"),
                ],
            ),
            Kind::Admin => (
                format!("the certificate of administrator {name}"),
                "nodes refuse it",
                vec![
                    Remedy::run("on a node", command!("sudo posthousectl user remove", name, "--keep-access")),
                    Remedy::run("then", command!("sudo posthousectl user add", name, "--role ROLE")),
                ],
            ),
            Kind::Ca => (
                format!("the CA of cluster {name}"),
                "nodes, fronts and administrators refuse each other",
                vec![run(command!("posthousectl tls ca rotate"))],
            ),
            Kind::Token => (
                format!("API token {name}"),
                "its script is refused",
                vec![
                    run(command!("posthousectl user set", name, "--expires 365d")),
                    Remedy::run("if no script needs it", command!("posthousectl api-token remove", name)),
                ],
            ),
            Kind::Route => (
                format!("the OAuth2 secret of route {name}"),
                "the provider refuses it, and messages wait",
                vec![Remedy::run(
                    "create a new one there, then",
                    command!("posthousectl route set", name, "--oauth-secret-file FILE"),
                )],
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use posthouse_core::pki::{Authority, DataKey, KeyType};
    use posthouse_core::raft::fake::init_cluster;
    use posthouse_core::tls::issue_certificate;
    use posthouse_policy::route::{OAuthClient, OAuthGrant, RouteAuth, SendConnector};
    use posthouse_policy::state::{Administrator, AdministratorRole, Change, ClusterState, Versioned, apply};
    use time::OffsetDateTime;

    use super::*;

    /// The end of a certificate that begins at 0.
    const SERVER_END: i64 = 820 * DAY_MS;
    const CA_END: i64 = 7300 * DAY_MS;

    #[test]
    fn a_token_is_warned_of_until_a_week_after_its_end() {
        let warnings = |life_days: i64, disabled, on_day: i64| {
            let (name, token_sha256) = ("backup".to_owned(), "00".to_owned());
            let expires_at_ms = Some(life_days * DAY_MS);
            let value =
                Administrator { name: name.clone(), token_sha256, expires_at_ms, disabled, ..Default::default() };
            let administrators = Arc::new([(name, Versioned { revision: 1, value })].into());
            let found = token_warnings(&ClusterState { administrators, ..Default::default() }, on_day * DAY_MS);
            Vec::from_iter(found.iter().map(Warning::text)).concat()
        };
        assert_eq!(warnings(365, false, 340), "API token backup expires in 25 days");
        assert_eq!(warnings(365, false, 363), "URGENT: API token backup expires in 48 hours");
        assert_eq!(warnings(365, false, 366), "API token backup has expired: its script is refused");
        let quiet = [(365, false, 330), (365, false, 373), (365, true, 363), (8, false, 1)];
        assert_eq!(quiet.map(|(life, disabled, day)| warnings(life, disabled, day)), [""; 4]);
    }

    /// A cluster with node n1, made at 0, with the certificate `default` of its CA and `smtp` of another.
    fn view() -> StateView {
        let (now, data_key) = (OffsetDateTime::UNIX_EPOCH, DataKey::generate());
        let ours = Authority::create("test", "ours", now).unwrap().0;
        let other = Authority::create("test", "other", now).unwrap().0;
        let names = ["smtp.corp.example".to_owned()];
        let mut init = init_cluster("n1", "127.0.0.1:1");
        if let Change::InitCluster(new) = &mut init.change {
            new.facts.ca_pem = ours.ca_pem().to_owned();
            new.certificate = issue_certificate(&ours, &data_key, "default", &names, KeyType::Ecdsa, now).unwrap();
            new.administrators = vec![Administrator {
                name: "admin".to_owned(),
                role: AdministratorRole::Admin,
                public_key: "a key".to_owned(),
                token_sha256: String::new(),
                expires_at_ms: None,
                disabled: false,
                created_by: String::new(),
                created_at_ms: 0,
                ..Administrator::default()
            }];
        }
        let mut state = ClusterState::default();
        apply(&mut state, &init, 1);
        let mut smtp = issue_certificate(&other, &data_key, "smtp", &names, KeyType::Ecdsa, now).unwrap();
        smtp.not_after_ms += DAY_MS;
        Arc::make_mut(&mut state.certificates)
            .insert("smtp".to_owned(), Versioned { revision: 2, value: Arc::new(smtp) });
        StateView::build(state, 2, None)
    }

    #[test]
    fn a_certificate_is_warned_of_at_30_14_and_3_days() {
        let endings = endings(&view(), &SeenIdentities::default());
        let said = |days: i64| {
            let warnings = warnings(&endings, SERVER_END - days * DAY_MS - 3_600_000);
            warnings.into_iter().next().unwrap_or_default()
        };
        assert_eq!(said(31), "");
        assert_eq!(said(29), "certificate \"default\" expires in 29 days   posthousectl tls issue default");
        assert!(said(13).starts_with("certificate \"default\" expires in 13 days, soon   "));
        assert!(said(2).starts_with("URGENT: certificate \"default\" expires in 49 hours   "));
        assert!(said(-1).starts_with("certificate \"default\" has expired: devices that verify it refuse   "));
        let both = warnings(&endings, SERVER_END);
        let import = "posthousectl tls import smtp --cert FILE --key FILE";
        assert!(both.len() == 2 && both[1].ends_with(import), "another CA's cannot be issued here: {both:?}");
    }

    #[test]
    fn the_ca_is_warned_of_a_year_before() {
        let endings = endings(&view(), &SeenIdentities::default());
        let said = |days: i64| warnings(&endings, CA_END - days * DAY_MS - 1).iter().any(|one| one.contains("the CA"));
        assert!(!said(365) && said(364));
    }

    #[test]
    fn an_oauth2_secret_is_warned_of() {
        let mut view = view();
        let mut route = SendConnector::new("default");
        let oauth = OAuthClient {
            grant: OAuthGrant::ClientSecret,
            token_url: "https://login.example/token".parse().unwrap(),
            client_id: "app".to_owned(),
            scope: String::new(),
            proxy: None,
            secret_expires_at_ms: Some(90 * DAY_MS),
        };
        route.auth = Some(RouteAuth {
            user: "u".to_owned(),
            sealed_password: posthouse_policy::secret::SealedSecret("x".to_owned()),
            oauth: Some(oauth),
        });
        let route = Versioned { revision: 2, value: Arc::new(route) };
        Arc::make_mut(&mut view.state.routes).insert("default".to_owned(), route);
        let endings = endings(&view, &SeenIdentities::default());
        assert!(warnings(&endings, 59 * DAY_MS).is_empty());
        let warned = warnings(&endings, 61 * DAY_MS);
        let fix = "posthousectl route set default --oauth-secret-file FILE";
        assert!(warned.len() == 1 && warned[0].ends_with(fix), "{warned:?}");
    }

    #[test]
    fn identities_are_listed_while_the_cluster_has_them() {
        let identities = SeenIdentities::default();
        identities.note(IdentityRole::Node, "n1", "old key", 5 * DAY_MS);
        identities.note(IdentityRole::Node, "n1", "new key", 6 * DAY_MS);
        identities.note(IdentityRole::Node, "n9", "its key", DAY_MS);
        identities.note(IdentityRole::Front, "f9", "its key too", DAY_MS);
        identities.note(IdentityRole::Admin, "admin", "a key", 9 * DAY_MS);
        identities.note(IdentityRole::Admin, "removed", "another key", 9 * DAY_MS);
        let found = expiries_out(&endings(&view(), &identities));
        let found: Vec<_> =
            found.iter().map(|one| (one.kind.as_str(), one.name.as_str(), &one.expires_at[..10])).collect();
        let expected = [
            ("node", "n1", "1970-01-07"),
            ("admin", "admin", "1970-01-10"),
            ("server", "default", "1972-03-31"),
            ("server", "smtp", "1972-04-01"),
            ("ca", "test", "1989-12-27"),
        ];
        assert_eq!(found, expected);
    }

    fn warnings(endings: &[Ending], now_ms: i64) -> Vec<String> {
        super::warnings(endings, now_ms).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn warnings_follow_a_short_lifetime() {
        let said = |lifetime_days: i64, left_hours: i64| {
            let (kind, at_ms) = (Kind::Server { is_own: false }, lifetime_days * DAY_MS);
            let ending = Ending { kind, name: "public".to_owned(), at_ms, from_ms: Some(0) };
            ending.warning(at_ms - left_hours * 3_600_000).map(|warning| warning.to_string()).unwrap_or_default()
        };
        // ACME clients renew when a third is left.
        assert_eq!([said(6, 48), said(45, 15 * 24), said(90, 29 * 24)], ["", "", ""]);
        assert!(said(6, 35).contains("expires in 35 hours   "));
        assert!(said(6, 16).contains("expires in 16 hours, soon"));
        assert!(said(6, 3).starts_with("URGENT"));
        assert!(said(45, 11 * 24).contains("expires in 11 days   "));
        assert!(said(200, 29 * 24).contains("expires in 29 days   ") && said(200, 31 * 24).is_empty());
    }
}
