//! Signs people in to the console and out of it. Guessing has the limits of SMTP logins.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use posthouse_client::password_advice::refusal_for_console;
use posthouse_core::counts::Counts;
use posthouse_core::pki::{random, sha256_hex};
use posthouse_core::rpc::peer;
use posthouse_outbound::Outbound;
use posthouse_policy::credential::{hash, verify, verify_any};
use posthouse_policy::secret::HashedPassword;
use posthouse_policy::state::{
    Administrator, Change, ClusterState, Extent, Feature, NewSignIn, SignInKind, Versioned, Withdrawal,
};
use posthouse_proto::problem::Exit;
use posthouse_proto::v1;
use posthouse_proto::v1::visitors_server::Visitors;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Response, Status};

use super::links::new_sign_in;
use super::oidc::{Person, Provider, has_begun};
use crate::cluster::administrators::check_name;
use crate::cluster::derived_access;
use crate::context::Context;
use crate::peers::await_revision;
use crate::problem::{carried, problem, reject, status};
use crate::records::audit;
use crate::rights::{Actor, Right, authorize, bearer, signed_in};
use crate::write::write;

/// How long a sign-in waits for its turn to hash a password.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for the other nodes, which the next request may reach.
const NODES_TIMEOUT_MS: u64 = 1000;

pub(crate) struct VisitorsService {
    context: Arc<Context>,
    counts: Counts,
    provider: Provider,
    /// One hash at a time, so that guesses sent together are counted one by one, and use one processor at most.
    hashing: Arc<Semaphore>,
}

/// A person who has proved who they are.
struct Proof {
    user: String,

    /// The revision of the person when their password was checked.
    revision: Option<u64>,
    spends: Option<String>,
    password_phc: Option<HashedPassword>,
}

impl VisitorsService {
    pub(crate) fn new(context: Arc<Context>, counts: Counts, outbound: Arc<Outbound>) -> Self {
        Self { context, counts, provider: Provider::new(outbound), hashing: Arc::new(Semaphore::new(1)) }
    }

    /// Refuses an address that has failed too often. The names are never those of SMTP logins.
    fn check_tries(&self, source: IpAddr, user: &str) -> Result<(), Status> {
        if self.counts.may_log_in(source, &counted_name(user)) { Ok(()) } else { Err(too_many()) }
    }

    /// Counts a failure, and refuses.
    fn fail(&self, source: IpAddr, user: &str, told: &str, cause: &str) -> Status {
        self.counts.failed_login(source, &counted_name(user));
        refused(
            source,
            if self.context.view().state.administrators.contains_key(user) { user } else { "" },
            told,
            cause,
        )
    }

    async fn turn(&self) -> Result<OwnedSemaphorePermit, Status> {
        let turn = tokio::time::timeout(TURN_TIMEOUT, Arc::clone(&self.hashing).acquire_owned()).await;
        turn.ok().and_then(Result::ok).ok_or_else(too_many)
    }

    async fn by_password(&self, source: IpAddr, user: &str, password: String) -> Result<Proof, Status> {
        const WRONG: &str = "the name or the password is wrong";
        self.check_tries(source, user)?;
        let turn = self.turn().await?;
        self.check_tries(source, user)?;
        let view = self.context.view();
        if !view.state.settings.console_passwords {
            return Err(self.fail(source, user, "passwords are switched off", "console_passwords is off"));
        }
        let mut people = view.state.administrators.values().filter(|found| found.value.name.eq_ignore_ascii_case(user));
        let found = view.state.administrators.get(user).or_else(|| people.next());
        let phc = found.filter(|found| found.value.has_password()).map(|found| found.value.password_phc.clone());
        // Without a hash this takes as long as with a wrong password.
        let (counts, name) = (self.counts.clone(), counted_name(user));
        let is_right = run_blocking(move || {
            let is_right = verify_any(password.as_bytes(), phc.as_ref().map(|phc| (0, phc.as_str()))).is_some();
            // Counted here, because the rest does not run for a visitor who hangs up.
            if !is_right {
                counts.failed_login(source, &name);
            }
            drop(turn);
            is_right
        })
        .await;
        match found {
            Some(found) if is_right && found.value.is_active(now_ms()) => {
                let (user, revision) = (found.value.name.clone(), Some(found.revision));
                Ok(Proof { user, revision, spends: None, password_phc: None })
            }
            Some(_) if is_right => Err(refused(source, user, WRONG, "disabled, or the access has ended")),
            Some(_) => Err(refused(source, user, WRONG, "wrong password")),
            // It may be a password in the wrong field, and every role reads the log.
            None => Err(refused(source, "", WRONG, "unknown name")),
        }
    }

