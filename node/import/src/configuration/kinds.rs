//! The kinds of objects that files have. A row says how a kind is listed, put and deleted, in which phase, and where
//! its secret comes from. Its word, settings and history are in the row of the cluster's table ([`ObjectKind`]).
//!
//! Settings, certificates, aliases, rewrites and the ranges of connectors also have code of their own in `cluster` and
//! `plan`.

use std::collections::BTreeMap;

use clap::ValueEnum;
use posthouse_client::InputError;
use posthouse_client::setting_flags;
use posthouse_client::setting_values::written;
use posthouse_policy::address::MapKind;
use posthouse_policy::advice::{CommandLine, command};
use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::credential::{Credential, Directory};
use posthouse_policy::route::{Alert, SendConnector};
use posthouse_policy::setting::{Reach, Record, Setting};
use posthouse_policy::state::ObjectKind;
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::configuration_change::Change;
use posthouse_proto::v1::{self, NameRequest, WriteOptions};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fields::list;
use super::{Fields, Object, field, fields, route_tls};

/// A kind of object, named as its command. In the order of the export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub enum Kind {
    Settings,
    Domain,
    Certificate,
    ClientCa,
    Connector,
    Route,
    Credential,
    Alias,
    Rewrite,
    Alert,
    Directory,
}

impl Kind {
    pub fn row(self) -> Row {
        match self {
            Self::Settings => special(ObjectKind::Settings, "settings.toml", Phase::Settings),
            Self::Domain => domain(),
            Self::Certificate => Row {
                delete: Some((Phase::DeleteCertificate, Change::DeleteCertificate)),
                ..special(ObjectKind::Certificate, "certificates.toml", Phase::Certificate)
            },
            Self::ClientCa => client_ca(),
            Self::Connector => connector(),
            Self::Route => route(),
            Self::Credential => credential(),
            Self::Alias => special(ObjectKind::Alias, "aliases.toml", Phase::AddressRules),
            Self::Rewrite => special(ObjectKind::Rewrite, "aliases.toml", Phase::AddressRules),
            Self::Alert => alert(),
            Self::Directory => directory(),
        }
    }

    pub fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// The table of a file that has these objects.
    pub fn word(self) -> &'static str {
        self.row().stored.map_or("client_ca", ObjectKind::word)
    }

    /// Whether `history rollback` restores it.
    pub fn can_be_rolled_back(self) -> bool {
        self.row().stored.is_some_and(ObjectKind::has_history)
    }

    pub fn map(self) -> Option<MapKind> {
        match self {
            Self::Alias => Some(MapKind::Alias),
            Self::Rewrite => Some(MapKind::Rewrite),
            _ => None,
        }
    }

    /// The settings that files have.
    pub fn settings(self) -> impl Iterator<Item = &'static Setting> {
        self.row().stored.into_iter().flat_map(ObjectKind::settings).filter(|setting| setting.reach != Reach::Shown)
    }

    /// The keys that name a file with the secret.
    pub fn secret_keys(self) -> &'static [&'static str] {
        self.row().secret.map_or(&[], |secret| secret.keys)
    }

    /// The keys of an object, without their aliases.
    pub fn keys(self) -> impl Iterator<Item = &'static str> {
        self.settings().map(Setting::key).chain(self.row().other_keys.iter().chain(self.secret_keys()).copied())
    }

    /// Whether an object has this key or alias.
    pub fn is_key(self, key: &str) -> bool {
        self.keys().any(|known| known == key) || self.settings().any(|setting| setting_flags::is_key(setting, key))
    }

    /// The keys of the object that was `found` in the cluster and of the `wanted` object, as they are compared.
    pub(super) fn comparable(self, found: Option<&Object>, wanted: &Object) -> (Fields, Fields) {
        let found = found.map(|found| &found.fields);
        match self {
            Self::Route => route_tls::comparable(found, &wanted.fields),
            _ => (found.cloned().unwrap_or_default(), wanted.fields.clone()),
        }
    }

    /// The default of a key, in words that its flag accepts.
    pub fn default_of(self, key: &str) -> Value {
        let found = self.settings().find(|setting| setting.key() == key);
        found.map_or(Value::Null, |setting| written(setting, &setting.default))
    }
}

