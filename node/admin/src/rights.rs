//! Who may call the Admin service, and what for. The replicated state lists the administrators; a certificate alone
//! gives no right, because a removed node still has the key of the cluster's CA.

use std::net::SocketAddr;
use std::sync::Arc;

use posthouse_core::pki::{PeerIdentity, PeerInfo, sha256_hex};
use posthouse_core::rpc::peer;
use posthouse_policy::advice::command;
use posthouse_policy::connector::{self, Principal, RemoteIpRange, effective_rights};
use posthouse_policy::state::{
    Administrator, AdministratorRole, ClusterState, Feature, ObjectKey, SignInKind, StateView, SubjectsFor, Task,
};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use tonic::{Request, Status};

use crate::context::Context;
use crate::problem::{problem, reject, status};
use crate::trial::Trial;

const HELPDESK: &str = "the helpdesk retries one message, and adds one address with a note to the connectors in the \
                        setting helpdesk_connectors";
pub(crate) const NAME_CHARS_MAX: usize = 128;
/// A browser that was left open must not yield the keys of the cluster.
const SIGN_IN_AGE_MAX_MS: i64 = 10 * 60_000;

/// What a caller has and a call needs. Each right includes the rights before it. [`Task`] says what a role is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    /// Wait for a change. A token for one certificate has no more, and may import that certificate.
    Await,
    View,
    Help,
    Operate,
    Administer,
}

impl From<Task> for Right {
    fn from(task: Task) -> Self {
        Self::of(task.role())
    }
}

impl Right {
    /// To see subjects and headers.
    pub(super) fn for_subjects(state: &ClusterState) -> Self {
        if state.settings.subjects_for == SubjectsFor::Operator { Self::Operate } else { Self::View }
    }

    /// To undo the change at `revision`: what it needed itself. The helpdesk undoes only changes of the helpdesk.
    pub(super) fn to_undo(state: &ClusterState, revision: u64) -> Option<Self> {
        let author = state.audit.get(&revision).and_then(|audit| state.administrators.get(&audit.who));
        let is_of_helpdesk = author.is_some_and(|author| author.value.role == AdministratorRole::Helpdesk);
        Some(match state.undoable(revision)?.replaced.as_slice() {
            [(ObjectKey::AllowlistEntry(name, range), _)] if is_of_helpdesk => Self::for_range(state, name, *range),
            all if all.iter().all(|(key, _)| matches!(key, ObjectKey::AllowlistEntry(..))) => Task::ChangeRanges.into(),
            _ => Self::Administer,
        })
    }

    fn for_range(state: &ClusterState, connector: &str, range: RemoteIpRange) -> Self {
        let is_listed = state.settings.helpdesk_connectors.iter().any(|listed| listed == connector);
        Self::from(if is_listed && range.first() == range.last() { Task::AllowDevice } else { Task::ChangeRanges })
    }

    pub(super) fn of(role: AdministratorRole) -> Self {
        match role {
            AdministratorRole::Viewer => Self::View,
            AdministratorRole::Helpdesk => Self::Help,
            AdministratorRole::Operator => Self::Operate,
            AdministratorRole::Admin => Self::Administer,
        }
    }

    /// The role that has this right.
    pub(super) fn role(self) -> &'static str {
        match self {
            Self::Await => "certificate",
            Self::View => "viewer",
            Self::Help => "helpdesk",
            Self::Operate => "operator",
            Self::Administer => "admin",
        }
    }
}

/// Why adding these ranges is more than [`Task::AllowDevice`], if it is.
fn more_than_a_device(view: &StateView, request: &v1::AddAllowlistEntriesRequest) -> Option<String> {
    let (state, connector) = (&view.state, &request.connector);
    let range = match request.ranges.as_slice() {
        [one] if request.entries.is_empty() && !request.note.trim().is_empty() => one.parse().ok(),
        _ => None,
    };
    let Some(range) = range.filter(|range| Right::for_range(state, connector, *range) == Task::AllowDevice.into())
    else {
        return Some(HELPDESK.to_owned());
    };
    // The end of its entry would be lifted.
    if state.allowlist.get(connector).is_some_and(|entries| entries.contains_key(&range)) {
        return Some(format!("{range} is listed already, in connector {connector}"));
    }
    // A connector that is not the helpdesk's blocks the address, asks it for a login or lets it relay on other terms.
    let bindings = state.connectors.get(connector).into_iter().flat_map(|found| &found.value.bindings);
    let mut present = bindings.filter_map(|own| view.table.find(SocketAddr::new(own.addr, own.port), range.first(), 0));
    let overruled = present.find(|found| {
        let is_for_all = [RemoteIpRange::all_v4(), RemoteIpRange::all_v6()].contains(&found.range);
        let rights = effective_rights(&found.connector, Principal::Anonymous);
        let is_internal = rights.contains(connector::Right::Submit) && !found.connector.relays_anonymously();
        !(is_for_all || is_internal || state.settings.helpdesk_connectors.contains(&found.connector.name))
    })?;
    Some(format!("{range} is listed already, in {} of connector {}", overruled.range, overruled.connector.name))
}

