//! Compares whole sessions with `explain`: the replies that a device gets must be those that `explain` predicts.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::time::Instant;

use posthouse_policy::connector::StepKind;
use posthouse_policy::connector::{
    AuthMechanism, DomainKind, GrantedRight, PermissionGroup, Query, RemoteIpRange, SenderRule, Verdict as Decided,
    explain,
};
use posthouse_policy::credential::Verifier;
use posthouse_policy::state::{AcceptedDomain, AllowlistEntry, ClusterState, Entries, Versioned};
use posthouse_smtp::smtp::sasl;
use posthouse_smtp::smtp::session::{Action, AuthOutcome, Session, SessionConfig, Verdict};
use proptest::prelude::*;

use super::super::opening::configure;
use super::*;

const USER: &str = "scanner";
const ID: &str = " [0A1B]";

/// A device, and a driver that decides for its session as a node's driver does.
struct Device<'a> {
    view: &'a StateView,
    connector: Arc<ReceiveConnector>,
    local: SocketAddr,
    source: IpAddr,
    tls: bool,
    user: Option<String>,
    secret: Option<posthouse_policy::credential::SecretId>,
    reverse_path: ReversePath,
    session: Session,
    now: Instant,
}

impl<'a> Device<'a> {
    fn connect(view: &'a StateView, local: SocketAddr, source: IpAddr, tls: bool) -> Option<Self> {
        let connector = view.table.find(local, source, now_ms())?.connector;
        let mut config = SessionConfig::new("mx.example", source);
        "0A1B".clone_into(&mut config.session_id);
        configure(&mut config, &connector, tls, true);
        let now = Instant::now();
        let session = Session::new(config, now);
        let (user, secret, reverse_path) = (None, None, ReversePath::Null);
        let mut device = Self { view, connector, local, source, tls, user, secret, reverse_path, session, now };
        assert!(device.hear().starts_with("220 "));
        Some(device)
    }

    fn say(&mut self, line: &str) -> String {
        self.session.handle_bytes(self.now, format!("{line}\r\n").as_bytes());
        self.hear()
    }

    /// The last reply, without its line end and session id.
    fn hear(&mut self) -> String {
        let mut said = Vec::new();
        while let Some(action) = self.session.poll_action() {
            match action {
                Action::Send(bytes) => said.extend(bytes),
                Action::CheckAuth { user, .. } => {
                    let outcome = if self.log_in(&user) { AuthOutcome::Accepted } else { AuthOutcome::Refused };
                    self.session.handle_auth(self.now, outcome);
                }
                Action::SaslMessage { .. } => {
                    let outcome = match self.log_in(USER) {
                        true => AuthOutcome::AcceptedAs(USER.to_owned()),
                        false => AuthOutcome::Refused,
                    };
                    self.session.handle_auth(self.now, outcome);
                }
                Action::CheckMail { reverse_path, .. } => {
                    let verdict = self.ask(|device, connector, expired| {
                        mail(device.view, &device.session_auth(), connector, expired, &reverse_path)
                    });
                    self.reverse_path = reverse_path;
                    self.session.handle_mail(self.now, verdict);
                }
                Action::CheckRcpt { forward_path } => {
                    let verdict = self.ask(|device, connector, expired| {
                        rcpt(
                            device.view,
                            &device.session_auth(),
                            connector,
                            expired,
                            &device.reverse_path,
                            &forward_path,
                        )
                        .decision
                    });
                    self.session.handle_rcpt(self.now, verdict);
                }
                other => panic!("{other:?} was not asked for"),
            }
        }
        let said = String::from_utf8(said).unwrap();
        let last = said.trim_end().rsplit("\r\n").next().unwrap_or_default();
        last.strip_suffix(ID).unwrap_or(last).to_owned()
    }

    fn ask(&self, decide: impl FnOnce(&Self, &ReceiveConnector, Standing<'_>) -> Decision) -> Verdict {
        let Recheck::Unchanged(connector, expired) = recheck_connector(self.view, &self.session_auth()) else {
            panic!("nothing has changed, and another connector wins");
        };
        match decide(self, &connector, expired).verdict {
            Decided::Permit => Verdict::Permit,
            Decided::Deny(reply) => Verdict::Deny(reply),
        }
    }

    /// Logs in with the right password.
    fn log_in(&mut self, user: &str) -> bool {
        let found = &self.view.state.credentials[user].value;
        let secret = found.live_verifiers(now_ms()).next().map(Verifier::secret_id);
        if found
            .session_ok(secret.map_or(Proof::Assumed, Proof::Password), self.source, &self.connector.name, now_ms())
            .is_err()
        {
            return false;
        }
        (self.user, self.secret) = (Some(user.to_owned()), secret);
        let permitted = auth(self.view, &self.session_auth());
        if !permitted {
            (self.user, self.secret) = (None, None);
        }
        permitted
    }

    fn session_auth(&self) -> SessionAuth<'_> {
        SessionAuth {
            account: None,
            connector: &self.connector,
            local: self.local,
            source: self.source,
            tls: self.tls,
            user: self.user.as_deref(),
            proof: self.secret.map_or(Proof::Assumed, Proof::Password),
        }
    }

