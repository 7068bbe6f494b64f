//! Who may call the Admin service, and what for. The replicated state lists the administrators; a certificate alone
//! gives no right, because a removed node still has the key of the cluster's CA.

use std::net::SocketAddr;

use posthouse_core::pki::{PeerIdentity, PeerInfo, sha256_hex};
use posthouse_core::rpc::peer;
use posthouse_policy::advice::command;
use posthouse_policy::connector::{self, Principal, RemoteIpRange, effective_rights};
use posthouse_policy::state::{
    Administrator, AdministratorRole, ClusterState, ObjectKey, SignInKind, StateView, SubjectsFor,
};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use tonic::{Request, Status};

use super::context::Context;
use super::problem::reject;
use super::write::Actor;

/// What a call needs. Each right includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    /// Wait for a change. A token for one certificate has no more, and may import that certificate.
    Await,
    /// Read everything except the text of messages.
    View,
    /// Retry one message, and add one address to the connectors in `helpdesk_connectors`.
    Help,
    /// Drain nodes, change the queue, sessions and ranges, and read messages.
    Operate,
    /// Everything.
    Administer,
}

impl Right {
    /// [`Right::Operate`] if `does_more`, else [`Right::View`].
    pub(super) fn operate_if(does_more: bool) -> Self {
        if does_more { Self::Operate } else { Self::View }
    }

    /// To see subjects and headers.
    pub(super) fn for_subjects(state: &ClusterState) -> Self {
        Self::operate_if(state.settings.subjects_for == SubjectsFor::Operator)
    }

    /// To retry these messages.
    pub(super) fn to_retry(request: &v1::QueueRequest) -> Self {
        if request.ids.len() == 1 { Self::Help } else { Self::Operate }
    }

    /// To add these ranges. The helpdesk adds one address with a note, and never overrides the open-relay guard.
    pub(super) fn to_add(view: &StateView, request: &v1::AddAllowlistEntriesRequest) -> Self {
        let is_plain = request.entries.is_empty()
            && !request.note.trim().is_empty()
            && !request.options.as_ref().is_some_and(|options| options.accept_risk);
        match request.ranges.as_slice() {
            [one] if is_plain => match one.parse() {
                Ok(range) if is_undecided(view, &request.connector, range) => {
                    Self::for_range(&view.state, &request.connector, range)
                }
                _ => Self::Operate,
            },
            _ => Self::Operate,
        }
    }

    /// To undo the change at `revision`: what it needed itself. The helpdesk undoes only changes of the helpdesk.
    pub(super) fn to_undo(state: &ClusterState, revision: u64) -> Option<Self> {
        let author = state.audit.get(&revision).and_then(|audit| state.administrators.get(&audit.who));
        let is_of_helpdesk = author.is_some_and(|author| author.value.role == AdministratorRole::Helpdesk);
        Some(match state.undoable(revision)?.replaced.as_slice() {
            [(ObjectKey::AllowlistEntry(name, range), _)] if is_of_helpdesk => Self::for_range(state, name, *range),
            all if all.iter().all(|(key, _)| matches!(key, ObjectKey::AllowlistEntry(..))) => Self::Operate,
            _ => Self::Administer,
        })
    }

    fn for_range(state: &ClusterState, connector: &str, range: RemoteIpRange) -> Self {
        let is_listed = state.settings.helpdesk_connectors.iter().any(|listed| listed == connector);
        if is_listed && range.first() == range.last() { Self::Help } else { Self::Operate }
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

/// Whether adding this address to a connector overrules nobody. It has no entry there yet, whose end would be lifted. And no
/// range of a connector that is not the helpdesk's blocks it, asks it for a login or lets it relay on other terms.
fn is_undecided(view: &StateView, connector: &str, range: RemoteIpRange) -> bool {
    let state = &view.state;
    let bindings = state.connectors.get(connector).into_iter().flat_map(|found| &found.value.bindings);
    let mut present = bindings.filter_map(|own| view.table.find(SocketAddr::new(own.addr, own.port), range.first(), 0));
    let is_overruled = present.any(|found| {
        let is_for_all = [RemoteIpRange::all_v4(), RemoteIpRange::all_v6()].contains(&found.range);
        let rights = effective_rights(&found.connector, Principal::Anonymous);
        let is_internal = rights.contains(connector::Right::Submit) && !found.connector.relays_anonymously();
        !(is_for_all || is_internal || state.settings.helpdesk_connectors.contains(&found.connector.name))
    });
    !is_overruled && state.allowlist.get(connector).is_none_or(|entries| entries.get(&range).is_none())
}

/// The secret of an `authorization: Bearer …` header.
pub(super) fn bearer<T>(request: &Request<T>) -> Option<&str> {
    request.metadata().get("authorization")?.to_str().ok()?.strip_prefix("Bearer ").map(str::trim)
}

/// The person whose session of the console has this secret.
pub(super) fn signed_in<'a>(state: &'a ClusterState, secret: &str) -> Option<&'a Administrator> {
    let session = &state.sign_ins.get(&sha256_hex(secret.as_bytes()))?.value;
    let person = &state.administrators.get(&session.user)?.value;
    let now_ms = now_ms();
    (session.kind == SignInKind::Session && now_ms < session.expires_at_ms && person.is_active(now_ms))
        .then_some(person)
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
        PeerIdentity::Admin { .. } if view.state.level() < 2 => everything(),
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
    let Some((who, has)) = identify(context, &info, bearer(request)) else {
        tracing::info!(caller = %info.identity, from = %info.from, "refused a caller that is no administrator");
        let cause = format!("{} is not an administrator of this cluster, or their access has ended", info.identity);
        return Err(reject("PH-AUTH-001", "not permitted", cause));
    };
    let is_member = matches!(info.identity, PeerIdentity::Node { .. });
    let administrator_key = matches!(info.identity, PeerIdentity::Admin { .. }).then_some(info.key);
    let actor = Actor { who, right: has, from: info.from, is_member, administrator_key, trial: None };
    actor.needs(right)?;
    Ok(actor)
}

impl Actor {
    /// Refuses a caller who may not replace this certificate.
    pub(super) fn may_import(&self, state: &ClusterState, certificate: &str) -> Result<(), Status> {
        let own = state.administrators.get(&self.who).map(|found| &found.value.certificate);
        match own.filter(|_| self.right == Right::Await) {
            Some(own) if own == certificate => Ok(()),
            Some(own) => {
                let cause = format!("{} may only replace certificate {own}", self.who);
                let fix = command!("posthousectl tls import", own, "--cert FILE --key FILE").to_string();
                Err(super::failure(Exit::NotPermitted, code::MISSING_RIGHT, "not permitted", cause, &fix))
            }
            None => self.needs(Right::Administer),
        }
    }

    /// Refuses a caller without this right.
    pub(super) fn needs(&self, right: Right) -> Result<(), Status> {
        let Self { who, from, right: has, .. } = self;
        if *has >= right {
            return Ok(());
        }
        tracing::info!(caller = %who, %from, needs = right.role(), "refused a caller without this right");
        let mut cause = format!("{who} has the role {}, and this needs {}", has.role(), right.role());
        if (*has, right) == (Right::Help, Right::Operate) {
            cause.push_str("; the helpdesk retries one message, and adds one address with a note to the connectors in the setting helpdesk_connectors, unless it is listed there already or another connector blocks it, asks it for a login or relays for it");
        }
        Err(reject(code::MISSING_RIGHT, "not permitted", cause))
    }
}