/// Accepts the names that directories have, such as `first.last@corp.example`. A name is also that of a file. The names
/// of other callers, such as `local:0`, are none.
pub(crate) fn is_administrator_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._@'".contains(c);
    (1..=NAME_CHARS_MAX).contains(&name.len()) && name.chars().all(is_allowed) && !name.starts_with('.')
}

/// The secret of an `authorization: Bearer …` header.
pub(super) fn bearer<T>(request: &Request<T>) -> Option<&str> {
    request.metadata().get("authorization")?.to_str().ok()?.strip_prefix("Bearer ").map(str::trim)
}

/// Whether the caller is known by the local socket alone.
pub(super) fn is_local<T>(request: &Request<T>) -> bool {
    matches!(peer(request).identity, PeerIdentity::Local { .. }) && bearer(request).is_none()
}

/// Who ran `sudo`, as the caller states it. It gives no right.
fn sudo_user<T>(request: &Request<T>) -> Option<&str> {
    let name = request.metadata().get(posthouse_proto::SUDO_METADATA)?.to_str().ok()?;
    Some(name).filter(|name| (1..=100).contains(&name.len()))
}

/// The person whose session of the console has this secret.
pub(super) fn signed_in<'a>(state: &'a ClusterState, secret: &str) -> Option<&'a Administrator> {
    let session = &state.sign_ins.get(&sha256_hex(secret.as_bytes()))?.value;
    let person = &state.administrators.get(&session.user)?.value;
    let now_ms = now_ms();
    (session.kind == SignInKind::Session && now_ms < session.expires_at_ms && person.is_active(now_ms))
        .then_some(person)
}

/// When the caller signed in, if it is a browser.
fn signed_in_at_ms<T>(context: &Context, request: &Request<T>) -> Option<i64> {
    Some(context.view().state.sign_ins.get(&sha256_hex(bearer(request)?.as_bytes()))?.value.created_at_ms)
}

/// The caller's name in the history, and its right. `None` for strangers.
fn identify(context: &Context, info: &PeerInfo, token: Option<&str>) -> Option<(String, Right)> {
    let view = context.view();
    let listed = |matches: &dyn Fn(&Administrator) -> bool| {
        let mut all = view.state.administrators.values().map(|found| &found.value);
        let found = all.find(|administrator| matches(administrator) && administrator.is_active(now_ms()))?;
        Some((found.name.clone(), if found.certificate.is_empty() { Right::of(found.role) } else { Right::Await }))
    };
    if let Some(token) = token {
        if let Some(person) = signed_in(&view.state, token) {
            return Some((person.name.clone(), Right::of(person.role)));
        }
        let hash = sha256_hex(token.as_bytes());
        return listed(&|administrator| administrator.token_sha256 == hash);
    }
    let everything = || Some((info.identity.to_string(), Right::Administer));
    match &info.identity {
        // The other member has checked the caller.
        PeerIdentity::Node { name } if view.state.is_member(name, &info.key) => everything(),
        PeerIdentity::Local { uid } if *uid == 0 || *uid == context.own_uid => everything(),
        // A cluster of an older version has one administrator's certificate and does not list it.
        PeerIdentity::Admin { .. } if !view.state.has(Feature::ListedAdministrators) => everything(),
        PeerIdentity::Admin { .. } => {
            listed(&|administrator| !info.key.is_empty() && administrator.public_key == info.key)
        }
        PeerIdentity::Node { .. }
        | PeerIdentity::Local { .. }
        | PeerIdentity::Front { .. }
        | PeerIdentity::Anonymous => None,
    }
}