    async fn by_link(&self, source: IpAddr, secret: &str, password: String) -> Result<Proof, Status> {
        const SPENT: &str = "the link was used already, or has expired";
        self.check_tries(source, "")?;
        let (view, sha256) = (self.context.view(), sha256_hex(secret.as_bytes()));
        let link = view.state.sign_ins.get(&sha256).map(|found| &found.value);
        let Some(link) = link.filter(|link| link.kind != SignInKind::Session && now_ms() < link.expires_at_ms) else {
            return Err(self.fail(source, "", SPENT, SPENT));
        };
        let mut proof = Proof { user: link.user.clone(), revision: None, spends: Some(sha256), password_phc: None };
        if link.kind == SignInKind::Invitation {
            if !view.state.settings.console_passwords {
                return Err(self.fail(source, "", "passwords are switched off", "console_passwords is off"));
            }
            let unusable = |cause: String| reject("PH-AUTH-009", "this password cannot be used", cause);
            if let Some(cause) = refusal_for_console(&link.user, &password) {
                return Err(unusable(cause));
            }
            let person = view.state.administrators.get(&link.user);
            let last_phc = person.map(|found| found.value.last_password_phc().to_owned()).unwrap_or_default();
            let turn = self.turn().await?;
            let (is_repeated, hashed, _turn) = run_blocking(move || {
                let is_repeated = !last_phc.is_empty() && verify(password.as_bytes(), &last_phc);
                (is_repeated, hash(password.as_bytes(), &random()), turn)
            })
            .await;
            if is_repeated {
                return Err(unusable("it is your old password, which another person may know".to_owned()));
            }
            proof.password_phc = Some(hashed.map_err(|error| unusable(error.to_string()))?);
        }
        Ok(proof)
    }

    /// The first sign-in creates the administrator, and each one sets the role.
    async fn by_provider(&self, source: IpAddr, back: &v1::OidcReturn) -> Result<Proof, Status> {
        // Not counted: any web page can make a browser send this.
        if !has_begun(back) {
            let cause = "this browser did not begin this sign-in, or took more than ten minutes";
            return Err(advised(cause, "sign in again"));
        }
        self.check_tries(source, "")?;
        let settings = Arc::clone(&self.context.view().state.settings);
        let finished = self.provider.finish(&settings, &self.context.data_key, back).await;
        let Person { subject, name, role } = finished.map_err(|cause| {
            self.counts.failed_login(source, "");
            log_refusal(source, "", &cause);
            advised(&cause, "sign in again, or have an administrator compare the oidc settings with the provider")
        })?;
        let refuse = |cause: &str, fix: &str| {
            log_refusal(source, &name, cause);
            advised(cause, fix)
        };
        let view = self.context.view();
        let found = view.state.administrators.values().find(|found| found.value.oidc_subject == subject);
        let role = match role {
            Ok(role) => role,
            Err(cause) => {
                if let Some(found) = found {
                    self.withdraw_role(&view.state, found, &source.to_string()).await?;
                }
                return Err(refuse(
                    &cause,
                    "ask for a role at the provider; the settings oidc_roles, oidc_role_claim and oidc_scopes decide what counts",
                ));
            }
        };
        let administrator = match found {
            Some(found) if !(Administrator { has_lost_role: false, ..found.value.clone() }).is_active(now_ms()) => {
                return Err(refuse(
                    "you are disabled here, or your access has ended",
                    "ask an administrator to enable you",
                ));
            }
            Some(found) => Administrator { role, has_lost_role: false, ..found.value.clone() },
            // People can choose their name at some providers. It must not make them another administrator.
            None if view.state.administrators.keys().any(|other| other.eq_ignore_ascii_case(&name)) => {
                return Err(refuse(
                    &format!("another administrator has the name {name}"),
                    "if that user is you, ask an admin to remove it",
                ));
            }
            None => {
                check_name(&name)?;
                let (created_by, created_at_ms) = ("oidc".to_owned(), now_ms());
                Administrator {
                    name,
                    role,
                    oidc_subject: subject,
                    created_by,
                    created_at_ms,
                    ..Administrator::default()
                }
            }
        };
        let user = administrator.name.clone();
        if found.is_none_or(|found| found.value != administrator) {
            self.store_person(found, administrator, &source.to_string()).await?;
        }
        Ok(Proof { user, revision: None, spends: None, password_phc: None })
    }

