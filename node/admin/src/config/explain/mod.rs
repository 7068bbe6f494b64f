//! `explain ip`: which connector would accept a device's mail, and where the mail would go. Uses the same functions as
//! SMTP sessions.

mod old_device;
mod session;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use posthouse_client::advice::remedy_out;
use posthouse_core::counts::Quotas;
use posthouse_policy::advice::{Remedy, command};
use posthouse_policy::connector::{
    AllowlistRange, ConnectorTable, CredentialFacts, Exception, Explanation, OverQuota, Query, Reason,
    ReceiveConnector, RemoteIpRange, Right, SMTP_PORT, Step, StepKind, addressee, explain, sender_of,
};
use posthouse_policy::credential::{Account, Credential, Proof};
use posthouse_policy::limits::QuotaAccount;
use posthouse_policy::route::{MessageFacts, RuledMessage, SendConnector};
use posthouse_policy::state::StateView;
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_proto::words::Decision;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{ForwardPath, Mailbox, Reply, reply};
use tonic::Status;

use self::old_device::OldDevice;
use self::session::{Said, Sessions};
use crate::input;
use crate::problem::{not_found, reject};

/// Specific local addresses that one answer names.
const NOTES_MAX: usize = 8;

/// The reply that a device gets because the next hops of the route would refuse the message. The last argument is its
/// size.
pub(crate) type NextHopRefusal<'a> = &'a dyn Fn(&SendConnector, u64) -> Option<Reply>;

