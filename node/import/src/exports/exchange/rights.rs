//! The rights of clients without login, from `Get-ADPermission`. Exchange lets them relay by the right
//! `ms-Exch-SMTP-Accept-Any-Recipient` alone, which the connectors' own export does not have.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_client::InputError;
use posthouse_policy::advice::command;
use posthouse_policy::connector::{PermissionGroup, Right};

use crate::exports::findings::Findings;
use crate::exports::record::{Record, is_list_separator};

/// The anonymous logon, by its number and by its names in Windows, without the authority before it. Several languages,
/// such as French and Spanish, have the English name.
const ANONYMOUS: [&str; 9] = [
    "s-1-5-7",
    "anonymous logon",
    "anonymous-anmeldung",
    "accesso anonimo",
    "anonym inloggning",
    "logon anônimo",
    "logowanie anonimowe",
    "névtelen bejelentkezés",
    "анонимный вход",
];
/// Clients without a login are among them.
const EVERYONE: [&str; 11] = [
    "s-1-1-0",
    "everyone",
    "alla",
    "iedereen",
    "jeder",
    "mindenki",
    "todos",
    "tout le monde",
    "tutti",
    "wszyscy",
    "все",
];
/// Everyone who logs in, and the servers of Exchange: permission groups stand for them.
const GROUPS: [&str; 12] = [
    "s-1-5-11",
    "authenticated users",
    "authentifizierte benutzer",
    "exchange servers",
    "exchange trusted subsystem",
    "exchangelegacyinterop",
    "externally secured servers",
    "hub transport servers",
    "edge transport servers",
    "partner servers",
    "ms exchange\\partner",
    "self",
];

/// Rights by server and connector, in lower case.
#[derive(Debug, Default)]
pub(in crate::exports) struct Rights(BTreeMap<(String, String), Grants>);

/// The entries of a connector's access list for clients without a login. A Deny outranks every way to a right.
#[derive(Debug, Default)]
pub(in crate::exports) struct Grants {
    /// Empty also if the account has its name in a language that is not known here.
    pub(super) allowed: BTreeSet<Right>,
    pub(in crate::exports) denied: BTreeSet<Right>,
    /// Denied to the clients of a connector with `ExternalAuthoritative`.
    pub(super) denied_if_secured: BTreeSet<Right>,
    /// Accounts of Windows itself that may relay, and whose names are not known here.
    pub(super) maybe_anonymous: BTreeSet<String>,
}

impl Rights {
    /// Adds an entry of a connector's access list.
    ///
    /// # Errors
    /// When a value is missing or cut off.
    pub(in crate::exports) fn add(&mut self, record: &Record, findings: &mut Findings) -> Result<(), InputError> {
        let needed = |name: &str| {
            let missing = || record.wrong(format!("{name} is missing"), "without it a right belongs to no one");
            record.text(name)?.ok_or_else(missing)
        };
        let (identity, user) = (needed("Identity")?, needed("User")?);
        let Some((server, connector)) = server_and_name(&identity) else {
            return Err(record.wrong(format!("Identity {identity} is no connector"), r"it is SERVER\NAME there"));
        };
        let Some(is_denied) = record.flag("Deny")? else {
            return Err(record.wrong("Deny is missing", "an entry may also take a right away"));
        };
        // Exchange has more rights; the others have no counterpart.
        let words = record.list("ExtendedRights", is_list_separator)?;
        let rights: BTreeSet<Right> = words.iter().filter_map(|word| word.parse().ok()).collect();
        let grants = self.0.entry((server.to_lowercase(), connector.to_lowercase())).or_default();
        let account = user.rsplit('\\').next().unwrap_or_default().to_lowercase();
        if ANONYMOUS.contains(&account.as_str()) || is_denied && EVERYONE.contains(&account.as_str()) {
            let list = if is_denied { &mut grants.denied } else { &mut grants.allowed };
            list.extend(rights);
        } else if is_denied && account == "externally secured servers" {
            grants.denied_if_secured.extend(rights);
        } else if is_denied && (rights.contains(&Right::Submit) || rights.contains(&Right::AcceptAnyRecipient)) {
            findings.lose(&connector, format!("Deny for {user}"), "only those for clients without a login are read");
        } else if !is_denied && rights.contains(&Right::AcceptAnyRecipient) && !GROUPS.contains(&account.as_str()) {
            if is_of_windows(&user) {
                let why = "it may be the anonymous logon, in a language that is not known here";
                findings.lose(&connector, format!("right of {user}"), why);
                grants.maybe_anonymous.insert(user);
                return Ok(());
            }
            let why = "it may relay after a login, and logins are not carried over";
            findings.lose(&connector, format!("right of {user}"), why);
            let command = command!("posthousectl credential create", account, "--sender ADDRESS --generate");
            findings.leave(format!("a login for {user}, if it still sends"), command);
        }
        Ok(())
    }

    /// `None` if the files have nothing about this connector.
    pub(super) fn of_anonymous(&self, server: &str, connector: &str) -> Option<&Grants> {
        self.0.get(&(server.to_lowercase(), connector.to_lowercase()))
    }
}

/// Whether an account is of the NT authority, whose name has the word NT in every language: `AUTORITE NT\…`.
fn is_of_windows(user: &str) -> bool {
    let authority = user.split_once('\\').map_or("", |(authority, _)| authority);
    authority.split([' ', '-']).any(|word| word.eq_ignore_ascii_case("NT"))
}

/// All rights of a connector's clients without a login: those of its permission group and of its access list, without
/// those that are denied. `is_secured`: the connector has `ExternalAuthoritative`.
pub(super) fn anonymous_rights(grants: Option<&Grants>, has_group: bool, is_secured: bool) -> BTreeSet<Right> {
    let none = Grants::default();
    let Grants { allowed, denied, denied_if_secured, .. } = grants.unwrap_or(&none);
    let mut rights = allowed.clone();
    // A list with the right to submit is complete: what the group has beyond it was removed.
    if is_secured || has_group && !allowed.contains(&Right::Submit) {
        rights.extend(PermissionGroup::AnonymousUsers.grants().1.iter());
    }
    rights.extend(is_secured.then_some(Right::AcceptAnyRecipient));
    let is_denied = |right: &Right| denied.contains(right) || is_secured && denied_if_secured.contains(right);
    // Without the right to submit, the others have no effect.
    rights.retain(|right| !is_denied(right) && !is_denied(&Right::Submit));
    rights
}

/// Server and name of `EX01\Relay`, `CN=Relay,CN=SMTP Receive Connectors,CN=Protocols,CN=EX01,…`, or the same path with
/// slashes.
pub(super) fn server_and_name(identity: &str) -> Option<(String, String)> {
    const CONTAINER: &str = "SMTP Receive Connectors";
    let pair = |server: &str, name: &str| Some((server.trim().to_owned(), name.trim().to_owned()));
    if let Some((name, rest)) = identity.split_once(&format!(",CN={CONTAINER},CN=Protocols,CN=")) {
        // A comma in a name has a backslash before it.
        return pair(rest.split(',').next()?, &name.strip_prefix("CN=")?.replace('\\', ""));
    }
    if let Some((server, name)) = identity.split_once('\\') {
        return pair(server, name);
    }
    let (path, name) = identity.split_once(&format!("/Protocols/{CONTAINER}/"))?;
    pair(path.rsplit('/').next()?, name)
}
