//! The table of the Admin service: for each call of `admin.proto` its lowest right and its handler. The compiler demands a
//! row for each call. The description of the JSON API shows the rights; if some requests of a call need more, the call's
//! comment in `admin.proto` names them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use posthouse_core::rpc::peer;
use posthouse_policy::state::{Change, Task};
use posthouse_proto::rpc::{self, AdminCall, EncodedReplies};
use posthouse_proto::v1;
use tonic::{Request, Status};

use super::audited;
use crate::cluster::{administrators, authority, daily_backup, drain, fronts, join_tokens, members, upgrade};
use crate::config::{
    address_maps, address_names, allowlist, changes, connector, credential, directory, dkim, domain, history, route,
    settings, tls, virtual_ips,
};
use crate::console::links;
use crate::context::Context;
use crate::messages::queue::{self, Verb};
use crate::messages::{learned, queue_export, queue_rules, queue_view, resend, trace};
use crate::records::audit::{self, Audit};
use crate::records::{devices, dialogue, log, narrow, refusals, report, sessions, usage, with_usage};
use crate::rights::Right::{self, Administer, Await, View};
use crate::rights::{Actor, is_local};
use crate::setup::{evidence, steps, unsaved};
use crate::status::{self, losses};
use crate::write::write_by_name;
use crate::{alerts, convert, peers, quotas, verdict};

/// The console ends a request after a minute. A script should get the names of the late nodes before that.
const CONSOLE_AWAIT_MS_MAX: u64 = 55_000;

/// Answers an encoded request of a caller who was admitted. The third argument has the request's metadata.
type Handler =
    for<'a> fn(&'a Arc<Context>, &'a Actor, &'a Request<()>, Bytes) -> BoxFuture<'a, Result<EncodedReplies, Status>>;

/// Makes [`lowest_right`] and [`handler`] from rows of `Call: RIGHT => RESULT,`. A right is a [`Right`] or a [`Task`].
macro_rules! calls {
    (|$context:ident, $actor:ident, $head:ident, $request:ident| $($call:ident: $right:expr => $result:expr,)+) => {
        pub(crate) fn lowest_right(call: AdminCall) -> Right {
            match call {
                $(AdminCall::$call => $right.into(),)+
            }
        }

        #[allow(unused_variables)]
        pub(super) fn handler(call: AdminCall) -> Handler {
            match call {
                $(AdminCall::$call => |$context, $actor, $head, encoded| Box::pin(async move {
                    let $request = rpc::$call.decode_request(encoded)?;
                    let result: Result<_, Status> = $result;
                    Ok(rpc::$call.encode_reply(result?))
                }),)+
            }
        }
    };
}

/// The right that admits this request. A refusal names its role.
pub(super) fn right_for(call: AdminCall, encoded: &Bytes) -> Right {
    let is_about_one = || rpc::QueueRetry.decode_request(encoded.clone()).is_ok_and(|request| request.ids.len() == 1);
    match call {
        AdminCall::QueueRetry if !is_about_one() => Task::ChangeMessages.into(),
        _ => lowest_right(call),
    }
}