/// Kind and name. Settings, client CAs, aliases and rewrites are one object each, without a name.
pub type Id = (Kind, String);

pub type Objects = BTreeMap<Id, Object>;

/// `connector scanners`.
pub fn called((kind, name): &Id) -> String {
    format!("{} {name}", kind.word()).trim_end().to_owned()
}

/// `connector/scanners`, as the history names it.
pub fn path((kind, name): &Id) -> String {
    format!("{}/{name}", kind.word()).trim_end_matches('/').to_owned()
}

/// How files treat one kind.
pub struct Row {
    /// `None` for the client CAs, which the cluster stores with its settings.
    pub stored: Option<ObjectKind>,
    /// Where `export --out` writes it. Each connector has a file of its own.
    pub file: Option<&'static str>,
    /// Keys that are no settings.
    pub other_keys: &'static [&'static str],
    /// Spells the keys of the object with this name as the cluster does, and leaves out defaults.
    pub canonical: fn(&str, &Fields) -> Result<Fields, InputError>,
    /// The objects of the cluster, each with its name.
    pub list: Option<fn(&Listed) -> Listing>,
    /// When objects are created and changed.
    pub phase: Phase,
    /// Makes the request that creates or changes an object.
    pub put: Option<fn(Put<'_>) -> Requested>,
    pub delete: Option<(Phase, Delete)>,
    pub secret: Option<Secret>,
}

/// What the calls of a cluster listed. Kinds that are not compared may stay empty.
#[derive(Default)]
pub struct Listed {
    pub connectors: Vec<v1::Connector>,
    pub ranges: Vec<v1::AllowlistEntry>,
    pub domains: Vec<v1::Domain>,
    pub routes: Vec<v1::Route>,
    pub credentials: Vec<v1::Credential>,
    pub alerts: Vec<v1::Alert>,
    pub directories: Vec<v1::Directory>,
    pub aliases: Vec<v1::AddressRule>,
    pub rewrites: Vec<v1::AddressRule>,
}

type Listing = Vec<(String, Object)>;
/// `None` if nothing can be tried.
type Requested = Result<Option<Change>, InputError>;
type Delete = fn(NameRequest) -> Change;

/// The order of the changes: what others name comes first, and deletions come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Certificate,
    Settings,
    Domain,
    Connector,
    AddressRules,
    AddRanges,
    EnableConnector,
    RemoveRanges,
    Route,
    Credential,
    DeleteCredential,
    DeleteRoute,
    DeleteConnector,
    DeleteDomain,
    DeleteCertificate,
}

/// Where a new object gets its secret.
pub struct Secret {
    /// `a password`.
    pub what: &'static str,
    /// The keys that name a file with the secret, the usual key first.
    pub keys: &'static [&'static str],
    /// The name of the object follows it in the name of the variable.
    pub variable: &'static str,
    /// The command that makes the object with this name, and its secret.
    pub command: fn(&str, &Object) -> CommandLine,
}

/// The comment in exported files. A test compares it with the rows.
pub const SECRETS: &str = "\
# Passwords and private keys are never in these files. A cluster that has the object keeps its secret. For a new object
# or a new server:
#   credential   password_file = \"FILE\", or the variable POSTHOUSECTL_PASSWORD_ and its name, as in …_SCANNER_CORP_EXAMPLE
#   route        auth_password_file or oauth_secret_file = \"FILE\", or the variable POSTHOUSECTL_ROUTE_PASSWORD_ and its name
#   alert        url_file = \"FILE\", or the variable POSTHOUSECTL_ALERT_URL_ and its name
#   directory    password_file = \"FILE\", or the variable POSTHOUSECTL_DIRECTORY_PASSWORD_ and its name
#   certificate  cert = \"FILE\" and key = \"FILE\"
# Files are named relative to this one; keep those with secrets out of git.
";

