//! One request of a person: who they are, what they sent, and calls to the service in their name.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::StatusCode;
use maud::Html;
use posthouse_policy::state::{AdministratorRole, Task};
use posthouse_proto::rpc::{self, AdminClient, Payload, Rpc};
use posthouse_proto::v1;
use posthouse_proto::words::DeviceState;

use crate::basics::Basics;
use crate::caller::Caller;
use crate::failure::Failure;
use crate::params::{Params, SecretField};
use crate::progress::Progress;
use crate::response::Body;
use crate::shared::Console;
use crate::sitemap::Address;

pub(crate) type Role = AdministratorRole;
/// A function that makes a `T` for a visit.
pub(crate) type Handler<T> = for<'a> fn(&'a Visit) -> BoxFuture<'a, Result<T, Failure>>;

/// A handler from an `async fn`.
macro_rules! handler {
    ($function:path) => {
        |visit| Box::pin($function(visit))
    };
}
pub(crate) use handler;

/// Rows of a list. More come behind a link.
pub(crate) const ROWS: u32 = 50;

#[derive(Clone)]
pub(crate) struct Visit {
    pub(crate) console: Console,
    pub(crate) caller: Caller,
    /// Of the session; empty without one.
    pub(crate) secret: String,
    pub(crate) origin: String,
    pub(crate) cookies: String,
    pub(crate) visitor: v1::Visitor,
    pub(crate) path: String,
    /// Of the query, or of the form in a POST.
    pub(crate) params: Params,
    pub(crate) is_post: bool,
    /// The change of which it is a step.
    pub(crate) change: Option<ChangeKind>,
    pub(crate) addresses: &'static [Address],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// Its plan gets only the controls that were touched.
    Edit,
    /// Its plan gets all fields.
    Whole,
}

/// What a route answers.
pub(crate) enum Answer {
    Page(Page),
    /// With the value of `Set-Cookie`.
    PageWithCookie(Page, String),
    /// With the value of `Set-Cookie`, if any.
    Redirect(String, Option<String>),
    File {
        name: &'static str,
        media_type: &'static str,
        bytes: Vec<u8>,
    },
    /// A file that is written while it is sent.
    Csv {
        name: &'static str,
        body: Body,
    },
}

/// What differs between pages.
#[derive(Clone)]
pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) content: Html,
    pub(crate) status: StatusCode,
    /// The address from which its live regions are refreshed.
    pub(crate) source: Option<String>,
    /// The address that the browser shows instead of that of a POST.
    pub(crate) address: Option<String>,
    /// How many rows its search has found, for the audit trail.
    pub(crate) found: usize,
    /// It says that a change was made.
    pub(crate) is_result: bool,
}

impl Page {
    pub(crate) fn new(title: impl Into<String>, content: Html) -> Self {
        Self {
            title: title.into(),
            content,
            status: StatusCode::OK,
            source: None,
            address: None,
            found: 0,
            is_result: false,
        }
    }

    pub(crate) fn with_count(self, found: usize) -> Self {
        Self { found, ..self }
    }

    /// Refreshes the live regions from the page's own address.
    pub(crate) fn live(self, visit: &Visit) -> Self {
        Self { source: Some(visit.here(&[])), ..self }
    }
}

/// A request with a bearer.
pub(crate) fn request<T>(message: T, secret: &str, caller: Caller) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Ok(bearer) = format!("Bearer {secret}").parse() {
        request.metadata_mut().insert("authorization", bearer);
    }
    request.extensions_mut().insert(caller);
    request
}

/// A client of the admin service that calls with a bearer.
pub(crate) fn admin(console: &Console, secret: &str, caller: Caller) -> AdminClient {
    AdminClient::new(console.transport.clone()).with_head(request((), secret, caller))
}

pub(crate) fn role(name: &str) -> Option<Role> {
    Role::ALL.into_iter().find(|role| role.as_str() == name)
}

impl Visit {
    /// Calls the admin service as the visitor, for a page that they wait for: slow nodes are named, and not awaited.
    pub(crate) fn ask<Q: Payload, R: Payload>(
        &self,
        rpc: Rpc<Q, R>,
        request: &Q,
    ) -> impl Future<Output = Result<R, Failure>> + Send + use<Q, R> {
        self.call(rpc, request, true)
    }

    /// Calls the admin service as the visitor, for a change or a test, which waits for all nodes.
    pub(crate) fn send<Q: Payload, R: Payload>(
        &self,
        rpc: Rpc<Q, R>,
        request: &Q,
    ) -> impl Future<Output = Result<R, Failure>> + Send + use<Q, R> {
        self.call(rpc, request, false)
    }

    pub(crate) fn call<Q: Payload, R: Payload>(
        &self,
        rpc: Rpc<Q, R>,
        request: &Q,
        is_hurried: bool,
    ) -> impl Future<Output = Result<R, Failure>> + Send + use<Q, R> {
        let reply = admin(&self.console, &self.secret, Caller { is_hurried, ..self.caller }).send(rpc, request);
        async { Ok(reply.await?) }
    }

    /// A request to the service `Visitors`.
    pub(crate) fn request<T>(&self, message: T) -> tonic::Request<T> {
        request(message, &self.secret, Caller { is_hurried: false, ..self.caller })
    }

