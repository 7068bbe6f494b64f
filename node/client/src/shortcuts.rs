//! Shortcuts for the common cases (`--template`, `--relay`, `--auth`, `--tls`), and the auth mechanisms, permission
//! groups and rights that they stand for.

use clap::ValueEnum;
use posthouse_policy::connector::{AuthMechanism, Binding, PermissionGroup};
use posthouse_proto::v1::{Connector, StringList};

use crate::InputError;

/// A connector for a common case. The other shortcuts override their part of it.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Template {
    /// printers and scanners: no login, may send anywhere
    AnonymousRelay,
    /// no login, accepted domains only
    InternalOnly,
    /// port 587: login and TLS required, may send anywhere
    Authenticated,
    /// application servers: no login, TLS required, may send anywhere
    App,
}

impl Template {
    pub fn shortcuts(self) -> Shortcuts {
        let (relay, auth, tls) = match self {
            Self::AnonymousRelay => (Some(Relay::External), Auth::None, Tls::Opportunistic),
            Self::InternalOnly => (Some(Relay::Internal), Auth::None, Tls::Opportunistic),
            Self::Authenticated => (None, Auth::Required, Tls::Required),
            Self::App => (Some(Relay::External), Auth::None, Tls::Required),
        };
        Shortcuts { relay, auth: Some(auth), tls: Some(tls) }
    }

    /// A new connector that has nothing but this template.
    pub fn connector(self) -> Result<Connector, InputError> {
        let (shortcuts, mut connector) =
            (self.shortcuts(), Connector { bindings: self.bindings(), ..Connector::default() });
        let mut policy = Policy::of(&connector, None);
        policy.apply_tls(shortcuts);
        policy.apply_auth(shortcuts);
        policy.apply_relay(shortcuts)?;
        policy.store(shortcuts, &mut connector);
        Ok(connector)
    }

    /// Its bindings, if they are not the default ones.
    pub fn bindings(self) -> Option<StringList> {
        let values = Binding::everywhere(587).iter().map(ToString::to_string).collect();
        matches!(self, Self::Authenticated).then_some(StringList { values })
    }
}

/// Where anonymous clients may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Relay {
    /// anywhere
    External,
    /// to accepted domains
    Internal,
    /// nowhere
    None,
}

/// Whether clients log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Auth {
    /// logins are not offered
    None,
    /// clients may log in
    Optional,
    /// clients must log in
    Required,
    /// any login succeeds and gives no right; only for listed addresses
    Unchecked,
}

/// Whether clients use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Tls {
    /// TLS is not offered
    Off,
    /// clients may use TLS
    #[value(aliases = ["optional", "offered"])]
    Opportunistic,
    /// clients must use TLS
    Required,
}

/// The shortcuts of the template, overridden by those of the command line.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shortcuts {
    pub relay: Option<Relay>,
    pub auth: Option<Auth>,
    pub tls: Option<Tls>,
}

/// The three lists that the shortcuts change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    pub auth_mechanism: Vec<String>,
    pub permission_groups: Vec<String>,
    pub rights: Vec<String>,
}

const ANONYMOUS_USERS: &str = PermissionGroup::AnonymousUsers.as_str();
const EXCHANGE_USERS: &str = PermissionGroup::ExchangeUsers.as_str();
pub const ANONYMOUS_RELAY: &str = "anonymous:accept_any_recipient";
pub const UNCHECKED: &str = AuthMechanism::Unchecked.as_str();
/// The mechanisms by which a client proves who it is.
const LOGINS: [&str; 3] =
    [AuthMechanism::BasicAuth.as_str(), AuthMechanism::ScramSha256.as_str(), AuthMechanism::ClientCertificate.as_str()];
/// The groups whose members may relay after a login, and all groups of clients that log in. Two have a second name.
const RELAYING_GROUPS: [&str; 3] = [EXCHANGE_USERS, "authenticated_users", "exchange_servers"];
const LOGIN_GROUPS: [&str; 5] = [EXCHANGE_USERS, "authenticated_users", "exchange_servers", "partners", "partner"];