/// An object that is created or changed.
pub struct Put<'a> {
    pub id: &'a Id,
    pub wanted: &'a Object,
    /// As the cluster has it.
    pub found: Option<&'a Object>,
    /// The keys that differ from `found`.
    pub keys: &'a Fields,
    pub options: Option<WriteOptions>,
    /// Reads the secret. Without a secret the plan is tried, and refused before anything is changed.
    pub secret: &'a mut dyn FnMut() -> Result<Option<String>, InputError>,
}

impl Put<'_> {
    /// The message of the admin API that has the keys that differ.
    pub fn message<M>(&self, of: fn(&str, &Fields) -> Result<M, InputError>) -> Result<M, InputError> {
        of(&self.id.1, self.keys).map_err(|failure| failure.in_file(&self.wanted.place, "correct that value"))
    }

    /// The secret, or a `stand_in` for the trial.
    fn secret_or(&mut self, stand_in: &str) -> Result<Option<String>, InputError> {
        Ok(Some((self.secret)()?.unwrap_or_else(|| stand_in.to_owned())))
    }
}

const UNUSED_PASSWORD: &str = "a password that is never used";

/// A kind that needs more than its row.
fn special(stored: ObjectKind, file: &'static str, phase: Phase) -> Row {
    Row {
        stored: Some(stored),
        file: Some(file),
        other_keys: &[],
        canonical: |_, _| Ok(Fields::new()),
        list: None,
        phase,
        put: None,
        delete: None,
        secret: None,
    }
}

/// An object of the cluster with the table of settings `R`.
fn listed<R: Record>(name: &str, revision: u64, message: &impl Serialize) -> (String, Object) {
    (name.to_owned(), Object { fields: fields::of::<R>(message), revision, ..Object::default() })
}