    /// Ends the sessions of a person, and notes why if the cluster can store that.
    async fn withdraw_role(
        &self,
        state: &ClusterState,
        found: &Versioned<Administrator>,
        from: &str,
    ) -> Result<(), Status> {
        if state.has(Feature::WithdrawnRoles) && !found.value.has_lost_role {
            self.store_person(Some(found), Administrator { has_lost_role: true, ..found.value.clone() }, from).await?;
        } else {
            // A change of the settings withdraws a role only until the next sign-in, and so ends no token.
            let withdrawal = Withdrawal { name: found.value.name.clone(), change: None, extent: Extent::All };
            if state.derived_access(&withdrawal.name, now_ms()).iter().any(|access| !access.is_session()) {
                let options = v1::WriteOptions::default();
                derived_access::withdraw(&self.context, &actor("oidc", from), options, withdrawal).await?;
            }
        }
        for (sha256, sign_in) in state.sign_ins.iter() {
            if sign_in.value.user == found.value.name {
                self.change("oidc", from, None, Change::EndSignIn { sha256: sha256.clone() }).await?;
            }
        }
        Ok(())
    }

    /// Stores a person as the provider describes them. A role that the provider takes away ends what stems from it.
    async fn store_person(
        &self,
        found: Option<&Versioned<Administrator>>,
        administrator: Administrator,
        from: &str,
    ) -> Result<(), Status> {
        let name = administrator.name.clone();
        let if_revision = found.map(|found| found.revision);
        let extent = found.map_or(Extent::Nothing, |found| Extent::of_change(&found.value, &administrator));
        let change = Change::PutAdministrator { create: found.is_none(), administrator };
        if extent == Extent::Nothing {
            return self.change("oidc", from, if_revision, change).await;
        }
        let options = v1::WriteOptions { if_revision, ..v1::WriteOptions::default() };
        let withdrawal = Withdrawal { name, change: Some(change), extent };
        derived_access::withdraw(&self.context, &actor("oidc", from), options, withdrawal).await.map(drop)
    }

    /// Makes a change in the name of `user`, and waits for the other nodes.
    async fn change(&self, user: &str, from: &str, if_revision: Option<u64>, change: Change) -> Result<(), Status> {
        let options = v1::WriteOptions { if_revision, ..v1::WriteOptions::default() };
        let revision = write(&self.context, &actor(user, from), Some(options), change, vec![]).await?.revision;
        await_revision(&self.context, &v1::AwaitRevisionRequest { revision, timeout_ms: NODES_TIMEOUT_MS }).await;
        Ok(())
    }
}

#[tonic::async_trait]
impl Visitors for VisitorsService {
    async fn describe(&self, request: Request<v1::DescribeRequest>) -> Result<Response<v1::Visitor>, Status> {
        let (view, raft) = (self.context.view(), self.context.raft.status());
        let (state, settings) = (&view.state, &view.state.settings);
        // The provider sends the browser back to `console_url`, so the cookie of the sign-in must be set there.
        let oidc_url = settings
            .missing_for_oidc()
            .map_or_else(|| format!("{}/sign-in/oidc", settings.console_url.trim_end_matches('/')), |_| String::new());
        let stranger = v1::Visitor {
            has_passwords: settings.console_passwords,
            oidc_url,
            has_leader: raft.leader.is_some() && raft.has_quorum_recently && !self.context.is_removed(),
            ca_pem: state.facts.as_ref().map(|facts| facts.ca_pem.clone()).unwrap_or_default(),
            ..v1::Visitor::default()
        };
        let person = bearer(&request).and_then(|secret| signed_in(state, secret));
        let Some(person) = person.filter(|_| !self.context.is_removed()) else { return Ok(Response::new(stranger)) };
        Ok(Response::new(v1::Visitor {
            user: person.name.clone(),
            role: person.role.as_str().to_owned(),
            cluster: state.facts.as_ref().map(|facts| facts.name.clone()).unwrap_or_default(),
            node: self.context.node_name.clone(),
            nodes: state.members.values().map(|member| member.value.name.clone()).collect(),
            revision: view.revision,
            time_zone: settings.time_zone.clone(),
            helpdesk_connectors: settings.helpdesk_connectors.clone(),
            sees_subjects: Right::of(person.role) >= Right::for_subjects(state),
            ..stranger
        }))
    }