    /// Logs in with an offered mechanism, preferably a password.
    fn auth(&mut self) -> String {
        let offer = self.session_offer();
        match offer.contains("PLAIN") || !offer.contains("SCRAM") {
            true => self.say(&format!("AUTH PLAIN {}", sasl::encode(format!("\0{USER}\0right").as_bytes()))),
            false => self.say(&format!("AUTH SCRAM-SHA-256 {}", sasl::encode(b"n,,n=scanner,r=x"))),
        }
    }

    /// What the connector offers at least with TLS. A device that cannot log in without TLS tries the same mechanism.
    fn session_offer(&self) -> String {
        let offered = super::super::mechanisms::mechanisms(&self.connector, true);
        offered.into_iter().map(|mechanism| mechanism.as_str()).collect::<Vec<_>>().join(" ")
    }
}

/// A connector and its ranges, each with its expiry time.
type Listed = (ReceiveConnector, Vec<(RemoteIpRange, Option<i64>)>);

fn any_connector() -> impl Strategy<Value = Listed> {
    let group = prop::sample::select(&PermissionGroup::ALL[1..]);
    let right = prop::sample::select(vec![
        "anonymous:submit",
        "anonymous:accept_any_sender",
        "anonymous:accept_any_recipient",
        "authenticated:submit",
        "authenticated:accept_any_sender",
        "authenticated:accept_any_recipient",
    ]);
    use AuthMechanism::{BasicAuth, BasicAuthRequireTls, None as Nothing, ScramSha256, Tls};
    let mechanisms = prop::sample::select(vec![
        vec![Nothing],
        vec![Tls],
        vec![Tls, BasicAuth],
        vec![Tls, BasicAuth, BasicAuthRequireTls],
        vec![Tls, ScramSha256],
    ]);
    let range = (
        prop::sample::select(vec!["10.0.0.0/8", "10.0.0.0/24", "10.0.0.7", "0.0.0.0/0"]),
        // Permanent, expired, and valid for a long time.
        prop::sample::select(vec![None, None, Some(1), Some(i64::MAX)]),
    );
    let pattern = || prop::sample::select(vec![None, None, None, Some("corp.example"), Some("*.net"), Some("*")]);
    (
        prop::collection::btree_set(group, 0..3),
        prop::collection::btree_set(right, 0..4),
        mechanisms,
        prop::collection::vec(range, 1..3),
        any::<[bool; 6]>(),
        (pattern(), pattern()),
        prop::sample::select(vec![None, Some("corp.example"), Some("other.net")]),
    )
        .prop_map(|(groups, rights, mechanisms, ranges, switches, (allowed, denied), default_domain)| {
            let [enabled, require_tls, top, second, single, specific] = switches;
            let mut connector = ReceiveConnector::new("");
            connector.permission_groups = groups;
            connector.rights = rights.into_iter().map(|text| text.parse::<GrantedRight>().unwrap()).collect();
            connector.auth_mechanism = mechanisms.into_iter().collect();
            connector.enabled = enabled || single;
            connector.require_tls = require_tls && connector.offers_tls();
            connector.reject_reserved_top_level_recipient_domains = top;
            connector.reject_reserved_second_level_recipient_domains = second;
            connector.reject_single_label_recipient_domains = single;
            connector.allowed_recipient_domains = allowed.into_iter().map(|text| text.parse().unwrap()).collect();
            connector.denied_recipient_domains = denied.into_iter().map(|text| text.parse().unwrap()).collect();
            connector.default_domain = default_domain.map(str::to_owned);
            if specific {
                connector.bindings = vec!["10.0.0.25:25".parse().unwrap()];
            }
            (connector, ranges.into_iter().map(|(text, at)| (text.parse().unwrap(), at)).collect())
        })
}

fn any_credential() -> impl Strategy<Value = Credential> {
    let senders = prop::sample::select(vec!["*", "@corp.example", "a@other.net"]);
    (senders, prop::sample::select(vec![0, 0, 0, 1, 2, 3, 4])).prop_map(|(senders, trouble)| {
        let mut credential = Credential::new(USER);
        credential.senders = SenderRule(vec![senders.parse().unwrap()]);
        match trouble {
            1 => credential.enabled = false,
            2 => credential.expires_at_ms = Some(1),
            3 => credential.source_ranges = vec!["192.0.2.0/24".parse().unwrap()],
            4 => credential.connectors = vec!["c1".to_owned()],
            _ => {}
        }
        credential
    })
}