fn domain() -> Row {
    Row {
        list: Some(|all| {
            let object = |found: &v1::Domain| {
                let (name, fields) = fields::domain(&found.name, found.r#type());
                (name, Object { fields, revision: found.revision, ..Object::default() })
            };
            all.domains.iter().map(object).collect()
        }),
        put: Some(|Put { wanted, found, options, .. }| {
            let text = |key| field(&wanted.fields, key).map(fields::text);
            let domain = Some(v1::Domain { name: text("name").unwrap_or_default(), r#type: text("type"), revision: 0 });
            Ok(Some(Change::PutDomain(v1::PutDomainRequest { domain, create: found.is_none(), options })))
        }),
        delete: Some((Phase::DeleteDomain, Change::DeleteDomain)),
        ..special(ObjectKind::Domain, "domains.toml", Phase::Domain)
    }
}

fn client_ca() -> Row {
    fn request(pem: String, options: Option<WriteOptions>) -> Change {
        Change::PutClientAuthorities(v1::PutClientAuthoritiesRequest { pem, options })
    }
    Row {
        stored: None,
        put: Some(|put| Ok(field(&put.wanted.fields, "pem").map(|pem| request(fields::text(pem), put.options)))),
        delete: Some((Phase::DeleteCertificate, |named| request(String::new(), named.options))),
        ..special(ObjectKind::Settings, "certificates.toml", Phase::Certificate)
    }
}

fn connector() -> Row {
    Row {
        file: None,
        other_keys: &["remote_ip_ranges", "template", "relay", "auth", "tls"],
        canonical: |name, keys| Ok(fields::of::<ReceiveConnector>(&fields::connector(name, keys)?)),
        list: Some(|all| {
            all.connectors.iter().map(|one| listed::<ReceiveConnector>(&one.name, one.revision, one)).collect()
        }),
        delete: Some((Phase::DeleteConnector, Change::DeleteConnector)),
        ..special(ObjectKind::Connector, "", Phase::Connector)
    }
}

fn route() -> Row {
    Row {
        stored: Some(ObjectKind::Route),
        file: Some("routes.toml"),
        other_keys: &["tls_ca_file"],
        canonical: |name, keys| Ok(route_tls::fields_of(&fields::message::<SendConnector, _>(name, keys)?)),
        list: Some(|all| all.routes.iter().map(listed_route).collect()),
        phase: Phase::Route,
        put: Some(put_route),
        delete: Some((Phase::DeleteRoute, Change::DeleteRoute)),
        secret: Some(Secret {
            what: "a password",
            keys: &["auth_password_file", OAUTH_SECRET_KEY],
            variable: "POSTHOUSECTL_ROUTE_PASSWORD_",
            command: |name, object| {
                let user = field(&object.fields, "auth_user").map(fields::text).unwrap_or_default();
                let option = if uses_oauth(object) { "--oauth-secret-file FILE" } else { "--auth-password-file FILE" };
                command!("posthousectl route add")
                    .values(list(&object.fields, "address_spaces"))
                    .option("--name", [name])
                    .option("--to", list(&object.fields, "smart_hosts"))
                    .option("--auth-user", [user])
                    .words(option)
            },
        }),
    }
}

fn listed_route(found: &v1::Route) -> (String, Object) {
    (found.name.clone(), Object { fields: route_tls::fields_of(found), revision: found.revision, ..Object::default() })
}

/// With the password or the OAuth2 secret, unless the route in the cluster has it.
fn put_route(mut put: Put<'_>) -> Requested {
    let changed: v1::Route = put.message(fields::message::<SendConnector, _>)?;
    // The mode of the file also holds for a first login, where the route has this mode already.
    let tls = route_tls::named(&put.wanted.fields).map(|mode| mode.to_string()).or_else(|| changed.tls.clone());
    let route = Some(v1::Route { tls, ..changed });
    let user = |object: &Object| field(&object.fields, "auth_user").cloned();
    let (auth_password, oauth_secret) = match (user(put.wanted), uses_oauth(put.wanted)) {
        (None, _) => (None, None),
        // The secret belongs to the application, a password to its user.
        (Some(_), true) if put.found.is_some_and(uses_oauth) => (None, None),
        (Some(_), true) => (None, put.secret_or(UNUSED_PASSWORD)?),
        (wanted, false) if put.found.is_some_and(|found| !uses_oauth(found) && user(found) == wanted) => (None, None),
        (Some(_), false) => (put.secret_or(UNUSED_PASSWORD)?, None),
    };
    let (create, options) = (put.found.is_none(), put.options);
    let request = v1::PutRouteRequest { route, create, options, auth_password, oauth_secret, ..Default::default() };
    Ok(Some(Change::PutRoute(request)))
}

pub const OAUTH_SECRET_KEY: &str = "oauth_secret_file";

/// Whether a route logs in with OAuth2.
pub fn uses_oauth(object: &Object) -> bool {
    field(&object.fields, "oauth_client_id").is_some()
}

fn credential() -> Row {
    Row {
        stored: Some(ObjectKind::Credential),
        file: Some("credentials.toml"),
        other_keys: &["own_domain"],
        canonical: |user, keys| Ok(fields::of::<Credential>(&fields::credential(user, keys)?)),
        list: Some(|all| all.credentials.iter().map(listed_credential).collect()),
        phase: Phase::Credential,
        put: Some(put_credential),
        delete: Some((Phase::DeleteCredential, Change::DeleteCredential)),
        secret: Some(Secret {
            what: "a password",
            keys: &["password_file"],
            variable: "POSTHOUSECTL_PASSWORD_",
            command: |user, object| {
                let scram = if field(&object.fields, "scram").is_some() { "--scram" } else { "" };
                let create = command!("posthousectl credential create", user);
                create.option("--sender", list(&object.fields, "senders")).words("--generate").words(scram)
            },
        }),
    }
}

fn listed_credential(found: &v1::Credential) -> (String, Object) {
    let (user, mut object) = listed::<Credential>(&found.user, found.revision, found);
    if found.secrets.last().is_some_and(|secret| secret.scram) {
        object.fields.push(("scram".to_owned(), true.into()));
    }
    let has_certificate = found.certificates.as_ref().is_some_and(|list| !list.values.is_empty());
    (user, Object { has_password: has_certificate && !found.secrets.is_empty(), ..object })
}

fn put_credential(mut put: Put<'_>) -> Requested {
    let (wanted, create) = (put.wanted, put.found.is_none());
    let scram = field(put.keys, "scram").map(|scram| *scram == true);
    if !create && scram == Some(true) {
        return Err(InputError::new(
            Exit::Invalid,
            code::CONFIG_FILE,
            format!("{}: {} has no SCRAM keys", wanted.place, called(put.id)),
            "they are made of the password, which the cluster does not know",
            command!("posthousectl credential rotate", put.id.1, "--scram --password-file FILE").to_string(),
        ));
    }
    let credential = Some(put.message(fields::credential)?);
    // A certificate or a directory may prove who it is.
    let needs_none = ["certificates", "directory"].iter().any(|key| field(&wanted.fields, key).is_some());
    let has_password = !needs_none || wanted.has_password || wanted.password_file.is_some();
    let password = if create && has_password { put.secret_or(UNUSED_PASSWORD)? } else { None };
    let options = put.options;
    let request = v1::PutCredentialRequest { credential, create, password, scram, options, ..Default::default() };
    Ok(Some(Change::PutCredential(request)))
}

fn alert() -> Row {
    Row {
        stored: Some(ObjectKind::Alert),
        file: Some("alerts.toml"),
        other_keys: &["tls_ca_file"],
        canonical: fields::canonical::<Alert, v1::Alert>,
        list: Some(|all| all.alerts.iter().map(|one| listed::<Alert>(&one.name, one.revision, one)).collect()),
        phase: Phase::Route,
        put: Some(|mut put| {
            let (alert, create) = (put.message(fields::message::<Alert, v1::Alert>)?, put.found.is_none());
            let key = if alert.format() == "pagerduty" { "KEY" } else { "" };
            let url = if create { put.secret_or(&format!("https://never-used.invalid/ {key}"))? } else { None };
            Ok(Some(Change::PutAlert(v1::PutAlertRequest { alert: Some(alert), create, url, options: put.options })))
        }),
        delete: Some((Phase::DeleteRoute, Change::DeleteAlert)),
        secret: Some(Secret {
            what: "a URL",
            keys: &["url_file"],
            variable: "POSTHOUSECTL_ALERT_URL_",
            command: |name, _| command!("posthousectl alert add", name, "--url-file FILE"),
        }),
    }
}

fn directory() -> Row {
    Row {
        stored: Some(ObjectKind::Directory),
        file: Some("credentials.toml"),
        other_keys: &["tls_ca_file"],
        canonical: fields::canonical::<Directory, v1::Directory>,
        list: Some(|all| all.directories.iter().map(|one| listed::<Directory>(&one.name, one.revision, one)).collect()),
        phase: Phase::Route,
        put: Some(put_directory),
        delete: Some((Phase::DeleteRoute, Change::DeleteDirectory)),
        secret: Some(Secret {
            what: "a password",
            keys: &["password_file"],
            variable: "POSTHOUSECTL_DIRECTORY_PASSWORD_",
            command: |_, _| command!("posthousectl directory add --help"),
        }),
    }
}

/// A password that is made up would count towards the lockout of the account, so nothing is tried without the real one.
fn put_directory(put: Put<'_>) -> Requested {
    let directory: v1::Directory = put.message(fields::message::<Directory, _>)?;
    let (create, mut password) = (put.found.is_none(), None);
    if create || directory.user.is_some() {
        password = (put.secret)()?;
        if password.is_none() {
            return Ok(None);
        }
    }
    let request = v1::PutDirectoryRequest { directory: Some(directory), create, password, options: put.options };
    Ok(Some(Change::PutDirectory(request)))
}