/// Explains what would happen to mail from a device, as far as this node knows. `account` is that of the request's
/// user in a directory.
pub(crate) fn explain_ip(
    view: &StateView,
    request: &v1::ExplainIpRequest,
    account: Option<&Account>,
    quotas: &Quotas,
    next_hop_refusal: NextHopRefusal<'_>,
) -> Result<v1::ExplainIpReply, Status> {
    let address = |field: &str, text: &str| {
        text.parse::<IpAddr>()
            .map(|address| address.to_canonical())
            .map_err(|error| reject(code::EXPLAIN_ADDRESS, format!("{field} \"{text}\" is not an address"), error))
    };
    let source = address("ip", &request.ip)?;
    let supposed = with_address(view, &request.in_connector, source)?;
    let view = supposed.as_ref().unwrap_or(view);
    let local_ip = match request.local_address.as_str() {
        "" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        text => address("local address", text)?,
    };
    let port = match request.port {
        0 => SMTP_PORT,
        port => u16::try_from(port)
            .map_err(|_| reject(code::EXPLAIN_ADDRESS, "the port is not valid", "it is 25, 587 or 465"))?,
    };
    let (local, now_ms) = (SocketAddr::new(local_ip, port), now_ms());
    let decides = view.table.find(local, source, now_ms).map(|found| found.connector);
    let sessions = decides.as_ref().map(|connector| Sessions::of(connector, &view.state, source));
    let said = Said::read(request, sessions.as_ref())?;
    let (sender, recipients) = (&said.sender, &said.recipients);
    let place = (Some(source), decides.as_ref().map(|connector| connector.name.as_str()));
    let is_unchecked = decides.as_ref().is_some_and(|connector| connector.grants(Exception::UncheckedLogin));
    // Such a connector looks at no name.
    let unchecked_login = request.unchecked_login || is_unchecked && !request.user.is_empty();
    let request = &v1::ExplainIpRequest { unchecked_login, tls: request.tls || request.old_tls, ..request.clone() };
    let account = if unchecked_login { None } else { account };
    let credential = match (request.user.as_str(), account) {
        ("", _) => None,
        _ if unchecked_login => None,
        // A credential that does not allow the address or the connector explains the refusal.
        (_, Some(account)) => Some(view.state.credential_of(account, place, now_ms).or_else(|cause| {
            view.state
                .credentials_of(account)
                .next()
                .ok_or_else(|| reject(crate::config::directory::UNKNOWN, "the account cannot log in", cause))
        })?),
        (user, None) => {
            let found = view.state.credentials.get(&Credential::canonical_user(user));
            Some(&found.ok_or_else(|| not_found(code::CREDENTIAL_NOT_FOUND, "credential", user))?.value)
        }
    };
    let own_senders = credential.zip(account).map(|(credential, account)| credential.senders_of(account));
    let own_senders = own_senders.as_ref();
    let facts = credential.map(|found| {
        move |connector: &ReceiveConnector| {
            let facts = found.facts(Proof::Assumed, source, &connector.name, now_ms);
            CredentialFacts { senders: own_senders.unwrap_or(facts.senders), ..facts }
        }
    });
    let query = Query {
        local,
        source,
        now_ms,
        tls: request.tls,
        credential: facts.as_ref().map(|facts| facts as _),
        sender,
        recipients,
    };
    let mut answer = explain(&view.table, view, &query);
    // A sender of the credential is a right of the whole group.
    let is_about_sender = matches!(answer.reason, Some(Reason::SenderNeeds(_) | Reason::NullSenderOfCredential));
    if let Some((account, group)) = account.zip(credential).filter(|_| is_about_sender) {
        for fix in answer.fixes.iter_mut().filter(|fix| fix.command.is_some()) {
            match group.own_addresses {
                true => {
                    *fix = Remedy::words(format!("add {sender} to the addresses of {} in the directory", account.user))
                }
                false if fix.condition.is_empty() => {
                    fix.condition = format!("let every account of the group {} send as it", group.group)
                }
                false => fix.condition.push_str(&format!(" to every account of the group {}", group.group)),
            }
        }
    }
    if let Some(connector) = &decides {
        let mut services = view.state.members.values().flat_map(|member| &member.value.services);
        let is_implicit = services.any(|service| service.port == port && service.implicit_tls);
        let set = command!("posthousectl connector set", connector.name);
        if !view.state.has_certificate(connector) && connector.offers_tls() {
            let fix = Remedy::run("choose one of posthousectl tls list", set.words("--tls-certificate-name NAME"));
            let why = "not offered: the cluster does not have the connector's certificate";
            without_tls(&mut answer, request.tls || is_implicit, why, fix);
        } else if !connector.offers_tls() && request.tls && !is_implicit {
            let fix = Remedy::run("switch TLS off in the device, or offer it", set.words("--tls opportunistic"));
            without_tls(&mut answer, true, "TLS is not offered by this connector", fix);
        }
    }
    let refused_form = decides.and_then(|connector| said.add_refusals(&mut answer, &connector));
    let refused_form = OldDevice { view, request, local, source }.refuse(&mut answer).or(refused_form);
    refuse_size(&mut answer, request.size);
    let user = account.map(|account| account.user.as_str()).or_else(|| credential.map(|found| found.user.as_str()));
    let name = answer.winner.as_ref().map(|winner| winner.connector.name.clone()).unwrap_or_default();
    let meant = |recipient: ForwardPath| match &answer.winner {
        Some(winner) => addressee(&winner.connector, &recipient, view).into_owned(),
        None => recipient,
    };
    // A session that ends early reaches no recipient.
    let recipients: Vec<ForwardPath> = match answer.recipients.is_empty() {
        true => recipients.iter().cloned().map(meant).collect(),
        false => answer.recipients.clone(),
    };
    let is_list = recipients.len() > said.recipients.len();
    // Routes match the rewritten sender. Refusing rules also match the original one.
    let original = sender;
    let sender = &answer.winner.as_ref().map_or_else(|| sender.clone(), |one| sender_of(&one.connector, sender, view));
    let rule = recipients.iter().filter_map(ForwardPath::domain).find_map(|domain| {
        let message = |sender| RuledMessage { domain, sender, original_sender: None, connector: &name, source, user };
        [original, sender].into_iter().find_map(|sender| view.refusing_rule(&message(sender), now_ms))
    });
    if let Some(rule) = rule.filter(|_| answer.accepted) {
        (answer.accepted, answer.reply) = (false, reply::refused_by_rule());
        answer.why = format!("queue rule {} is: {rule}", rule.id);
        answer.fixes = vec![Remedy::run("", command!("posthousectl queue rules cancel", rule.id))];
        answer.steps.push(Step {
            kind: StepKind::QueueRule(rule.id.to_string()),
            accepted: false,
            detail: rule.to_string(),
        });
    }
    let mut notes = Vec::new();
    let quota = answer
        .winner
        .as_ref()
        .and_then(|one| QuotaAccount::of(&one.connector, source, user.zip(credential.map(AsRef::as_ref))));
    if let Some(quota) = quota.filter(|_| answer.accepted) {
        if let Some((_, reply, cause)) = quotas.refusal(&quota) {
            let reset = match user {
                Some(user) => command!("posthousectl quota reset --credential", user),
                None => command!("posthousectl quota reset --client-ip", source),
            };
            answer.steps.push(Step { kind: StepKind::Quota, accepted: false, detail: cause.clone() });
            answer.fixes = vec![Remedy::run("to count from 0 again", reset)];
            (answer.accepted, answer.reply, answer.why) = (false, reply, cause);
        } else if quotas.used(&quota).action() == Some(OverQuota::Hold) {
            notes.push(format!("the message would be held, because the quota of {} is used", quota.owner));
        }
    }
    let refused_by = recipients.iter().filter_map(ForwardPath::mailbox).find_map(|recipient| {
        let message = MessageFacts { domain: recipient.domain(), sender, connector: &name };
        let route = view.certain_route(message)?;
        next_hop_refusal(route, request.size?).map(|refusal| (route, refusal))
    });
    let refused_by = refused_by.filter(|_| answer.accepted && !is_list);
    let refused_by_next_hop = refused_by.is_some();
    if let Some((route, refusal)) = refused_by {
        answer.steps.push(Step { kind: StepKind::NextHop, accepted: false, detail: refusal.to_string() });
        answer.why = format!("the next hops of route {} would refuse it, as earlier messages have shown", route.name);
        answer.fixes = vec![Remedy::run("after a correction there", command!("posthousectl route forget", route.name))];
        (answer.accepted, answer.reply) = (false, refusal);
    }
    let candidates = answer.candidates.iter().map(|candidate| v1::ExplainCandidate {
        connector: candidate.connector.name.clone(),
        range: candidate.range.to_string(),
        result: candidate.result.to_string(),
        addresses: candidate.range.size().to_string(),
    });
    let steps = answer.steps.iter().map(|step| v1::ExplainStep {
        step: step.kind.to_string(),
        decision: if step.accepted { Decision::Accept } else { Decision::Reject }.into(),
        detail: step.detail.clone(),
    });
    let connector = answer.winner.as_ref().map_or("", |winner| winner.connector.name.as_str());
    // Mail to `postmaster` goes to the configured postmaster address.
    let reader = view.state.postmaster().map(Mailbox::domain);
    let domain = recipients.first().map(|recipient| recipient.domain().or(reader));
    let route = domain.flatten().and_then(|domain| view.routes.find(MessageFacts { domain, sender, connector }));
    let next_hop = match domain {
        None => String::new(),
        Some(None) => {
            "no postmaster address is set, so it would stay queued (posthousectl settings set postmaster=ADDRESS)"
                .to_owned()
        }
        Some(Some(_)) => match route {
            Some(route) => format!("{} via route \"{}\"", crate::config::route::destination(route), route.name),
            None => "no route: it would wait (posthousectl route add)".to_owned(),
        },
    };
    // Connectors bound to a specific local address apply only to devices that connect there. The request named no local
    // address, so they are listed as notes.
    if local_ip.is_unspecified() {
        for address in view.table.bound_addresses(port) {
            let there = view.table.find(SocketAddr::new(address, port), source, now_ms);
            let there = there.map(|found| found.connector.name.clone()).unwrap_or_default();
            if there != name {
                let decides = if there.is_empty() {
                    "no connector takes".to_owned()
                } else {
                    format!("connector \"{there}\" decides about")
                };
                notes.push(format!("{decides} connections to {address}: ask again with --local-address {address}"));
            }
        }
        notes.truncate(NOTES_MAX);
    }
    if view.state.members.values().any(|member| member.value.balancers.iter().any(|range| range.contains(source))) {
        notes.push(format!(
            "a node file lists {source} as a load balancer or SMTP proxy. Nodes close a load balancer's connections that \
             have no PROXY header: mail of that machine itself must go to the address that clients use"
        ));
    }
    Ok(v1::ExplainIpReply {
        connector: answer.winner.as_ref().map(|winner| winner.connector.name.clone()).unwrap_or_default(),
        range: answer.winner.as_ref().map(|winner| winner.range.to_string()).unwrap_or_default(),
        verdict: if answer.accepted { Decision::Accept } else { Decision::Reject }.into(),
        reply: refused_form.unwrap_or_else(|| answer.reply.to_string()),
        candidates: candidates.collect(),
        steps: steps.collect(),
        rights: answer.rights.iter().map(|right| right.to_string()).collect(),
        revision: view.revision,
        why: answer.why,
        fixes: answer.fixes.iter().map(ToString::to_string).collect(),
        remedies: answer.fixes.iter().map(remedy_out).collect(),
        new_sender: answer.new_sender.as_ref().map(|(sender, _)| sender.to_string()).unwrap_or_default(),
        rewrite: answer.new_sender.and_then(|(_, rewrite)| rewrite).unwrap_or_default(),
        route: route.map(|route| route.name.clone()).unwrap_or_default(),
        destination: route.map(|route| crate::config::route::destination(route)).unwrap_or_default(),
        next_hop,
        notes,
        refused_by_next_hop,
    })
}