impl Policy {
    /// The lists of the command line, else those of the present connector, else those of a new one: TLS is offered and
    /// no client may send.
    pub fn of(typed: &Connector, base: Option<&Connector>) -> Self {
        let pick = |of: fn(&Connector) -> &Option<StringList>, fresh: &[&str]| {
            let given = of(typed).as_ref().or_else(|| base.and_then(|base| of(base).as_ref()));
            match (given, base) {
                (Some(given), _) => given.values.clone(),
                (None, Some(_)) => Vec::new(),
                (None, None) => fresh.iter().map(|word| (*word).to_owned()).collect(),
            }
        };
        Self {
            auth_mechanism: pick(|connector| &connector.auth_mechanism, &["tls"]),
            permission_groups: pick(|connector| &connector.permission_groups, &[]),
            rights: pick(|connector| &connector.rights, &[]),
        }
    }

    fn requires_login(&self) -> bool {
        offers_login(&self.auth_mechanism) && !self.admits_anonymous()
    }

    fn admits_anonymous(&self) -> bool {
        let is_submit = |right: &String| is_anonymous(right) && fold(right).ends_with("submit");
        has(&self.permission_groups, ANONYMOUS_USERS) || self.rights.iter().any(is_submit)
    }

    /// Single rights stay as they are, because the group would allow every sender.
    fn admit_anonymous(&mut self) {
        if !self.admits_anonymous() {
            add(&mut self.permission_groups, ANONYMOUS_USERS);
        }
    }

    /// Lets a list of the command line decide whether passwords need TLS.
    pub fn keep_typed_passwords(&mut self, typed: &Connector) {
        let typed = typed.auth_mechanism.as_ref().map_or(&[][..], |list| &list.values);
        if has(typed, "basic_auth") && !has(typed, "basic_auth_require_tls") {
            remove(&mut self.auth_mechanism, "basic_auth_require_tls");
        }
    }

    /// Refuses to let anonymous clients use a connector that requires a login, unless `--auth` is given too.
    pub fn check_login(&self, Shortcuts { relay, auth, .. }: Shortcuts) -> Result<(), InputError> {
        if auth.is_some() || !self.requires_login() || !matches!(relay, Some(Relay::External | Relay::Internal)) {
            return Ok(());
        }
        Err(InputError::usage(
            "this connector requires a login",
            "--relay is for anonymous clients; --permission-groups decides where others may send",
            "to let anonymous clients in, add --auth optional or --auth none",
        ))
    }