    async fn sign_in(&self, request: Request<v1::SignInRequest>) -> Result<Response<v1::SignInReply>, Status> {
        let from = peer(&request).from;
        let source = from.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let request = request.into_inner();
        let (method, proof) = if let Some(back) = &request.oidc {
            ("oidc", self.by_provider(source, back).await)
        } else if request.link.is_empty() {
            ("password", self.by_password(source, request.user.trim(), request.password).await)
        } else {
            ("link", self.by_link(source, &request.link, request.password).await)
        };
        let record = |user: &str, failure: Option<&Status>| {
            let code =
                failure.map(|status| carried(status).map_or_else(|| status.code().to_string(), |problem| problem.code));
            audit::visit(&self.context, "sign-in", (user, &from), method, &code.unwrap_or_default());
        };
        let Proof { user, revision, spends, password_phc } =
            proof.inspect_err(|status| record(request.user.trim(), Some(status)))?;
        let (secret, new) = new_sign_in(SignInKind::Session, &user, &from);
        let opened =
            self.change(&user, &from, revision, Change::PutSignIn(NewSignIn { spends, password_phc, ..new })).await;
        record(&user, opened.as_ref().err());
        match opened.as_ref().map_err(carried) {
            Ok(()) => tracing::info!(source.addr = from, user, method, "signed in to the console"),
            Err(problem) => {
                let cause = problem.map(|problem| problem.cause).unwrap_or_default();
                tracing::info!(source.addr = from, user, cause, "sign-in to the console refused");
            }
        }
        opened.map(|()| Response::new(v1::SignInReply { secret }))
    }

    async fn begin_oidc(&self, _: Request<v1::BeginOidcRequest>) -> Result<Response<v1::BeginOidcReply>, Status> {
        let settings = Arc::clone(&self.context.view().state.settings);
        let failed = |cause| reject("PH-AUTH-010", "the OpenID provider cannot be used", cause);
        self.provider.begin(&settings).await.map(Response::new).map_err(failed)
    }

    async fn sign_out(&self, request: Request<v1::SignOutRequest>) -> Result<Response<v1::SignOutReply>, Status> {
        let (view, from, secret) = (self.context.view(), peer(&request).from, bearer(&request).unwrap_or_default());
        if let Some(person) = signed_in(&view.state, secret) {
            self.change(&person.name, &from, None, Change::EndSignIn { sha256: sha256_hex(secret.as_bytes()) }).await?;
            tracing::info!(source.addr = from, user = person.name, "signed out of the console");
            audit::visit(&self.context, "sign-out", (&person.name, &from), "", "");
        }
        Ok(Response::new(v1::SignOutReply {}))
    }

    async fn record(&self, request: Request<v1::RecordRequest>) -> Result<Response<v1::RecordReply>, Status> {
        let actor = authorize(&self.context, &request, Right::View)?;
        audit::page(&self.context, &actor, request.into_inner()).await?;
        Ok(Response::new(v1::RecordReply {}))
    }
}

/// The author of the changes that a sign-in makes.
pub(crate) fn actor(user: &str, from: &str) -> Actor {
    Actor {
        who: user.to_owned(),
        right: Right::View,
        from: from.to_owned(),
        is_member: false,
        administrator_key: None,
        signed_in_at_ms: None,
        is_for_page: true,
        trial: None,
    }
}

/// No SMTP login has a space in its name. Without a name only the address counts.
fn counted_name(user: &str) -> String {
    if user.is_empty() { String::new() } else { format!("console {user}") }
}

/// The visitor learns `told`, the log has `cause`.
fn refused(source: IpAddr, user: &str, told: &str, cause: &str) -> Status {
    log_refusal(source, user, cause);
    reject("PH-AUTH-005", "the sign-in failed", told)
}

/// A refusal after the provider, where a new link does not help.
fn advised(cause: &str, fix: &str) -> Status {
    status(problem(Exit::NotPermitted, "PH-AUTH-005", "the sign-in failed", cause, fix))
}

fn log_refusal(source: IpAddr, user: &str, cause: &str) {
    let user: String = user.chars().take(128).collect();
    tracing::info!(source.addr = %source, user, cause, "sign-in to the console refused");
}

fn too_many() -> Status {
    reject("PH-AUTH-006", "too many sign-ins have failed", "this address has used up its tries for the moment")
}
