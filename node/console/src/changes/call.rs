//! The calls that change something. The review and the change itself make the same call, with and without `dry_run`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use posthouse_client::reviewed::{IDS_MAX, Reviewed};
use posthouse_proto::queue::add_holds;
use posthouse_proto::rpc::{self, HasWriteOptions, Payload, Rpc};
use posthouse_proto::v1::configuration_change::Change;
use posthouse_proto::v1::{self, WriteOptions};
use tokio::time::Instant;

use crate::failure::Failure;
use crate::visit::Visit;

/// How long a review counts messages, and how long a change goes on with further pages of them.
const COUNTS_FOR: Duration = Duration::from_secs(1);
const CHANGES_FOR: Duration = Duration::from_secs(20);

/// Sends a request with these options.
type Sender = dyn Fn(&Visit, WriteOptions) -> BoxFuture<'static, Result<Outcome, Failure>> + Send + Sync;

#[derive(Clone)]
pub(super) enum Call {
    /// One request with `WriteOptions`: [`Call::write`], [`Call::by_name`] or [`Call::single`].
    Single(Arc<Sender>),
    /// Changes that are one revision.
    Atomic(Vec<Change>),
    /// Changes of which each needs those before it.
    InOrder(Vec<Change>),
    /// With the certificate that the console needs before.
    ImportCertificate(Box<(v1::ImportCertificateRequest, Option<v1::IssueCertificateRequest>)>),
    Invite(v1::CreateConsoleLinkRequest),
    ResetQuota(v1::ResetQuotaRequest),
    Queue(Verb, Box<v1::QueueRequest>),
    Resend(Box<v1::MessageResendRequest>),
    /// A change of messages whose review has found none.
    NoMessages,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Retry,
    Hold,
    Release,
    Bounce,
    Delete,
}

pub(super) enum Outcome {
    /// A change of the configuration, with the password, link, token or DNS name that it made.
    Written(v1::WriteReply, String),
    /// `more` has the nodes that are not through.
    Messages(v1::QueueChangeReply),
    Reset(v1::ResetQuotaReply),
}

impl Call {
    /// A call with a reply of its own, of which `outcome` takes what the pages show.
    pub(super) fn single<Q, R>(rpc: Rpc<Q, R>, request: Q, outcome: fn(R) -> Outcome) -> Self
    where
        Q: Payload + HasWriteOptions + Clone,
        R: Payload,
    {
        Self::Single(Arc::new(move |visit, options| {
            let is_review = options.dry_run;
            let mut request = request.clone();
            request.set_options(options);
            let reply = visit.call(rpc, &request, is_review);
            Box::pin(async move { reply.await.map(outcome) })
        }))
    }

    /// A change of the configuration.
    pub(super) fn write<Q: Payload + HasWriteOptions + Clone>(rpc: Rpc<Q, v1::WriteReply>, request: Q) -> Self {
        Self::single(rpc, request, |write| Outcome::Written(write, String::new()))
    }

    /// A change that needs only the name of its object.
    pub(super) fn by_name(rpc: Rpc<v1::NameRequest, v1::WriteReply>, name: String) -> Self {
        Self::write(rpc, v1::NameRequest { name, options: None })
    }

    pub(super) fn is_of_messages(&self) -> bool {
        matches!(self, Self::Queue(..) | Self::Resend(_) | Self::NoMessages)
    }

    /// Limits a change of messages to those that its review has found.
    pub(super) fn limited_to(mut self, reviewed: &Reviewed) -> Self {
        match &mut self {
            Self::Queue(..) | Self::Resend(_) if reviewed.is_empty() => return Self::NoMessages,
            Self::Queue(_, request) => reviewed.limit_queue(request),
            Self::Resend(request) => reviewed.limit_resend(request),
            _ => {}
        }
        self
    }

    pub(super) async fn make(self, visit: &Visit, options: WriteOptions) -> Result<Outcome, Failure> {
        let is_review = options.dry_run;
        let write = match self {
            Self::Single(send) => return send(visit, options).await,
            Self::Atomic(changes) => {
                let changes =
                    changes.into_iter().map(|change| v1::ConfigurationChange { change: Some(change) }).collect();
                let request = v1::ChangeConfigurationRequest {
                    changes,
                    dry_run: is_review,
                    atomic: true,
                    names_devices: is_review,
                    ..Default::default()
                };
                let reply = visit.call(rpc::ChangeConfiguration, &request, is_review).await?;
                // The review of an import shows the differences by object, and not each range as an object.
                v1::WriteReply {
                    differences: Vec::new(),
                    has_more_differences: false,
                    ..reply.write.unwrap_or_default()
                }
            }
            Self::InOrder(changes) => in_order(visit, changes, Some(options)).await?,
            Self::ImportCertificate(requests) => {
                let (mut import, issue) = *requests;
                if !is_review && let Some(mut issue) = issue {
                    issue.set_options(WriteOptions { if_revision: None, ..options.clone() });
                    visit.send(rpc::IssueCertificate, &issue).await?;
                }
                import.set_options(options);
                visit.call(rpc::ImportCertificate, &import, is_review).await?
            }
            Self::Invite(mut request) => {
                request.set_options(options);
                let reply = visit.call(rpc::CreateConsoleLink, &request, is_review).await?;
                return Ok(Outcome::Written(reply.written.unwrap_or_default(), at_origin(&visit.origin, reply.url)));
            }
            // The call has no dry run.
            Self::ResetQuota(v1::ResetQuotaRequest { client_ip, credential, .. }) if is_review => {
                let all = visit.ask(rpc::ListQuotas, &v1::ListRequest::default()).await?.quotas;
                let own = all
                    .iter()
                    .filter(|used| used.client_ip == client_ip && used.credential.eq_ignore_ascii_case(&credential));
                let recipients = own.map(|used| used.day).fold(0, u32::saturating_add);
                return Ok(Outcome::Reset(v1::ResetQuotaReply { recipients, ..Default::default() }));
            }
            Self::ResetQuota(request) => return visit.send(rpc::ResetQuota, &request).await.map(Outcome::Reset),
            Self::Queue(..) | Self::Resend(_) | Self::NoMessages => {
                return self.in_pages(visit, Some(options), is_review).await.map(Outcome::Messages);
            }
        };
        Ok(Outcome::Written(write, String::new()))
    }