    /// Refuses a shortcut that changed a list of the command line. It may add mechanisms and rights, unless the list is
    /// empty, but no groups, because these would admit more clients.
    pub fn check_typed(
        &self,
        typed: &Connector,
        shortcut: impl Fn() -> (&'static str, String),
    ) -> Result<(), InputError> {
        let lists = [
            ("--auth-mechanism", &typed.auth_mechanism, &self.auth_mechanism, false),
            ("--permission-groups", &typed.permission_groups, &self.permission_groups, true),
            ("--rights", &typed.rights, &self.rights, false),
        ];
        for (list, typed, now, is_complete) in lists {
            let Some(StringList { values: typed }) = typed else { continue };
            let is_shorter = typed.iter().any(|word| !has(now, word));
            let is_longer = now.iter().any(|word| !has(typed, word));
            if is_shorter || is_longer && (is_complete || typed.is_empty()) {
                let (flag, value) = shortcut();
                let words = |list: &[String]| if list.is_empty() { "''".to_owned() } else { list.join(",") };
                return Err(InputError::usage(
                    format!("{flag} {value} and {list} {} contradict each other", words(typed)),
                    format!("{flag} {value} means {list} {}", words(now)),
                    format!("leave {flag} or {list} out"),
                ));
            }
        }
        Ok(())
    }

    pub fn apply_tls(&mut self, Shortcuts { tls, .. }: Shortcuts) {
        match tls {
            Some(Tls::Off) => {
                remove(&mut self.auth_mechanism, "tls");
                remove(&mut self.auth_mechanism, "basic_auth_require_tls");
            }
            Some(Tls::Opportunistic | Tls::Required) => {
                // Passwords went in clear text only because there was no TLS.
                let protects_passwords = !has(&self.auth_mechanism, "tls") && has(&self.auth_mechanism, "basic_auth");
                add(&mut self.auth_mechanism, "tls");
                if protects_passwords {
                    add(&mut self.auth_mechanism, "basic_auth_require_tls");
                }
            }
            None => {}
        }
    }

    pub fn apply_auth(&mut self, Shortcuts { auth, .. }: Shortcuts) {
        if auth.is_some_and(|auth| auth != Auth::Unchecked) {
            remove(&mut self.auth_mechanism, UNCHECKED);
        }
        match auth {
            Some(Auth::None | Auth::Unchecked) => {
                for mechanism in LOGINS {
                    remove(&mut self.auth_mechanism, mechanism);
                }
                remove(&mut self.auth_mechanism, "basic_auth_require_tls");
            }
            Some(Auth::Optional | Auth::Required) => {
                // With SCRAM or certificates, no password crosses the network.
                if !offers_login(&self.auth_mechanism) {
                    add(&mut self.auth_mechanism, "basic_auth");
                }
                // Passwords without TLS only where TLS is off.
                if has(&self.auth_mechanism, "basic_auth") && has(&self.auth_mechanism, "tls") {
                    add(&mut self.auth_mechanism, "basic_auth_require_tls");
                }
                // Partners stay partners, because a login does not imply relaying.
                if !has_any(&self.permission_groups, &LOGIN_GROUPS) {
                    add(&mut self.permission_groups, EXCHANGE_USERS);
                }
            }
            None => {}
        }
        if auth == Some(Auth::Unchecked) {
            add(&mut self.auth_mechanism, UNCHECKED);
        }
        if auth == Some(Auth::Required) {
            self.remove_anonymous();
        }
    }

    pub fn apply_relay(&mut self, Shortcuts { relay, auth, .. }: Shortcuts) -> Result<(), InputError> {
        match (relay, auth) {
            (Some(Relay::Internal), Some(Auth::Required)) => {
                return Err(InputError::usage(
                    "--relay internal and --auth required contradict each other",
                    "--relay internal lets anonymous clients in, and clients that log in may send anywhere",
                    "leave --relay out; for logins that may send to accepted domains only: --permission-groups partners",
                ));
            }
            (Some(Relay::None), _) => self.remove_anonymous(),
            (Some(Relay::External), Some(Auth::Required)) => {
                if !has_any(&self.permission_groups, &RELAYING_GROUPS) {
                    add(&mut self.permission_groups, EXCHANGE_USERS);
                }
            }
            (Some(Relay::External), _) => {
                self.admit_anonymous();
                if !self.rights.iter().any(|right| is_anonymous_relay(right)) {
                    self.rights.push(ANONYMOUS_RELAY.to_owned());
                }
            }
            (Some(Relay::Internal), _) => {
                self.admit_anonymous();
                self.rights.retain(|right| !is_anonymous_relay(right));
            }
            (None, _) => {}
        }
        Ok(())
    }

    /// Gives the lists to `connector`.
    pub fn store(self, Shortcuts { tls, .. }: Shortcuts, connector: &mut Connector) {
        let list = |values| Some(StringList { values });
        let Self { auth_mechanism, permission_groups, rights } = self;
        connector.auth_mechanism =
            list(if auth_mechanism.is_empty() { vec!["none".to_owned()] } else { auth_mechanism });
        connector.permission_groups = list(permission_groups);
        connector.rights = list(rights);
        connector.require_tls = tls.map(|tls| tls == Tls::Required).or(connector.require_tls);
        if tls == Some(Tls::Off) {
            connector.old_tls.get_or_insert(false);
        }
    }

    fn remove_anonymous(&mut self) {
        remove(&mut self.permission_groups, ANONYMOUS_USERS);
        self.rights.retain(|right| !is_anonymous(right));
    }
}

/// Whether a right is one of anonymous clients, under Exchange's name for them too.
fn is_anonymous(right: &str) -> bool {
    fold(right).trim_start_matches("ntauthority\\").starts_with("anonymous")
}

fn is_anonymous_relay(right: &str) -> bool {
    is_anonymous(right) && fold(right).ends_with("acceptanyrecipient")
}

/// Exchange's spelling, snake case and kebab case are the same word.
fn fold(word: &str) -> String {
    word.chars().filter(|c| !matches!(c, '-' | '_' | ' ')).map(|c| c.to_ascii_lowercase()).collect()
}

/// Whether a client can log in by any of these mechanisms.
pub fn offers_login(mechanisms: &[String]) -> bool {
    has_any(mechanisms, &LOGINS)
}

fn has_any(list: &[String], words: &[&str]) -> bool {
    words.iter().any(|word| has(list, word))
}

/// Whether `word` is in the list, in any spelling.
pub fn has(list: &[String], word: &str) -> bool {
    list.iter().any(|found| fold(found) == fold(word))
}

fn add(list: &mut Vec<String>, word: &str) {
    remove(list, "none");
    if !has(list, word) {
        list.push(word.to_owned());
    }
}

fn remove(list: &mut Vec<String>, word: &str) {
    list.retain(|found| fold(found) != fold(word));
}