    /// Whether a control for this role is worth showing. The service decides whether it works.
    pub(crate) fn has(&self, needed: Role) -> bool {
        role(&self.visitor.role).is_some_and(|own| own >= needed)
    }

    /// As [`Self::has`], by the service's table of roles.
    pub(crate) fn may(&self, task: Task) -> bool {
        self.has(task.role())
    }

    /// The role that an address of the console needs.
    pub(crate) fn role_for(&self, path: &str) -> Option<Role> {
        self.addresses.iter().find(|address| address.path == path)?.role
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.origin.starts_with("https://")
    }

    /// A secret as it was typed. It is never taken from an address, which browsers and proxies keep.
    pub(crate) fn typed_secret(&self, field: SecretField) -> Option<String> {
        self.params.secret(field).filter(|secret| self.is_post && !secret.is_empty()).map(str::to_owned)
    }

    /// The address of this page, with some fields changed.
    pub(crate) fn here(&self, changed: &[(&str, &str)]) -> String {
        self.params.with(&self.path, changed)
    }

    /// Runs a search when few others do.
    pub(crate) async fn scan<T>(&self, search: impl Future<Output = T>) -> T {
        let _turn = self.console.shared.scans.acquire().await;
        search.await
    }

    pub(crate) async fn status(&self) -> Result<Arc<v1::ClusterStatusReply>, Failure> {
        let call = self.ask(rpc::ClusterStatus, &v1::ClusterStatusRequest::default());
        self.console.shared.status.get(self.visitor.revision, call).await
    }

    /// The queue by domain, as far as the nodes count it in a second.
    pub(crate) async fn queue(&self) -> Result<Arc<v1::QueueShapeReply>, Failure> {
        self.console.shared.queue.get(self.visitor.revision, self.shape("")).await
    }

    /// The same for the held messages.
    pub(crate) async fn held(&self) -> Result<Arc<v1::QueueShapeReply>, Failure> {
        self.console.shared.held.get(self.visitor.revision, self.shape("held")).await
    }

    async fn shape(&self, state: &str) -> Result<v1::QueueShapeReply, Failure> {
        let filter = Some(v1::QueueRequest { state: state.to_owned(), in_pages: true, ..Default::default() });
        self.ask(rpc::QueueShape, &v1::QueueShapeRequest { filter, by: "domain".to_owned(), counts_once: false }).await
    }

    /// The first refused devices, and the totals of all devices.
    pub(crate) async fn refused_devices(&self) -> Result<Arc<v1::ListDevicesReply>, Failure> {
        let request = v1::ListDevicesRequest { state: DeviceState::Refused.into(), limit: ROWS, ..Default::default() };
        self.console.shared.refused_devices.get(self.visitor.revision, self.ask(rpc::ListDevices, &request)).await
    }

    /// The steps of the setup as they are now.
    pub(crate) async fn setup(&self) -> Result<v1::SetupStatusReply, Failure> {
        let reply = self.scan(Box::pin(self.setup_steps())).await?;
        self.console.shared.setup.set(self.visitor.revision, Progress::of(&reply)).await;
        Ok(reply)
    }

    pub(crate) async fn progress(&self) -> Progress {
        self.console.shared.setup.get(self.visitor.revision, Box::pin(self.setup_steps())).await
    }

    async fn setup_steps(&self) -> Result<v1::SetupStatusReply, Failure> {
        let (mut reply, basics) =
            tokio::try_join!(self.ask(rpc::SetupStatus, &v1::SetupStatusRequest {}), self.basics())?;
        reply.steps.insert(0, basics.step());
        Ok(reply)
    }

    pub(crate) async fn basics(&self) -> Result<Basics, Failure> {
        let people = self.ask(rpc::ListAdministrators, &v1::ListRequest::default()).await?.administrators;
        let settings = self.ask(rpc::ListSettings, &v1::ListRequest::default()).await?;
        Ok(Basics::of(&self.visitor, &people, &settings))
    }

    pub(crate) async fn connectors(&self) -> Result<Vec<v1::Connector>, Failure> {
        Ok(self.ask(rpc::ListConnectors, &v1::ListRequest::default()).await?.connectors)
    }

    pub(crate) async fn connector(&self, name: &str) -> Result<v1::Connector, Failure> {
        let found = self.connectors().await?.into_iter().find(|connector| connector.name == name);
        found.ok_or_else(|| Failure::not_found("connector", name))
    }

    pub(crate) async fn login(&self, user: &str) -> Result<v1::Credential, Failure> {
        let request = v1::ListRequest { user: user.to_owned(), with_usage: false };
        let listed = self.ask(rpc::ListCredentials, &request).await?.credentials;
        // Without a name, the service lists all logins.
        let found = listed.into_iter().find(|login| login.user.eq_ignore_ascii_case(user));
        found.ok_or_else(|| Failure::not_found("login", user))
    }

    pub(crate) async fn route(&self, name: &str) -> Result<v1::Route, Failure> {
        let all = self.ask(rpc::ListRoutes, &v1::ListRequest::default()).await?.routes;
        all.into_iter().find(|route| route.name == name).ok_or_else(|| Failure::not_found("route", name))
    }
}