/// The view in which `connector` has `source` as a range, if one is named. Its table has only the ranges that contain
/// the address, because a whole one takes long to build.
fn with_address(view: &StateView, connector: &str, source: IpAddr) -> Result<Option<StateView>, Status> {
    input::check_connector(view, connector)?;
    let Some(own) = source.to_string().parse::<RemoteIpRange>().ok().filter(|_| !connector.is_empty()) else {
        return Ok(None);
    };
    let with_ranges = view.state.connectors.iter().map(|(name, found)| {
        let around = view.state.ranges_of(name).filter(|entry| entry.range != own && entry.range.contains(source));
        let around = around.map(|entry| AllowlistRange { range: entry.range, expires_at_ms: entry.expires_at_ms });
        let added = (name == connector).then_some(AllowlistRange { range: own, expires_at_ms: None });
        (Arc::clone(&found.value), around.chain(added).collect::<Vec<_>>())
    });
    let table = Arc::new(ConnectorTable::build(with_ranges.collect::<Vec<_>>()));
    Ok(Some(StateView { revision: view.revision, state: view.state.clone(), table, routes: Arc::clone(&view.routes) }))
}

/// Refuses a message that is larger than the connector allows.
fn refuse_size(answer: &mut Explanation, size: Option<u64>) {
    let (Some(size), Some(winner)) = (size, &answer.winner) else { return };
    let connector = &winner.connector;
    let is_free = answer.rights.contains(Right::BypassMessageSizeLimit);
    if !answer.accepted || is_free || size <= connector.max_message_size {
        return;
    }
    answer.why = format!("the connector accepts {} bytes", connector.max_message_size);
    answer.fixes =
        vec![Remedy::run("", command!("posthousectl connector set", connector.name, "--max-message-size", size))];
    (answer.accepted, answer.reply) = (false, reply::message_too_large());
    answer.steps.push(Step { kind: StepKind::Size, accepted: false, detail: answer.reply.to_string() });
}

/// Corrects the answer for a connector that offers no TLS: a client that insists on TLS cannot send.
fn without_tls(answer: &mut Explanation, uses_tls: bool, why: &str, fix: Remedy) {
    let Some(at) = answer.steps.iter().position(|step| step.kind == StepKind::StartTls) else { return };
    why.clone_into(&mut answer.steps[at].detail);
    if uses_tls {
        answer.steps[at].accepted = false;
        answer.steps.truncate(at + 1);
        (answer.accepted, answer.reply, answer.why) = (false, reply::starttls_not_offered(), why.to_owned());
        answer.fixes = vec![fix];
    }
}
