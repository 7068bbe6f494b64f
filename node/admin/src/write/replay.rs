//! Decides about a recorded submission again, with the functions that SMTP sessions use.

use std::net::{IpAddr, SocketAddr};

use posthouse_core::records::devices::Device;
use posthouse_core::records::submissions::{Submission, UsedLogin};
use posthouse_policy::connector::{
    Client, CredentialFacts, Decision, ReceiveConnector, Right, SenderPattern, SenderRule, decide_mail, decide_rcpt,
};
use posthouse_policy::credential::Credential;
use posthouse_policy::state::StateView;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{ForwardPath, Mailbox, ReversePath};

/// Stands for a domain that is not accepted, where the records lack the real one.
const OUTSIDE: &str = "outside.posthouse.net";

/// What is asked of a state. Each part is compared alone, because an alias or an earlier change may be the reason why
/// the present state refuses one of them.
#[derive(Clone, Copy)]
enum Part {
    Sender,
    Recipient,
    Size,
}

/// Why `after` refuses a submission that `before` accepts.
pub(super) fn new_refusal(
    before: &StateView,
    after: &StateView,
    source: IpAddr,
    submission: &Submission,
) -> Option<String> {
    [Part::Sender, Part::Recipient, Part::Size].into_iter().find_map(|part| {
        let why = decide(after, source, submission, part).err()?;
        decide(before, source, submission, part).ok().map(|()| why)
    })
}

fn decide(view: &StateView, source: IpAddr, submission: &Submission, part: Part) -> Result<(), String> {
    let port = submission.local.port();
    let hit = view.table.lookup(submission.local, source);
    let hit = hit.ok_or_else(|| format!("no connector on port {port} has its address"))?;
    let connector = &**hit.connector;
    let refused = |why: String| format!("at connector \"{}\", {why}", connector.name);
    // A device that is offered no STARTTLS may go on in clear text.
    let mut services = view.state.members.values().flat_map(|member| &member.value.services);
    let tls = submission.is_tls
        && (connector.offers_tls() || services.any(|service| service.port == port && service.implicit_tls));

    if let Some(lost) = submission.needs.iter().find(|exception| !connector.grants(**exception)) {
        return Err(refused(format!("it would lack {}", lost.flags())));
    }

    let mailbox = Mailbox::parse_utf8(&submission.sender).ok();
    let own_address = SenderRule(mailbox.iter().cloned().map(SenderPattern::Address).collect());
    let credential = match &submission.login {
        Some(login) => {
            let credential = usable_credential(view, source, login, connector, tls).map_err(refused)?;
            let is_own = login.is_own_address && credential.own_addresses;
            let senders = if is_own { &own_address } else { &credential.senders };
            Some(CredentialFacts { user: &credential.user, senders, usable: true })
        }
        None => None,
    };
    let client = Client { connector, standing: view.table.standing(&hit, now_ms()), tls, credential };
    let sender = mailbox.map_or(ReversePath::Null, ReversePath::Mailbox);
    let permitted = |decision: Decision| match decision.reason() {
        Some(reason) if !decision.is_permitted() => Err(refused(reason.to_string())),
        _ => Ok(()),
    };

    permitted(decide_mail(&client, &sender, view))?;
    match part {
        Part::Sender => Ok(()),
        Part::Recipient => {
            let recipient = Mailbox::parse_utf8(&format!("recipient@{}", submission.domain));
            let recipient = recipient.map_or(ForwardPath::Postmaster, ForwardPath::Mailbox);
            permitted(decide_rcpt(&client, &sender, &recipient, view))
        }
        Part::Size if client.rights().contains(Right::BypassMessageSizeLimit) => Ok(()),
        Part::Size if submission.bytes <= connector.max_message_size => Ok(()),
        Part::Size => Err(refused(format!("its message of {} bytes is too large", submission.bytes))),
    }
}

/// The credential of a login, or why the login fails.
fn usable_credential<'a>(
    view: &'a StateView,
    source: IpAddr,
    login: &UsedLogin,
    connector: &ReceiveConnector,
    tls: bool,
) -> Result<&'a Credential, String> {
    let found = view.state.credentials.get(&login.credential).ok_or("the credential is deleted")?;
    let credential = &*found.value;
    credential.facts_ok(source, &connector.name, now_ms()).map_err(|refusal| format!("the {refusal}"))?;

    let is_possible = if credential.is_group() {
        view.state.directories.contains_key(&credential.directory) && connector.takes_passwords(tls)
    } else if login.is_by_certificate {
        !credential.certificates.is_empty() && connector.offers_client_certificate(tls)
    } else {
        !credential.verifiers.is_empty() && (connector.takes_passwords(tls) || connector.offers_scram(tls))
    };
    if is_possible { Ok(credential) } else { Err("its kind of login is not possible".to_owned()) }
}

/// Submissions for the connectors of which a device has none on record, as after an upgrade from 0.4.0. What is
/// unknown is taken from its last message, or else so that a stricter state refuses it.
pub(super) fn assumed_submissions(view: &StateView, source: IpAddr, device: &Device) -> Vec<Submission> {
    let Some(last) = &device.last_message else { return Vec::new() };
    let mut all = Vec::new();
    for used in &device.uses {
        let Some(connector) = view.state.connectors.get(&used.connector).map(|found| &found.value) else { continue };
        if device.submissions.iter().any(|submission| submission.connector == used.connector) {
            continue;
        }
        let login = if last.connector == used.connector { assumed_login(view, &last.user) } else { None };
        let inside = view.state.domains.keys().next().cloned().unwrap_or_default();
        let outside = used.outside_ms.map(|at_ms| (at_ms, OUTSIDE.to_owned()));
        let domains: Vec<_> = outside.into_iter().chain([(used.last_ms, inside)]).collect();
        for binding in connector.bindings.iter().filter(|binding| binding.addr.is_ipv4() == source.is_ipv4()) {
            all.extend(domains.iter().map(|(last_ms, domain)| Submission {
                last_ms: *last_ms,
                connector: used.connector.clone(),
                local: SocketAddr::new(binding.addr, binding.port),
                is_tls: connector.require_tls || login.is_some() && !connector.offers_auth(false),
                login: login.clone(),
                needs: Vec::new(),
                sender: last.sender.clone(),
                domain: domain.clone(),
                is_outside: domain == OUTSIDE,
                bytes: 0,
            }));
        }
    }
    all
}

/// The login of a user name, which may be that of a cached account. `None` for an empty or unknown name.
fn assumed_login(view: &StateView, user: &str) -> Option<UsedLogin> {
    if user.is_empty() {
        return None;
    }
    let credential = match view.state.credentials.get(user) {
        Some(found) => &found.value,
        None => {
            let cached = view.state.accounts.values().find(|cached| cached.value.account.user == user)?;
            view.state.credentials_of(&cached.value.account).next()?
        }
    };
    Some(UsedLogin {
        credential: credential.user.clone(),
        is_by_certificate: credential.verifiers.is_empty(),
        is_own_address: credential.own_addresses,
    })
}