/// Admits administrators with this `right`, root, this process's own user, and members.
pub(super) fn authorize<T>(context: &Context, request: &Request<T>, right: Right) -> Result<Actor, Status> {
    let info = peer(request);
    let Some((mut who, has)) = identify(context, &info, bearer(request)) else {
        tracing::info!(caller = %info.identity, from = %info.from, "refused a caller that is no administrator");
        let cause = format!("{} is not an administrator of this cluster, or their access has ended", info.identity);
        return Err(reject("PH-AUTH-001", "not permitted", cause));
    };
    if is_local(request)
        && let Some(person) = sudo_user(request)
    {
        who = format!("{who} (sudo: {person})");
    }
    let is_member = matches!(info.identity, PeerIdentity::Node { .. });
    let administrator_key = matches!(info.identity, PeerIdentity::Admin { .. }).then_some(info.key);
    let signed_in_at_ms = signed_in_at_ms(context, request);
    let actor = Actor {
        who,
        right: has,
        from: info.from,
        is_member,
        administrator_key,
        signed_in_at_ms,
        is_for_page: request.extensions().get::<posthouse_console::Caller>().is_some_and(|caller| caller.is_for_page),
        trial: None,
    };
    actor.needs(right)?;
    Ok(actor)
}

/// Who requests a change, and from where.
#[derive(Clone)]
pub(crate) struct Actor {
    pub(crate) who: String,
    pub(crate) right: Right,
    pub(crate) from: String,
    /// The caller is a member that forwards an authenticated request.
    pub(crate) is_member: bool,
    /// SHA-256 of the public key in an administrator's certificate.
    pub(crate) administrator_key: Option<String>,
    /// When the caller signed in, if it is a browser.
    pub(crate) signed_in_at_ms: Option<i64>,
    /// The call is a part of a page of the console, which records its searches and refusals itself.
    pub(crate) is_for_page: bool,
    /// If present, changes are tried on this copy of the state and not proposed.
    pub(crate) trial: Option<Arc<Trial>>,
}

impl Actor {
    /// The state that the next change is made on.
    pub(crate) fn view(&self, context: &Context) -> Arc<StateView> {
        self.trial.as_ref().map_or_else(|| context.view(), |trial| trial.view())
    }

    /// Whether a change with these options is only tried. Then nothing beside the state may change either.
    pub(crate) fn is_dry_run(&self, options: Option<&v1::WriteOptions>) -> bool {
        self.trial.is_some() || options.is_some_and(|options| options.dry_run)
    }

    /// Refuses `what` to a browser that signed in long ago. Tokens and certificates have no sign-in.
    pub(super) fn needs_fresh_sign_in(&self, what: &str) -> Result<(), Status> {
        if self.signed_in_at_ms.is_some_and(|at_ms| now_ms() - at_ms > SIGN_IN_AGE_MAX_MS) {
            let cause = "it leads to the keys of the cluster, and you signed in more than ten minutes ago";
            return Err(reject("PH-AUTH-012", format!("{what} needs a new sign-in"), cause));
        }
        Ok(())
    }

    /// Refuses a caller who may not replace this certificate.
    pub(super) fn may_import(&self, state: &ClusterState, certificate: &str) -> Result<(), Status> {
        let own = state.administrators.get(&self.who).map(|found| &found.value.certificate);
        match own.filter(|_| self.right == Right::Await) {
            Some(own) if own == certificate => Ok(()),
            Some(own) => {
                let cause = format!("{} may only replace certificate {own}", self.who);
                let fix = command!("posthousectl tls import", own, "--cert FILE --key FILE").to_string();
                Err(status(problem(Exit::NotPermitted, code::MISSING_RIGHT, "not permitted", cause, &fix)))
            }
            None => self.needs(Right::Administer),
        }
    }

    /// Refuses a caller who may not add these ranges.
    pub(super) fn may_add(&self, view: &StateView, request: &v1::AddAllowlistEntriesRequest) -> Result<(), Status> {
        if self.has(Task::ChangeRanges) {
            return Ok(());
        }
        self.needs(Task::AllowDevice)?;
        more_than_a_device(view, request).map_or(Ok(()), |why| Err(self.refusal(Task::ChangeRanges, Some(&why))))
    }

    pub(super) fn has(&self, right: impl Into<Right>) -> bool {
        self.right >= right.into()
    }

    /// Refuses a caller without this right.
    pub(super) fn needs(&self, right: impl Into<Right>) -> Result<(), Status> {
        let right = right.into();
        if self.has(right) {
            return Ok(());
        }
        Err(self.refusal(right, ((self.right, right) == (Right::Help, Right::Operate)).then_some(HELPDESK)))
    }

    /// The answer to a caller who lacks this right, with the reason `why` the call needs it.
    pub(super) fn refusal(&self, right: impl Into<Right>, why: Option<&str>) -> Status {
        let (Self { who, from, right: has, .. }, needs) = (self, right.into().role());
        tracing::info!(caller = %who, %from, needs, "refused a caller without this right");
        let why = why.map(|why| format!("; {why}")).unwrap_or_default();
        let cause = format!("{who} has the role {}, and this needs {needs}{why}", has.role());
        reject(code::MISSING_RIGHT, "not permitted", cause)
    }
}