fn view(connectors: Vec<Listed>, credential: Credential) -> StateView {
    let (mut all, mut allowlist) = (BTreeMap::new(), BTreeMap::new());
    for (index, (mut connector, ranges)) in connectors.into_iter().enumerate() {
        connector.name = format!("c{index}");
        let mut entries = Entries::default();
        for (range, expires_at_ms) in ranges {
            let value = AllowlistEntry {
                range,
                note: String::new(),
                owner: String::new(),
                ticket: String::new(),
                expires_at_ms,
                created_by: String::new(),
                created_at_ms: 0,
            };
            entries.insert(Versioned { revision: 1, value });
        }
        allowlist.insert(connector.name.clone(), entries);
        all.insert(connector.name.clone(), Versioned { revision: 1, value: Arc::new(connector) });
    }
    let corp = AcceptedDomain { name: "corp.example".into(), with_subdomains: false, kind: DomainKind::Authoritative };
    let state = ClusterState {
        connectors: Arc::new(all),
        allowlist: Arc::new(allowlist),
        domains: Arc::new([(corp.name.clone(), Versioned { revision: 1, value: corp })].into()),
        credentials: Arc::new([(USER.to_owned(), Versioned { revision: 1, value: Arc::new(credential) })].into()),
        ..ClusterState::default()
    };
    StateView::build(state, 1, None)
}

#[test]
fn a_login_ends_with_the_mechanism_that_it_came_by() {
    use AuthMechanism::{BasicAuth, BasicAuthRequireTls, ClientCertificate, ScramSha256, Tls};
    let mut credential = Credential::new(USER);
    credential.senders = SenderRule(vec!["*".parse().unwrap()]);
    let phc = posthouse_policy::credential::hash(b"right", &[7; 16]).unwrap();
    credential.set_secret(posthouse_policy::credential::NewSecret { phc, scram: None, created_at_ms: 5 });
    let shown = posthouse_policy::credential::ClientCertificate::default();
    credential.certificates = vec![format!("sha256:{}", "00".repeat(32)).parse().unwrap()];
    let password = Proof::Password(credential.verifiers[0].secret_id());
    let certificate = Proof::Certificate(&shown);
    let usable = |mechanisms: &[AuthMechanism], tls: bool, proof: Proof<'_>| {
        let mut connector = ReceiveConnector::new("");
        connector.permission_groups = [PermissionGroup::ExchangeUsers].into();
        connector.auth_mechanism = mechanisms.iter().copied().collect();
        let view = view(vec![(connector, vec![("10.0.0.0/8".parse().unwrap(), None)])], credential.clone());
        let (local, source) = ("10.0.0.25:25".parse().unwrap(), "10.0.0.7".parse().unwrap());
        let connector = view.table.find(local, source, now_ms()).unwrap().connector;
        let auth = SessionAuth { account: None, connector: &connector, local, source, tls, user: Some(USER), proof };
        let sender = ReversePath::parse_path("<a@corp.example>").unwrap();
        let may_go_on = mail(&view, &auth, &connector, Standing::Listed, &sender).is_permitted();
        assert_eq!(super::auth(&view, &auth), may_go_on, "who may not go on may not log in anew");
        may_go_on
    };
    let all = [Tls, BasicAuth, BasicAuthRequireTls, ScramSha256, ClientCertificate];
    assert!(usable(&all, true, password) && usable(&all, true, certificate));
    assert!(!usable(&all, false, password), "passwords need TLS now");
    assert!(usable(&[Tls, BasicAuth], false, password));
    assert!(usable(&[Tls, ScramSha256], true, password));
    assert!(!usable(&[Tls, ClientCertificate], true, password));
    assert!(!usable(&[Tls, BasicAuth, ScramSha256], true, certificate));
    assert!(!usable(&[Tls], true, password));
}