calls! { |context, actor, head, request|
    // The cluster and its nodes.
    ClusterStatus: View => Ok(verdict::status_and_warnings(context).await.0),
    ListNodes: View => Ok(status::members::list_nodes(context).await),
    CheckNode: View => verdict::failover::check(context, request).await,
    SetNodeState: Task::Drain => drain::set_node_state(context, actor, request).await,
    SetNodeWeight: Task::Drain => members::set_weight(context, actor, request).await,
    SetNode: Administer => members::set(context, actor, request).await,
    RemoveNode: Administer => members::remove(context, actor, request).await,
    AllowAgain: Administer => members::allow_again(context, actor, request).await,
    AcceptLoss: Administer => losses::accept(context, actor, request).await,
    FinishUpgrade: Administer => {
        let members = status::members::status(context).await.members;
        upgrade::finish(context, actor, &members, request).await
    },
    CreateBackup: Administer => audited::create_backup(context, actor, request).await,
    SetDailyBackup: Administer => daily_backup::set(context, actor, request).await,
    CreateJoinToken: Administer => audited::create_join_token(context, actor, request).await,
    ListJoinTokens: View => Ok(join_tokens::list_join_tokens(context)),
    RevokeJoinToken: Administer => write_by_name(context, actor, request, |id| Change::RevokeJoinToken { id }).await,
    RotateAuthority: Administer => authority::rotate(context, actor, request).await,
    RenewCertificate: View => authority::renew_administrator(context, actor, &peer(head), &request),
    AddDataKey: Administer => authority::add_data_key(context, actor, &request).await,
    AwaitRevision: Await => {
        let is_of_console = head.extensions().get::<posthouse_console::Caller>().is_some();
        let timeout_ms = if is_of_console { request.timeout_ms.min(CONSOLE_AWAIT_MS_MAX) } else { request.timeout_ms };
        Ok(peers::await_revision(context, &v1::AwaitRevisionRequest { timeout_ms, ..request }).await)
    },

    // Fronts.
    ListFronts: View => {
        let view = context.view();
        Ok(v1::ListFrontsReply { fronts: fronts::list(&view, &context.fronts), served: fronts::served(&view) })
    },
    ChangeVirtualIps: Administer => virtual_ips::change(context, actor, request).await,
    SetFrontState: Task::Drain => fronts::set_state(context, actor, request).await,
    RotateFrontKey: Administer => fronts::rotate_key(context, actor, request).await,
    RemoveFront: Administer => fronts::remove(context, actor, request).await,

    // Administrators.
    ListAdministrators: View => Ok(administrators::list(context)),
    PutAdministrator: Administer => administrators::put(context, actor, request).await,
    DeleteAdministrator: Administer => administrators::delete(context, actor, request).await,
    CreateConsoleLink: View => links::create(context, actor, is_local(head), request).await,

    // Receive connectors and their ranges.
    ListConnectors: View => Ok(with_usage::connectors(context, &request).await),
    PutConnector: Administer => connector::put(context, actor, request).await,
    DeleteConnector: Administer =>
        write_by_name(context, actor, request, |name| Change::DeleteConnector { name }).await,
    ConnectorOverlaps: View => Ok(allowlist::overlaps(&context.view(), request.skip)),
    ListAllowlistEntries: View => with_usage::allowlist_entries(context, &request).await,
    AddAllowlistEntries: Task::AllowDevice => {
        actor.may_add(&context.view(), &request)?;
        let unseen = with_usage::unseen_address(context, &request).await;
        allowlist::add(context, actor, request, unseen).await
    },
    RemoveAllowlistEntries: Task::ChangeRanges => allowlist::remove(context, actor, request).await,
    NarrowAllowlistEntry: Task::ChangeRanges => narrow::narrow(context, actor, request).await,
    LintAllowlist: View => allowlist::lint(context, &request).await,
    ExplainIp: View => learned::explain(context, request).await,

    // Logins, directories and quotas.
    ListCredentials: View => Ok(with_usage::credentials(context, &request).await),
    PutCredential: Administer => credential::put(context, actor, request).await,
    CreateCredentials: Administer => credential::create_all(context, actor, request).await,
    DeleteCredential: Administer => write_by_name(context, actor, request, credential::deletion).await,
    TestCredential: Task::Test =>
        Audit::action(context, actor, "credential test", &request)
            .end_test(credential::test(context, request).await, |reply| reply.ok.then_some(1)).await,
    ListDirectories: View => Ok(directory::list(&context.view())),
    PutDirectory: Administer => directory::put(context, actor, request).await,
    DeleteDirectory: Administer =>
        write_by_name(context, actor, request, |name| Change::DeleteDirectory { name }).await,
    TestDirectory: Task::Test => Audit::action(context, actor, evidence::DIRECTORY_TEST, &request)
        .end_test(directory::test(context, request).await, evidence::passed).await,
    ListDirectoryAccounts: View => directory::accounts(&context.view(), &request.directory),
    ForgetDirectoryAccounts: Task::ResetClients => directory::forget(context, actor, request).await,
    ListQuotas: View => Ok(quotas::list(context)),
    ResetQuota: Task::ResetClients => quotas::reset(context, actor, request).await,

    // Certificates.
    ListCertificates: View => Ok(tls::list(&context.view())),
    ImportCertificate: Await => {
        actor.may_import(&context.view().state, &request.name)?;
        tls::import(context, actor, request).await
    },
    IssueCertificate: Administer => tls::issue(context, actor, request).await,
    RequestCertificate: Administer => crate::config::tls_request::request(context, actor, request).await,
    DeleteCertificate: Administer => tls::delete(context, actor, request).await,
    PutClientAuthorities: Administer => tls::put_client_authorities(context, actor, request).await,
    ListFailedHandshakes: View => Ok(tls::failed_handshakes(context, request).await),

    // Domains, addresses, routes and signatures.
    ListDomains: View => Ok(domain::list(&context.view())),
    PutDomain: Administer => domain::put(context, actor, request).await,
    DeleteDomain: Administer => domain::delete(context, actor, request).await,
    ListAddressRules: View => address_maps::list(&context.view(), &request),
    PutAddressRules: Administer => address_maps::put(context, actor, request).await,
    ListRoutes: View => Ok(route::list(&context.view())),
    PutRoute: Administer => route::put(context, actor, request).await,
    DeleteRoute: Administer => write_by_name(context, actor, request, |name| Change::DeleteRoute { name }).await,
    TestRoute: View => audited::test_route(context, actor, request).await,
    ListLearnedRefusals: View => learned::list(context, request).await,
    ForgetLearnedRefusals: Task::ResetClients => learned::forget(context, request).await,
    ListDkimKeys: View => {
        let view = context.view();
        Ok(dkim::list(&view.state, view.revision))
    },
    AddDkimKey: Administer => dkim::add(context, actor, request).await,
    FinishDkimRotation: Administer => dkim::finish_rotation(context, actor, request).await,
    DeleteDkimKey: Administer => dkim::delete(context, actor, request).await,
    CheckDkimKeys: View => dkim::check(context, request).await,

    // Alerts and the setup.
    ListAlerts: View => Ok(alerts::list(context, request.with_usage).await),
    PutAlert: Administer => alerts::put(context, actor, request).await,
    DeleteAlert: Administer => write_by_name(context, actor, request, |name| Change::DeleteAlert { name }).await,
    TestAlert: Task::Test => audited::test_alert(context, actor, request).await,
    SetupStatus: View => steps::read(context, actor, &verdict::failing_routes(context).await).await,
    TestChange: Administer => unsaved::test(context, actor, request).await,
    SendTestMessage: Task::Test => audited::send_test_message(context, actor, &request).await,

    // Settings, and the configuration as a whole.
    ListSettings: View => Ok(convert::settings_out(&context.view().state.settings)),
    SetSettings: Administer => {
        let warnings = address_names::change_warnings(&context.view().state, &request.values);
        settings::set(context, actor, request, warnings).await
    },
    ChangeConfiguration: Task::AllowDevice => {
        changes::authorize(&context.view(), actor, &request)?;
        changes::change(context, actor.clone(), request).await
    },
    ListAudit: View => Ok(history::list(&context.view().state, &request)),
    HistoryDiff: View => history::diff(&context.view(), &request),
    Undo: Task::AllowDevice => history::undo(context, actor, request).await,
    Rollback: Administer => history::rollback(context, actor, request).await,

    // The queue.
    QueueSummary: View => {
        queue::admit(context, actor, &request)?;
        queue::summary(context, request).await
    },
    QueueList: View => {
        queue::admit(context, actor, &request)?;
        Audit::search(context, actor, "queue list", &request)
            .end(queue::list(context, request).await, |reply| reply.messages.len()).await
    },
    QueueShape: View => {
        if let Some(filter) = &request.filter {
            queue::admit(context, actor, filter)?;
        }
        queue_view::shape(context, request).await
    },
    QueueShow: View => Audit::search(context, actor, "queue show", &request)
        .end(queue_view::show_to(context, actor, request).await, |reply| reply.found.into()).await,
    QueueRead: Task::ReadMessages => Audit::action(context, actor, "queue export", &request)
        .end(queue_export::read(context, actor, request).await, |_| 1).await,
    QueueRetry: Task::RetryMessage => audited::change_queue(context, actor, request, Verb::Retry).await,
    QueueHold: Task::ChangeMessages => audited::change_queue(context, actor, request, Verb::Hold).await,
    QueueRelease: Task::ChangeMessages => audited::change_queue(context, actor, request, Verb::Release).await,
    QueueRedirect: Task::ChangeMessages => audited::change_queue(context, actor, request, Verb::Redirect).await,
    QueueBounce: Task::ChangeMessages => audited::change_queue(context, actor, request, Verb::Bounce).await,
    QueueDelete: Task::ChangeMessages => audited::change_queue(context, actor, request, Verb::Delete).await,
    QueueQuarantine: View => audited::quarantine(context, actor, request).await,
    ListQueueRules: View => Ok(queue_rules::list(&context.view())),
    AddQueueRule: Task::ChangeMessages => Audit::action(context, actor, "queue rule add", &request)
        .end(queue_rules::add(context, actor, request).await, |_| 1).await,
    CancelQueueRule: Task::ChangeMessages => Audit::action(context, actor, "queue rule cancel", &request)
        .end(queue_rules::cancel(context, actor, request).await, |_| 1).await,

    // Message tracking.
    MessageTrace: View => Audit::search(context, actor, "message trace", &request)
        .end(trace::trace(context, actor, request).await, |reply| reply.messages.len()).await,
    MessageExport: View => Audit::export(context, actor, "message export", &request)
        .end(trace::export(context, actor, request).await, |reply| reply.messages.len()).await,
    MessageResend: Task::ChangeMessages => Audit::action(context, actor, "message resend", &request)
        .end(resend::resend(context, actor, request, false).await, |reply| reply.changed as usize).await,
    MessagePurge: Task::ChangeMessages => Audit::action(context, actor, "message purge", &request)
        .end(resend::resend(context, actor, request, true).await, |reply| reply.changed as usize).await,

    // Sessions, logs and records.
    SessionList: View => sessions::list(context, request).await,
    SessionKill: Task::ResetClients => Audit::action(context, actor, "session kill", &request)
        .end(sessions::kill(context, actor, request).await, |reply| reply.killed as usize).await,
    LogSession: Task::ReadMessages => Audit::action(context, actor, "log session", &request)
        .end(dialogue::listen(context, request), |_| 0).await,
    ReadSessions: Task::ReadMessages => Audit::action(context, actor, "log session", &request)
        .end(dialogue::read(context, request).await, |reply| reply.lines.len()).await,
    ReadLog: View => log::read(context, request).await,
    ReadUsage: View => usage::read(context, request).await,
    ListLeniencies: View => usage::leniencies(context, request).await,
    ListRefusals: View => Audit::search(context, actor, "session refused", &request)
        .end(refusals::list(context, request).await, |reply| reply.refusals.len()).await,
    ListDevices: View => Audit::search(context, actor, "device list", &request)
        .end(devices::list(context, request).await, |reply| reply.devices.len()).await,
    Report: View => Audit::search(context, actor, "report", &request)
        .end(report::report(context, request).await, |reply| reply.rows.len()).await,
    ListActions: Administer => Audit::search(context, actor, "audit", &request)
        .end(audit::list(context, request).await, |reply| reply.actions.len()).await,
}
