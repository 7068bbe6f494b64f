//! The calls that change something. The review and the change itself make the same call, with and without `dry_run`.

use std::time::Duration;

use posthouse_proto::queue::add_holds;
use posthouse_proto::v1::configuration_change::Change;
use posthouse_proto::v1::{self, WriteOptions};
use tokio::time::Instant;

use crate::failure::Failure;
use crate::visit::Visit;

/// How long a review counts messages, and how long a change goes on with further pages of them.
const COUNTS_FOR: Duration = Duration::from_secs(1);
const CHANGES_FOR: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(super) enum Call {
    AddRanges(v1::AddAllowlistEntriesRequest),
    RemoveRanges(v1::RemoveAllowlistEntriesRequest),
    PutConnector(Box<v1::PutConnectorRequest>),
    DeleteConnector(String),
    /// Changes that are one revision.
    Atomic(Vec<Change>),
    /// With the certificate that the console needs before.
    ImportCertificate(Box<(v1::ImportCertificateRequest, Option<v1::IssueCertificateRequest>)>),
    DeleteCertificate(String),
    PutLogin(Box<v1::PutCredentialRequest>),
    DeleteLogin(String),
    PutRoute(Box<v1::PutRouteRequest>),
    DeleteRoute(String),
    PutDomain(v1::PutDomainRequest),
    DeleteDomain(String),
    PutDirectory(Box<v1::PutDirectoryRequest>),
    DeleteDirectory(String),
    /// Changes of which each needs those before it.
    InOrder(Vec<Change>),
    PutAlert(Box<v1::PutAlertRequest>),
    DeleteAlert(String),
    DeleteUser(String),
    AddDkimKey(v1::AddDkimKeyRequest),
    FinishDkimRotation(v1::FinishDkimRotationRequest),
    DeleteDkimKey(v1::DeleteDkimKeyRequest),
    AddressRules(v1::PutAddressRulesRequest),
    NodeState(v1::SetNodeStateRequest),
    FrontState(v1::SetFrontStateRequest),
    JoinToken(v1::CreateJoinTokenRequest),
    Undo(u64),
    Settings(v1::SetSettingsRequest),
    Invite(v1::CreateConsoleLinkRequest),
    PutUser(v1::PutAdministratorRequest),
    CancelRule(String),
    ResetQuota(v1::ResetQuotaRequest),
    Queue(Verb, Box<v1::QueueRequest>),
    Resend(Box<v1::MessageResendRequest>),
    Quarantine(v1::QuarantineRequest),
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
    pub(super) async fn make(self, visit: &Visit, options: WriteOptions) -> Result<Outcome, Failure> {
        let (mut admin, is_review) = (visit.admin(), options.dry_run);
        let options = Some(options);
        macro_rules! send {
            ($method:ident, $request:expr) => {{
                let mut request = $request;
                request.options = options;
                admin.$method(visit.request(request, is_review)).await?.into_inner()
            }};
        }
        let named = |name| v1::NameRequest { name, options: None };
        let write = match self {
            Self::AddRanges(request) => send!(add_allowlist_entries, request),
            Self::RemoveRanges(request) => send!(remove_allowlist_entries, request),
            Self::PutConnector(request) => send!(put_connector, *request),
            Self::DeleteConnector(name) => send!(delete_connector, named(name)),
            Self::Atomic(changes) => {
                let changes =
                    changes.into_iter().map(|change| v1::ConfigurationChange { change: Some(change) }).collect();
                let request =
                    v1::ChangeConfigurationRequest { changes, dry_run: is_review, atomic: true, ..Default::default() };
                let reply = admin.change_configuration(visit.request(request, is_review)).await?.into_inner();
                // The review of an import shows the differences by object, and not each range as an object.
                v1::WriteReply {
                    differences: Vec::new(),
                    has_more_differences: false,
                    ..reply.write.unwrap_or_default()
                }
            }
            Self::ImportCertificate(requests) => {
                let (import, issue) = *requests;
                if let Some(issue) = issue.filter(|_| !is_review) {
                    let options = options.clone().map(|options| WriteOptions { if_revision: None, ..options });
                    admin
                        .issue_certificate(visit.request(v1::IssueCertificateRequest { options, ..issue }, false))
                        .await?;
                }
                send!(import_certificate, import)
            }
            Self::DeleteCertificate(name) => send!(delete_certificate, named(name)),
            Self::DeleteLogin(name) => send!(delete_credential, named(name)),
            Self::DeleteRoute(name) => send!(delete_route, named(name)),
            Self::PutRoute(request) => send!(put_route, *request),
            Self::PutDomain(request) => send!(put_domain, request),
            Self::DeleteDomain(name) => send!(delete_domain, named(name)),
            Self::AddressRules(request) => send!(put_address_rules, request),
            Self::FinishDkimRotation(request) => send!(finish_dkim_rotation, request),
            Self::DeleteDkimKey(request) => send!(delete_dkim_key, request),
            Self::AddDkimKey(request) => {
                let reply = send!(add_dkim_key, request);
                return Ok(Outcome::Written(
                    reply.write.unwrap_or_default(),
                    reply.key.unwrap_or_default().record_name,
                ));
            }
            Self::DeleteUser(name) => send!(delete_administrator, named(name)),
            Self::PutAlert(request) => send!(put_alert, *request),
            Self::DeleteAlert(name) => send!(delete_alert, named(name)),
            Self::PutDirectory(request) => send!(put_directory, *request),
            Self::DeleteDirectory(name) => send!(delete_directory, named(name)),
            Self::InOrder(changes) => in_order(visit, changes, options).await?,
            Self::NodeState(request) => send!(set_node_state, request),
            Self::FrontState(request) => send!(set_front_state, request),
            Self::JoinToken(request) => {
                let v1::CreateJoinTokenReply { revision, token, .. } = send!(create_join_token, request);
                return Ok(Outcome::Written(v1::WriteReply { revision, changed: true, ..Default::default() }, token));
            }
            Self::Undo(revision) => send!(undo, v1::UndoRequest { revision, options: None }),
            Self::Settings(request) => send!(set_settings, request),
            Self::PutUser(request) => {
                let reply = send!(put_administrator, request);
                return Ok(Outcome::Written(reply.written.unwrap_or_default(), reply.token));
            }
            Self::CancelRule(id) => send!(cancel_queue_rule, named(id)),
            Self::PutLogin(request) => {
                let reply = send!(put_credential, *request);
                return Ok(Outcome::Written(reply.write.unwrap_or_default(), reply.generated_password));
            }
            Self::Invite(request) => {
                let reply = send!(create_console_link, request);
                return Ok(Outcome::Written(reply.written.unwrap_or_default(), at_origin(&visit.origin, reply.url)));
            }
            // The call has no dry run.
            Self::ResetQuota(v1::ResetQuotaRequest { client_ip, credential, .. }) if is_review => {
                let all = admin.list_quotas(visit.request(v1::ListRequest::default(), true)).await?.into_inner().quotas;
                let own = all
                    .iter()
                    .filter(|used| used.client_ip == client_ip && used.credential.eq_ignore_ascii_case(&credential));
                let recipients = own.map(|used| used.day).fold(0, u32::saturating_add);
                return Ok(Outcome::Reset(v1::ResetQuotaReply { recipients, ..Default::default() }));
            }
            Self::ResetQuota(request) => {
                return Ok(Outcome::Reset(admin.reset_quota(visit.request(request, false)).await?.into_inner()));
            }
            Self::Quarantine(request) => {
                let v1::QuarantineReply { messages, unreachable, errors, .. } = send!(queue_quarantine, request);
                let changed = messages.len() as u64;
                return Ok(Outcome::Messages(v1::QueueChangeReply {
                    changed,
                    unreachable,
                    errors,
                    ..Default::default()
                }));
            }
            Self::Queue(..) | Self::Resend(_) => {
                return self.in_pages(visit, options, is_review).await.map(Outcome::Messages);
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
        let (mut admin, mut sum) = (visit.admin(), v1::QueueChangeReply::default());
        let began = Instant::now();
        let until = began + if is_review { COUNTS_FOR } else { CHANGES_FOR };
        loop {
            let (after, options) = (std::mem::take(&mut sum.more), options.clone());
            let reply = match self.clone() {
                Self::Queue(verb, request) => {
                    // The age grows with the time, so that later pages take no newer messages.
                    let older_than_secs =
                        request.older_than_secs.map(|secs| secs.saturating_add(began.elapsed().as_secs()));
                    let request =
                        visit.request(v1::QueueRequest { after, options, older_than_secs, ..*request }, is_review);
                    match verb {
                        Verb::Retry => admin.queue_retry(request).await,
                        Verb::Hold => admin.queue_hold(request).await,
                        Verb::Release => admin.queue_release(request).await,
                        Verb::Bounce => admin.queue_bounce(request).await,
                        Verb::Delete => admin.queue_delete(request).await,
                    }
                }
                Self::Resend(request) => {
                    admin
                        .message_resend(
                            visit.request(v1::MessageResendRequest { after, options, ..*request }, is_review),
                        )
                        .await
                }
                _ => return Ok(sum),
            };
            let reply = reply?.into_inner();
            sum.changed += reply.changed;
            sum.left += reply.left;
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
    let runs: &[bool] = if options.is_some_and(|options| options.dry_run) { &[true] } else { &[true, false] };
    let mut sum = v1::WriteReply::default();
    for &dry_run in runs {
        let request = v1::ChangeConfigurationRequest { changes: changes.clone(), dry_run, ..Default::default() };
        sum = v1::WriteReply::default();
        for result in visit.admin().change_configuration(visit.request(request, false)).await?.into_inner().results {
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