#[test]
fn a_login_behind_an_expired_range_must_be_usable_on_the_next_connector_too() {
    let mut limited = Credential::new(USER);
    limited.connectors = vec!["c0".to_owned()];
    limited.senders = SenderRule(vec!["*".parse().unwrap()]);
    let mut submission = ReceiveConnector::new("");
    submission.auth_mechanism = [AuthMechanism::Tls, AuthMechanism::BasicAuth].into();
    submission.permission_groups = [PermissionGroup::ExchangeUsers].into();
    let listed = |range: &str, expires_at_ms| vec![(range.parse().unwrap(), expires_at_ms)];
    let (local, source) = ("10.0.0.25:25".parse().unwrap(), "10.0.0.7".parse().unwrap());
    for (expires_at_ms, accepted) in [(None, true), (Some(1), false)] {
        let narrow = (submission.clone(), listed("10.0.0.0/24", expires_at_ms));
        let view = view(vec![narrow, (submission.clone(), listed("10.0.0.0/8", None))], limited.clone());
        let known = &view.state.credentials[USER].value;
        let facts = |connector: &ReceiveConnector| known.facts(Proof::Assumed, source, &connector.name, now_ms());
        let query = Query {
            local,
            source,
            now_ms: now_ms(),
            tls: true,
            credential: Some(&facts as _),
            sender: &ReversePath::parse_path("<a@corp.example>").unwrap(),
            recipients: &[ForwardPath::parse_path("<b@corp.example>").unwrap()],
        };
        let read = Device::connect(&view, local, source, true).map(|mut device| {
            device.say("EHLO device.example");
            device.auth()
        });
        let has_logged_in = read.as_ref().is_some_and(|read| read.starts_with("235 "));
        assert_eq!(has_logged_in, accepted, "{expires_at_ms:?}: {read:?}");
        assert_eq!(explain(&view.table, &view, &query).accepted, accepted, "{expires_at_ms:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]
    #[test]
    fn a_device_reads_what_explain_says_command_by_command(
        connectors in prop::collection::vec(any_connector(), 0..4),
        credential in any_credential(),
        logs_in: bool,
        tls: bool,
        source in prop::sample::select(vec!["10.0.0.7", "10.0.0.8", "10.9.9.9", "192.0.2.1"]),
        local in prop::sample::select(vec!["10.0.0.25:25", "10.0.0.26:25", "10.0.0.25:587"]),
        sender in prop::sample::select(vec!["<>", "<a@corp.example>", "<a@other.net>"]),
        recipients in prop::collection::vec(prop::sample::select(vec![
            "<b@corp.example>", "<b@other.net>", "<b@x.test>", "<b@example.com>", "<b@host>", "<Postmaster>",
            "<b%x@corp.example>", "<\"b@other.net\"@corp.example>", "<b@[192.0.2.1]>",
        ]), 1..4),
    ) {
        let view = view(connectors, credential);
        let (local, source): (SocketAddr, IpAddr) = (local.parse().unwrap(), source.parse().unwrap());
        let paths: Vec<ForwardPath> = recipients.iter().map(|text| ForwardPath::parse_path(text).unwrap()).collect();
        let reverse_path = ReversePath::parse_path(sender).unwrap();
        let known = &view.state.credentials[USER].value;
        let facts = |connector: &ReceiveConnector| known.facts(Proof::Assumed, source, &connector.name, now_ms());
        let query = Query {
            local,
            source,
            now_ms: now_ms(),
            tls,
            credential: logs_in.then_some(&facts as _),
            sender: &reverse_path,
            recipients: &paths,
        };
        let told = explain(&view.table, &view, &query);
        let Some(mut device) = Device::connect(&view, local, source, tls) else {
            prop_assert_eq!(told.reply.to_string(), "421 4.3.2 Service not available");
            return Ok(());
        };
        prop_assert!(device.say("EHLO device.example").starts_with("250 "));
        let mut lines = Vec::new();
        if logs_in {
            lines.push(("AUTH".to_owned(), String::new()));
        }
        lines.push(("MAIL FROM".to_owned(), format!("MAIL FROM:{sender}")));
        let named = paths.iter().zip(&recipients);
        lines.extend(named.map(|(path, text)| (format!("RCPT {path}"), format!("RCPT TO:{text}"))));
        // `connect` and `STARTTLS` have no reply of their own here.
        let mut steps = told.steps.iter().filter(|step| ![StepKind::Connect, StepKind::StartTls].contains(&step.kind));
        let mut refused = None;
        for (step, line) in lines {
            let read = if line.is_empty() { device.auth() } else { device.say(&line) };
            let Some(said) = steps.next() else {
                // `explain` ends at a refused AUTH or MAIL.
                prop_assert!(refused.is_some(), "{} is not explained: {:?}", step, told);
                break;
            };
            prop_assert_eq!(&said.kind.to_string(), &step);
            prop_assert_eq!(said.accepted, read.starts_with('2'), "{} read {:?}; {:?}", step, read, told);
            if !said.accepted {
                prop_assert_eq!(&said.detail, &read);
                refused.get_or_insert(read);
            }
        }
        prop_assert_eq!(steps.next(), None);
        prop_assert_eq!(told.accepted, refused.is_none());
        if let Some(first) = refused {
            prop_assert_eq!(told.reply.to_string(), first);
        }
    }
}
