//! Each role gets the same verdict by gRPC, by the JSON API and from the forms of the console. The calls come from the
//! protobuf files and the forms from the console's router, so a new call or form fails here until it is listed.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use posthouse_console::{Arrival, Console};
use posthouse_core::counts::Counts;
use posthouse_core::pki::sha256_hex;
use posthouse_core::records::devices::LastMessage;
use posthouse_outbound::fake::outbound;
use posthouse_policy::state::AdministratorRole::{self as Role, Admin, Helpdesk, Operator, Viewer};
use posthouse_policy::state::{Change, NewSignIn, SignIn, SignInKind};
use posthouse_proto::json::JsonCall;
use posthouse_proto::problem::code;
use posthouse_proto::rpc::AdminCall;
use posthouse_runtime::clock::now_ms;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::Channel;

use super::access::{Member, grpc};
use crate::carried;

/// The lowest role for each call with an empty request.
#[rustfmt::skip]
const CALLS: [(Role, &str); 4] = [
    (Viewer, "ClusterStatus SetupStatus ListJoinTokens ListNodes RenewCertificate CreateConsoleLink ListAdministrators \
        ListConnectors ListAllowlistEntries LintAllowlist ConnectorOverlaps ListDomains ListRoutes TestRoute \
        ListLearnedRefusals ListDkimKeys CheckDkimKeys ListCredentials ListAddressRules ListQuotas \
        ListAlerts ListDirectories ListDirectoryAccounts ListCertificates ListFailedHandshakes ListFronts \
        ListSettings AwaitRevision ExplainIp QueueSummary QueueList QueueShape QueueShow QueueQuarantine \
        ListQueueRules ListLeniencies ReadLog ReadUsage SessionList ListRefusals ListDevices MessageTrace \
        MessageExport ListAudit HistoryDiff CheckNode Report"),
    (Helpdesk, "Undo"),
    (Operator, "SetNodeState AddAllowlistEntries RemoveAllowlistEntries NarrowAllowlistEntry ForgetLearnedRefusals \
        SendTestMessage TestCredential ResetQuota TestAlert TestDirectory ForgetDirectoryAccounts SetFrontState \
        SetNodeWeight QueueRetry QueueRead QueueBounce QueueRedirect AddQueueRule CancelQueueRule QueueHold \
        QueueRelease QueueDelete LogSession ReadSessions SessionKill MessageResend MessagePurge \
        ChangeConfiguration"),
    (Admin, "CreateJoinToken RevokeJoinToken RemoveNode SetNode FinishUpgrade RotateAuthority AddDataKey \
        TestChange CreateBackup SetDailyBackup PutAdministrator DeleteAdministrator PutConnector DeleteConnector PutDomain \
        DeleteDomain PutRoute DeleteRoute AddDkimKey FinishDkimRotation DeleteDkimKey PutCredential \
        CreateCredentials DeleteCredential PutAddressRules PutAlert DeleteAlert PutDirectory DeleteDirectory \
        AllowAgain ImportCertificate IssueCertificate RequestCertificate DeleteCertificate PutClientAuthorities RotateFrontKey \
        RemoveFront ChangeVirtualIps SetSettings Rollback AcceptLoss ListActions"),
];

/// Forms that need HTTPS, files or other servers. The system test `each_role_has_its_rights` sends them with each role.
const IN_SYSTEM_TEST: [(&str, Role); 11] = [
    ("/setup/basics", Admin),
    ("/backup/download", Admin),
    ("/setup/test-message", Operator),
    ("/change/add-machine", Admin),
    ("/change/add-virtual-ip", Admin),
    ("/change/remove-virtual-ip", Admin),
    ("/change/import", Admin),
    ("/change/import-certificate", Admin),
    ("/change/delete-certificate", Admin),
    ("/change/edit-alert", Admin),
    ("/change/edit-directory", Admin),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Done,
    /// By the service, because of the role.
    NotPermitted,
    /// By the open-relay guard.
    Guarded,
    /// For another reason.
    Refused,
}

