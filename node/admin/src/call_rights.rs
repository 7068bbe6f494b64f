//! The lowest right for each call of the Admin service. The service admits callers by this table, and the description of
//! the JSON API shows it. If some requests of a call need more, the call's comment in `admin.proto` names them.

use posthouse_policy::state::Task;
use posthouse_proto::AdminCall;

use super::rights::Right;

impl From<AdminCall> for Right {
    #[rustfmt::skip]
    fn from(call: AdminCall) -> Self {
        use AdminCall::*;
        match call {
            AwaitRevision | ImportCertificate => Self::Await,
            CheckDkimKeys | CheckNode | ClusterStatus | ConnectorOverlaps | CreateConsoleLink | ExplainIp
            | HistoryDiff | LintAllowlist | ListAddressRules | ListAdministrators | ListAlerts | ListAllowlistEntries
            | ListAudit | ListCertificates | ListConnectors | ListCredentials | ListDevices | ListDirectories
            | ListDirectoryAccounts | ListDkimKeys | ListDomains | ListFailedHandshakes | ListFronts | ListJoinTokens
            | ListLearnedRefusals | ListLeniencies | ListNodes | ListQueueRules | ListQuotas | ListRefusals
            | ListRoutes | ListSettings | MessageExport | MessageTrace | QueueList | QueueQuarantine | QueueShape
            | QueueShow | QueueSummary | ReadLog | ReadUsage | RenewCertificate | Report | SessionList
            | SetupStatus | TestRoute => Self::View,
            QueueRetry => Task::RetryMessage.into(),
            AddAllowlistEntries | ChangeConfiguration | Undo => Task::AllowDevice.into(),
            SetFrontState | SetNodeState | SetNodeWeight => Task::Drain.into(),
            NarrowAllowlistEntry | RemoveAllowlistEntries => Task::ChangeRanges.into(),
            ForgetDirectoryAccounts | ForgetLearnedRefusals | ResetQuota | SessionKill => Task::ResetClients.into(),
            SendTestMessage | TestAlert | TestCredential | TestDirectory => Task::Test.into(),
            LogSession | QueueRead | ReadSessions => Task::ReadMessages.into(),
            AddQueueRule | CancelQueueRule | MessagePurge | MessageResend | QueueBounce | QueueDelete | QueueHold
            | QueueRedirect | QueueRelease => Task::ChangeMessages.into(),
            AcceptLoss | AddDataKey | AddDkimKey | AllowAgain | CreateBackup | CreateCredentials | CreateJoinToken
            | DeleteAdministrator | DeleteAlert | DeleteCertificate | DeleteConnector | DeleteCredential
            | DeleteDirectory | DeleteDkimKey | DeleteDomain | DeleteRoute | FinishDkimRotation | FinishUpgrade
            | IssueCertificate | ListActions | PutAddressRules | PutAdministrator | PutAlert | PutClientAuthorities
            | PutConnector | PutCredential | PutDirectory | PutDomain | PutRoute | RemoveFront | RemoveNode
            | RevokeJoinToken | Rollback | RotateAuthority | RotateFrontKey | SetNode
            | SetSettings | TestChange => Self::Administer,
        }
    }
}