    /// Changes or counts messages page by page, for a limited time.
    async fn in_pages(
        self,
        visit: &Visit,
        options: Option<WriteOptions>,
        is_review: bool,
    ) -> Result<v1::QueueChangeReply, Failure> {
        let mut sum = v1::QueueChangeReply::default();
        let began = Instant::now();
        let until = began + if is_review { COUNTS_FOR } else { CHANGES_FOR };
        loop {
            let (after, options) = (std::mem::take(&mut sum.more), options.clone());
            let reply = match self.clone() {
                Self::Queue(verb, request) => {
                    // The age grows with the time, so that later pages take no newer messages.
                    let older_than_secs =
                        request.older_than_secs.map(|secs| secs.saturating_add(began.elapsed().as_secs()));
                    let request = v1::QueueRequest { after, options, older_than_secs, ..*request };
                    let call = match verb {
                        Verb::Retry => rpc::QueueRetry,
                        Verb::Hold => rpc::QueueHold,
                        Verb::Release => rpc::QueueRelease,
                        Verb::Bounce => rpc::QueueBounce,
                        Verb::Delete => rpc::QueueDelete,
                    };
                    visit.call(call, &request, is_review).await?
                }
                Self::Resend(request) => {
                    let request = v1::MessageResendRequest { after, options, ..*request };
                    visit.call(rpc::MessageResend, &request, is_review).await?
                }
                _ => return Ok(sum),
            };
            sum.changed += reply.changed;
            if sum.ids.len() <= IDS_MAX {
                sum.ids.extend(reply.ids);
            }
            sum.left += reply.left;
            sum.under_way += reply.under_way;
            sum.awaiting_quorum += reply.awaiting_quorum;
            add_holds(&mut sum.held_by_rules, reply.held_by_rules);
            sum.unreachable.extend(reply.unreachable);
            sum.arriving.extend(reply.arriving);
            sum.errors.extend(reply.errors);
            sum.more = reply.more;
            if sum.more.is_empty() || Instant::now() >= until {
                return Ok(sum);
            }
        }
    }
}

/// A link with the origin that the visitor uses. A loopback origin, as of an SSH tunnel, works for no other person.
fn at_origin(origin: &str, link: String) -> String {
    let uri = origin.parse::<http::Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback =
        host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
    match link.rsplit_once('/') {
        Some((_, page)) if !is_loopback => format!("{origin}/{page}"),
        _ => link,
    }
}

/// The replies as one, with the last revision. The changes are always tried first, so that none is made if one is refused.
async fn in_order(
    visit: &Visit,
    changes: Vec<Change>,
    options: Option<WriteOptions>,
) -> Result<v1::WriteReply, Failure> {
    let with_options = |mut change: Change| {
        if let Change::PutDirectory(v1::PutDirectoryRequest { options: own, .. })
        | Change::PutCredential(v1::PutCredentialRequest { options: own, .. }) = &mut change
        {
            own.clone_from(&options);
        }
        v1::ConfigurationChange { change: Some(change) }
    };
    let changes: Vec<_> = changes.into_iter().map(with_options).collect();
    let is_review = options.is_some_and(|options| options.dry_run);
    let runs: &[bool] = if is_review { &[true] } else { &[true, false] };
    let mut sum = v1::WriteReply::default();
    for &dry_run in runs {
        let request = v1::ChangeConfigurationRequest {
            changes: changes.clone(),
            dry_run,
            names_devices: is_review,
            ..Default::default()
        };
        let reply = visit.send(rpc::ChangeConfiguration, &request).await?;
        sum = v1::WriteReply { stopped: reply.stopped, ..Default::default() };
        for result in reply.results {
            if let Some(problem) = result.problem {
                return Err(Failure::of(Box::new(problem)));
            }
            let write = result.write.unwrap_or_default();
            (sum.revision, sum.changed) = (sum.revision.max(write.revision), sum.changed || write.changed);
            sum.differences.extend(write.differences);
            sum.gains.extend(write.gains);
            sum.warnings.extend(write.warnings);
            sum.warning_details.extend(write.warning_details);
        }
    }
    Ok(sum)
}