impl Verdict {
    /// `failure` has the code of the problem somewhere.
    fn of(failure: Option<&str>) -> Self {
        match failure {
            None => Self::Done,
            Some(text) if text.contains(code::MISSING_RIGHT) => Self::NotPermitted,
            Some(text) if code::OF_GUARD.iter().any(|code| text.contains(code)) => Self::Guarded,
            Some(_) => Self::Refused,
        }
    }

    fn of_http((status, body): (u16, String)) -> Self {
        Self::of((status != 200).then_some(body.as_str()))
    }
}

/// A member with its console, and for each role a person with a certificate and a session, and a token.
struct Site {
    member: Member,
    console: Console,
    channels: BTreeMap<Role, Channel>,
}

impl Site {
    async fn start(dir: &Path) -> Self {
        let (member, mut channels) = (Member::start(dir).await, BTreeMap::new());
        for role in Role::ALL {
            let name = role.as_str();
            channels.insert(role, member.admit(name, role, false, "").await);
            member.admit(&format!("{name}-script"), role, false, &format!("PHT1-{name}")).await;
            let (user, kind, from) = (name.to_owned(), SignInKind::Session, String::new());
            let sign_in = SignIn { user, kind, from, created_at_ms: now_ms(), expires_at_ms: i64::MAX };
            let sha256 = sha256_hex(format!("PHS1-{name}").as_bytes());
            member.change(Change::PutSignIn(NewSignIn { sha256, sign_in, spends: None, password_phc: None })).await;
        }
        let console = crate::new_console(&member.context, Counts::new(), Arc::new(outbound(None)));
        Self { member, console, channels }
    }

    /// Makes a change, and returns its revision.
    async fn make(&self, role: Role, name: &str, body: Value) -> Value {
        grpc(&self.channels[&role], name, &body).await.unwrap()["revision"].take()
    }

    /// Creates a connector on port 25 that relays for its ranges, or blocks them.
    async fn connector(&self, name: &str, relays: bool, ranges: &[&str]) {
        let (groups, rights): (&[&str], &[&str]) =
            if relays { (&["anonymous_users"], &["anonymous:accept_any_recipient"]) } else { (&[], &[]) };
        let connector = json!({"name": name, "bindings": ["0.0.0.0:25"], "remote_ip_ranges": ranges,
            "permission_groups": groups, "rights": rights});
        let options = json!({"accept_risk": true, "reason": "test"});
        self.make(Admin, "PutConnector", json!({"connector": connector, "create": true, "options": options})).await;
    }

    /// The newest change that a person or a script has made.
    async fn last_change(&self) -> Value {
        let newest = json!({"limit": 1, "without_nodes": true});
        grpc(&self.channels[&Viewer], "ListAudit", &newest).await.unwrap()["records"][0].take()
    }

    async fn by_grpc(&self, role: Role, name: &str, body: &Value) -> Verdict {
        let failure = grpc(&self.channels[&role], name, body).await.err();
        Verdict::of(failure.map(|status| carried(&status).unwrap_or_default().code).as_deref())
    }

    async fn by_json(&self, role: Role, name: &str, body: &Value) -> Verdict {
        let token = format!("Authorization: Bearer PHT1-{}", role.as_str());
        Verdict::of_http(self.http(&format!("POST /api/v1/{name}"), &token, &body.to_string()).await)
    }

    async fn page(&self, role: Role, target: &str, form: &str) -> (u16, String) {
        let (status, page) = self.one_page(role, target, form).await;
        // A change is made by confirming its review.
        let review = page.split_once("name=\"reviewed\" value=\"").and_then(|(_, rest)| rest.split_once('"'));
        match review {
            Some((reviewed, _)) if status == 200 && form.contains("step=confirm") => {
                self.one_page(role, target, &format!("{form}&reviewed={}", reviewed.replace('+', "%2B"))).await
            }
            _ => (status, page),
        }
    }

    async fn one_page(&self, role: Role, target: &str, form: &str) -> (u16, String) {
        let session = format!("Cookie: posthouse=PHS1-{}\r\nSec-Fetch-Site: same-origin", role.as_str());
        self.http(target, &session, form).await
    }

    /// Status and text of the console's answer.
    async fn http(&self, target: &str, fields: &str, body: &str) -> (u16, String) {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let head = format!("{target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{fields}");
        client.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await.unwrap();
        let service = service_fn(|request| {
            let console = self.console.clone();
            let arrival = Arrival { client: Ipv4Addr::LOCALHOST.into(), origin: Some("http://localhost".to_owned()) };
            Box::pin(async move { Ok::<_, Infallible>(console.answer(request, arrival).await) })
        });
        let (connection, mut answer) =
            (http1::Builder::new().serve_connection(TokioIo::new(server), service), String::new());
        let (served, read) = tokio::join!(connection, client.read_to_string(&mut answer));
        assert!(served.is_ok() && read.is_ok(), "{target}: {served:?} {read:?}");
        (answer["HTTP/1.1 ".len()..][..3].parse().unwrap(), answer)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_needs_its_role_by_grpc_and_as_json() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::start(dir.path()).await;
    let listed = CALLS.iter().flat_map(|(role, names)| names.split(' ').map(move |name| (name, *role)));
    let (mut listed, before) = (listed.collect::<BTreeMap<_, _>>(), site.last_change().await);
    for name in AdminCall::ALL.iter().map(|call| call.name()) {
        let lowest = listed.remove(name).unwrap_or_else(|| panic!("{name} has no role in CALLS"));
        let (call, tried) = (JsonCall::find(name), json!({"options": {"dry_run": true}}));
        let has_options = call.is_some_and(|call| (call.request)(tried.to_string().as_bytes()).is_ok());
        for role in Role::ALL {
            // Above its role a caller tries the real change.
            let body = if has_options && role >= lowest { tried.clone() } else { json!({}) };
            let mut verdicts = vec![site.by_grpc(role, name, &body).await];
            if call.is_some() {
                verdicts.push(site.by_json(role, name, &body).await);
            }
            let is_right = |verdict: &Verdict| (*verdict == Verdict::NotPermitted) == (role < lowest);
            assert!(verdicts.iter().all(is_right), "{name} as {role:?}: {verdicts:?}");
        }
    }
    assert_eq!((listed, site.last_change().await), (BTreeMap::new(), before));
    site.member.stop().await;
}

/// One change: its lowest role, its form with the fields (or none), and its call with the request.
type Case = (Role, String, &'static str, Value);

/// Makes the objects for the cases. Returns changes that the guard accepts, and changes that it refuses.
async fn cases(site: &Site) -> (Vec<Case>, Vec<Case>) {
    site.connector("printers", true, &["172.16.1.1", "172.16.1.2"]).await;
    site.connector("wide", true, &["10.0.0.0/8"]).await;
    site.connector("blocked", false, &["10.8.0.1", "10.9.0.0/16"]).await;
    let add = |connector: &str, range: &str| json!({"connector": connector, "ranges": [range], "note": "n"});
    let remove = |connector: &str, range: &str| json!({"connector": connector, "ranges": [range]});
    let setting = |key: &str, value: &str| json!({"values": [{"key": key, "value": value}]});
    site.make(Admin, "SetSettings", setting("helpdesk_connectors", "printers,wide")).await;
    let block = site.make(Operator, "AddAllowlistEntries", add("blocked", "10.7.0.0/16")).await;
    let own = site.make(Helpdesk, "AddAllowlistEntries", add("printers", "172.16.1.3")).await;
    let rule = json!({"filter": {"domain": "slow.example"}, "action": "hold", "lasts_secs": 3600});
    let rule = site.make(Operator, "AddQueueRule", rule).await;
    let route = |name: &str| {
        let route = json!({"name": name, "address_spaces": [format!("{name}.example")], "smart_hosts": ["127.0.0.1:1"], "tls": "off"});
        json!({"route": route, "create": true})
    };
    site.make(Admin, "PutRoute", route("slow")).await;
    let login = |user: &str| json!({"credential": {"user": user, "senders": [user]}, "create": true, "generate": true});
    site.make(Admin, "PutCredential", login("scan@corp.example")).await;

    let domain = |name: &str| json!({"domain": {"name": name, "type": "authoritative"}, "create": true});
    let batch = |changes: &[Value]| {
        let changes: Vec<Value> = changes.iter().map(|add| json!({"change": {"add_allowlist_entries": add}})).collect();
        json!({"changes": changes, "share_revisions": true})
    };
    let alias = json!({"kind": "alias", "put": [{"pattern": "root", "to": ["a@corp.example"]}]});
    let case = |role, form: &str, call, body| (role, form.to_owned(), call, body);
    let (id, user) = ("0000000000001", "scan@corp.example");
    #[rustfmt::skip]
    let accepted = vec![
        case(Helpdesk, "/change/allow?connector=printers&address=172.16.1.4&note=n", "AddAllowlistEntries", add("printers", "172.16.1.4")),
        case(Operator, "/change/allow?connector=printers&address=172.16.1.1&note=n", "AddAllowlistEntries", add("printers", "172.16.1.1")),
        case(Operator, "/change/allow?connector=printers&address=10.9.0.1&note=n", "AddAllowlistEntries", add("printers", "10.9.0.1")),
        case(Operator, "/change/allow?connector=blocked&address=172.16.1.4&note=n", "AddAllowlistEntries", add("blocked", "172.16.1.4")),
        case(Operator, "/change/add-ranges?connector=printers&ranges=172.16.2.0/28&note=n", "AddAllowlistEntries", add("printers", "172.16.2.0/28")),
        case(Operator, "/change/remove-range?connector=printers&range=172.16.1.2", "RemoveAllowlistEntries", remove("printers", "172.16.1.2")),
        case(Helpdesk, &format!("/change/undo?revision={own}"), "Undo", json!({"revision": own})),
        case(Helpdesk, &format!("/change/retry-message?id={id}"), "QueueRetry", json!({"ids": [id]})),
        case(Operator, "/change/queue?verb=retry&domain=slow.example", "QueueRetry", json!({"domain": "slow.example"})),
        case(Operator, "/change/queue?verb=hold&domain=slow.example", "QueueHold", json!({"domain": "slow.example"})),
        case(Operator, "/change/queue?verb=release&domain=slow.example", "QueueRelease", json!({"domain": "slow.example"})),
        case(Operator, &format!("/change/queue?verb=bounce&id={id}"), "QueueBounce", json!({"ids": [id]})),
        case(Operator, &format!("/change/queue?verb=delete&id={id}"), "QueueDelete", json!({"ids": [id]})),
        case(Operator, "/change/resend?", "MessageResend", json!({"letters": {"status": "kept"}})),
        case(Operator, &format!("/change/cancel-rule?id={rule}"), "CancelQueueRule", json!({"name": rule.to_string()})),
        case(Operator, &format!("/change/quarantine?verb=delete&id={id}"), "QueueQuarantine", json!({"verb": "delete", "ids": [id]})),
        case(Operator, "/change/node?name=n1&verb=resume", "SetNodeState", json!({"node": "n1", "state": "active"})),
        case(Operator, "", "SetNodeState", json!({"node": "n1", "state": "draining", "force": true})),
        case(Operator, "/change/front?name=f1&verb=drain", "SetFrontState", json!({"front": "f1", "state": "draining"})),
        case(Operator, "/routes/test?recipient=a@unrouted.example", "TestRoute", json!({"recipient": "a@unrouted.example", "connect": true})),
        case(Admin, "/change/new-connector?name=labels&template=anonymous-relay&ranges=172.16.3.1", "PutConnector", json!({"connector": {"name": "labels", "remote_ip_ranges": ["172.16.3.1"]}, "create": true})),
        case(Admin, "/change/edit-connector?name=printers&set.max_message_size=5MB", "PutConnector", json!({"connector": {"name": "printers", "max_message_size": 5 << 20}})),
        case(Admin, "/change/delete-connector?name=printers", "DeleteConnector", json!({"name": "printers"})),
        case(Admin, "/change/new-login?user=new@corp.example&set.senders=new@corp.example", "PutCredential", login("new@corp.example")),
        case(Admin, &format!("/change/edit-login?user={user}&set.enabled=false"), "PutCredential", json!({"credential": {"user": user, "enabled": false}})),
        case(Admin, &format!("/change/rotate-login?user={user}"), "PutCredential", json!({"credential": {"user": user}, "rotate": true, "generate": true})),
        case(Admin, &format!("/change/delete-login?user={user}"), "DeleteCredential", json!({"name": user})),
        case(Admin, "/change/new-route?name=other&domains=other.example&hosts=127.0.0.1:1&tls=off", "PutRoute", route("other")),
        case(Admin, "/change/edit-route?name=slow&set.cost=2", "PutRoute", json!({"route": {"name": "slow", "cost": 2}})),
        case(Admin, "/change/route-secret?name=slow&secret=another", "PutRoute", json!({"route": {"name": "slow"}, "auth_password": "another"})),
        case(Admin, "/change/add-domain?name=new.example&type=authoritative", "PutDomain", domain("new.example")),
        case(Admin, "/change/remove-domain?name=old.example", "DeleteDomain", json!({"name": "old.example"})),
        case(Admin, "/change/settings?set.time_zone=Europe/Berlin", "SetSettings", setting("time_zone", "Europe/Berlin")),
        case(Admin, "/change/invite?name=new&role=admin", "CreateConsoleLink", json!({"user": "new", "role": "admin", "is_invitation": true})),
        case(Admin, "/change/role?name=viewer&role=admin", "PutAdministrator", json!({"name": "viewer", "role": "admin"})),
        case(Admin, "/change/remove-user?name=viewer", "DeleteAdministrator", json!({"name": "viewer"})),
        case(Admin, "/change/new-token?name=new&role=admin", "PutAdministrator", json!({"name": "new", "role": "admin", "create": true, "new_token": true})),
        case(Admin, "/change/delete-route?name=slow", "DeleteRoute", json!({"name": "slow"})),
        case(Admin, "/change/setup-step?name=directory", "SetSettings", setting("setup_declined", "directory")),
        case(Admin, "/change/new-alias?pattern=root&to=a@corp.example", "PutAddressRules", alias.clone()),
        case(Admin, "/change/edit-alias?pattern=root&to=a@corp.example", "PutAddressRules", alias),
        case(Admin, "/change/remove-alias?pattern=root", "PutAddressRules", json!({"kind": "alias", "remove": [{"pattern": "root"}]})),
        case(Admin, "/change/new-dkim-key?domain=corp.example&algorithm=ed25519", "AddDkimKey", json!({"domain": "corp.example", "algorithm": "ed25519"})),
        case(Admin, "/change/finish-dkim-rotation?domain=corp.example", "FinishDkimRotation", json!({"domain": "corp.example"})),
        case(Admin, "/change/delete-dkim-key?domain=corp.example&selector=s", "DeleteDkimKey", json!({"domain": "corp.example", "selector": "s"})),
        case(Admin, "/change/new-alert?name=chat", "PutAlert", json!({"alert": {"name": "chat"}, "create": true})),
        case(Admin, "/change/remove-alert?name=chat", "DeleteAlert", json!({"name": "chat"})),
        case(Admin, "/change/new-directory?name=ad&group=relay", "PutDirectory", json!({"directory": {"name": "ad"}, "create": true})),
        case(Admin, "/change/remove-directory?name=ad", "DeleteDirectory", json!({"name": "ad"})),
        case(Operator, "/change/reset-quota?client-ip=172.16.1.1", "ResetQuota", json!({"client_ip": "172.16.1.1"})),
        case(Operator, "/alerts/test?name=chat", "TestAlert", json!({"name": "chat"})),
        case(Operator, "/directories/test?name=ad", "TestDirectory", json!({"name": "ad"})),
        case(Viewer, "/dkim/check?name=corp.example", "CheckDkimKeys", json!({"domain": "corp.example"})),
        case(Admin, "/change/user?name=viewer&verb=disable", "PutAdministrator", json!({"name": "viewer", "disabled": true})),
    ];
    #[rustfmt::skip]
    let guarded = vec![
        case(Helpdesk, "/change/allow?connector=wide&address=172.16.1.5&note=n", "AddAllowlistEntries", add("wide", "172.16.1.5")),
        case(Operator, "/change/add-ranges?connector=printers&ranges=172.17.0.0/16&note=n", "AddAllowlistEntries", add("printers", "172.17.0.0/16")),
        case(Operator, "/change/remove-range?connector=blocked&range=10.9.0.0/16", "RemoveAllowlistEntries", remove("blocked", "10.9.0.0/16")),
        case(Operator, &format!("/change/undo?revision={block}"), "Undo", json!({"revision": block})),
        case(Helpdesk, "", "ChangeConfiguration", batch(&[add("wide", "172.16.1.5")])),
        case(Operator, "", "ChangeConfiguration", batch(&[add("blocked", "172.16.1.6"), add("printers", "172.17.0.0/16")])),
        case(Admin, "", "Rollback", json!({"to": block.as_u64().unwrap() - 1})),
        case(Admin, "/change/delete-connector?name=blocked", "DeleteConnector", json!({"name": "blocked"})),
        case(Admin, "/change/add-domain?name=*.com&type=authoritative", "PutDomain", domain("*.com")),
    ];
    (accepted, guarded)
}

/// The verdicts of gRPC, the JSON API and the form.
async fn verdicts(
    site: &Site,
    (_, form, call, body): &Case,
    role: Role,
    accept_risk: bool,
    dry_run: bool,
) -> Vec<Verdict> {
    let (mut body, options) = (body.clone(), json!({"reason": "test", "accept_risk": accept_risk, "dry_run": dry_run}));
    match body.get_mut("changes").and_then(Value::as_array_mut) {
        Some(all) => all.iter_mut().for_each(|one| one["change"]["add_allowlist_entries"]["options"] = options.clone()),
        None if call.starts_with("Test") || matches!(*call, "ResetQuota" | "CheckDkimKeys") => {}
        None => body["options"] = options,
    }
    let mut verdicts = vec![site.by_grpc(role, call, &body).await, site.by_json(role, call, &body).await];
    if let Some((path, fields)) = form.split_once('?') {
        let (step, tick) = (if dry_run { "review" } else { "confirm" }, if accept_risk { "on" } else { "" });
        let fields = format!("step={step}&reason=test&accept_risk={tick}&{fields}");
        verdicts.push(Verdict::of_http(site.page(role, &format!("POST {path}"), &fields).await));
    }
    verdicts
}

#[tokio::test(flavor = "multi_thread")]
async fn each_form_gets_the_verdict_of_its_call() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::start(dir.path()).await;
    let ((accepted, guarded), mut lowest_of_forms) = (cases(&site).await, BTreeMap::from(IN_SYSTEM_TEST));
    let before = site.last_change().await;
    let mut wrong = Vec::new();
    for (role, accept_risk) in Role::ALL.into_iter().flat_map(|role| [(role, false), (role, true)]) {
        // An override that is not needed changes no verdict.
        for case @ (lowest, ..) in &accepted {
            let all = verdicts(&site, case, role, accept_risk, role >= *lowest).await;
            let allowed: &[Verdict] =
                if role < *lowest { &[Verdict::NotPermitted] } else { &[Verdict::Done, Verdict::Refused] };
            let is_right = allowed.iter().any(|allowed| all.iter().all(|verdict| verdict == allowed));
            wrong.extend((!is_right).then(|| format!("{case:?} as {role:?}, accept_risk {accept_risk}: {all:?}")));
        }
        for case @ (lowest, ..) in &guarded {
            let expected = match (role, accept_risk) {
                _ if role < *lowest => Verdict::NotPermitted,
                (_, false) => Verdict::Guarded,
                (Admin, true) => Verdict::Done,
                (_, true) => Verdict::NotPermitted,
            };
            let mut all = verdicts(&site, case, role, accept_risk, true).await;
            if expected != Verdict::Done {
                all.extend(verdicts(&site, case, role, accept_risk, false).await);
            }
            assert!(all.iter().all(|verdict| *verdict == expected), "{case:?} as {role:?}, {expected:?}: {all:?}");
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(site.last_change().await, before);

    // The page of roles has every address, with the role by which its buttons are shown.
    for (role, form, ..) in accepted.iter().filter(|(_, form, ..)| !form.is_empty()) {
        let lowest = lowest_of_forms.entry(form.split_once('?').unwrap().0).or_insert(*role);
        *lowest = (*lowest).min(*role);
    }
    let (_, page) = site.page(Viewer, "GET /roles", "").await;
    let cells: Vec<&str> = page.split("</td><td data-label=\"Address\"><code>").collect();
    let shown = cells.windows(2).filter_map(|pair| {
        let role = Role::ALL.into_iter().find(|role| pair[0].ends_with(role.as_str()))?;
        Some((pair[1].split('<').next()?.split_once("POST ")?.1, role))
    });
    assert_eq!(shown.collect::<BTreeMap<_, _>>(), lowest_of_forms);
    site.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_review_of_a_release_offers_to_cancel_the_rule() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::start(dir.path()).await;
    let rule = json!({"filter": {"domain": "p.example"}, "action": "hold", "lasts_secs": 3600});
    let rule = site.make(Operator, "AddQueueRule", rule).await;
    site.member.take(b"Subject: x\r\n\r\n").await;
    super::dry_run::until(|| site.member.context.queue.held() == 1).await;
    let (_, page) = site.page(Operator, "POST /change/queue", "step=review&verb=release&domain=p.example").await;
    let cancel = format!("href=\"/change/cancel-rule?id={rule}\"");
    for part in ["This concerns 0 messages", "keeps holding 1 message", &cancel] {
        assert!(page.contains(part), "no {part} in {page}");
    }
    site.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_address_that_was_never_seen_is_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::start(dir.path()).await;
    site.connector("printers", true, &["172.16.1.1"]).await;
    let (helo, sender, connector, user) = Default::default();
    let message = LastMessage { at_ms: now_ms(), helo, sender, connector, user, ..LastMessage::default() };
    site.member.context.journal.devices.count_message("203.0.113.8".parse().unwrap(), message, false, Vec::new());
    for (address, warns) in
        [("203.0.113.9", true), ("2001:db8::9", true), ("203.0.113.8", false), ("172.16.1.9", false)]
    {
        let body = json!({"connector": "printers", "ranges": [address], "options": {"dry_run": true}});
        let written = grpc(&site.channels[&Operator], "AddAllowlistEntries", &body).await.unwrap();
        assert_eq!(written["warnings"].to_string().contains("public address"), warns, "{written}");
    }
    site.member.stop().await;
}

/// Version 0.4.0 records only the connector of a message, and whether it went outside.
#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_names_devices_of_old_records() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::start(dir.path()).await;
    site.connector("printers", true, &["172.16.1.0/28"]).await;
    for (address, days_ago, is_outside) in [("172.16.1.1", 0, true), ("172.16.1.2", 0, false), ("172.16.1.3", 31, true)]
    {
        let at_ms = now_ms() - days_ago * 86_400_000;
        let message = LastMessage { at_ms, connector: "printers".to_owned(), ..LastMessage::default() };
        site.member.context.journal.devices.count_message(address.parse().unwrap(), message, is_outside, Vec::new());
    }
    let stopped = async |names_devices: bool| {
        let options = json!({"dry_run": true, "names_devices": names_devices});
        let body = json!({"connector": {"name": "printers", "rights": []}, "options": options});
        grpc(&site.channels[&Admin], "PutConnector", &body).await.unwrap()["stopped"].take()
    };
    assert!(stopped(false).await.is_null());
    let found = stopped(true).await;
    let device = &found["devices"][0];
    assert_eq!(
        json!([found["count"], device["address"], device["is_assumed"]]),
        json!([1, "172.16.1.1", true]),
        "{found}"
    );
    site.member.stop().await;
}
