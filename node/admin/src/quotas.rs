//! What clients have used of their quotas: the list, the reset, and the warnings of `status`.

use std::net::IpAddr;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::connector::OverQuota;
use posthouse_policy::credential::Credential;
use posthouse_policy::limits::{Quota, QuotaAccount};
use posthouse_policy::state::ClusterState;
use posthouse_proto::{rpc, v1};
use tonic::Status;

use crate::context::Context;
use crate::peers::ask;
use crate::problem::reject;
use crate::rights::Actor;
use crate::risk_words;

const LISTED_MAX: usize = 10_000;
/// Clients that `status` names.
const WARNED_MAX: usize = 10;

/// The client's address and login, of which one is empty.
fn client(client: &str) -> (&str, &str) {
    let of = |kind| client.strip_prefix(kind).unwrap_or_default();
    (of("address/"), of("login/"))
}

/// A client's name in a sentence, its noun, the option that selects its messages, and the value of both.
pub(crate) fn words_for(key: &str) -> (String, &'static str, &'static str, &str) {
    match client(key) {
        ("", user) => (format!("login {user}"), "login", "--credential", user),
        (address, _) => (address.to_owned(), "address", "--client-ip", address),
    }
}

pub(crate) fn list(context: &Context) -> v1::ListQuotasReply {
    let all = context.quotas.list(&context.view().state);
    let quotas = all.iter().take(LISTED_MAX).map(|(account, used)| v1::QuotaUse {
        client_ip: client(&account.client).0.to_owned(),
        credential: client(&account.client).1.to_owned(),
        set_by: account.owner.to_string(),
        hour: used.hour,
        recipients_per_hour: used.quota.per_hour,
        day: used.day,
        recipients_per_day: used.quota.per_day,
        action: used.action().map_or("", OverQuota::as_str).to_owned(),
    });
    v1::ListQuotasReply { quotas: quotas.collect(), clients: all.len() as u64, is_cut: all.len() > LISTED_MAX }
}

pub(crate) async fn reset(
    context: &Context,
    actor: &Actor,
    request: v1::ResetQuotaRequest,
) -> Result<v1::ResetQuotaReply, Status> {
    let client = match (request.client_ip.trim_end_matches("/64").parse::<IpAddr>(), request.credential.as_str()) {
        (Ok(address), "") => QuotaAccount::address(address),
        (Err(_), user) if request.client_ip.is_empty() && !user.is_empty() => {
            QuotaAccount::login(&Credential::canonical_user(user))
        }
        _ => return Err(reject("PH-QUOTA-001", "the client is not valid", "it is one address, or one login")),
    };
    let all = context.quotas.list(&context.view().state);
    let own = all.iter().filter(|(account, _)| *account.client == client);
    let recipients = own.map(|(_, used)| used.day).fold(0, u32::saturating_add);
    context.quotas.reset(&client);
    if request.this_node_only {
        return Ok(v1::ResetQuotaReply { recipients, unreachable: Vec::new() });
    }
    tracing::info!(caller = %actor.who, client, recipients, "quota reset");
    let asked = v1::ResetQuotaRequest { this_node_only: true, ..request };
    let (_, unreachable) = ask(context, "", rpc::ResetQuota, &asked).await;
    Ok(v1::ResetQuotaReply { recipients, unreachable })
}

/// Names the clients that have used their quota. It asks no other node.
pub(crate) fn warnings(context: &Context) -> Vec<Warning> {
    let view = context.view();
    let all = context.quotas.list(&view.state);
    let reached = all.iter().filter_map(|(account, used)| Some(reached(account, &used.reached()?, used.action()?)));
    // Leaving out a client that an alert has named would end that alert.
    let is_told = |key: String| view.state.open_warnings.values().any(|open| open.value.contains_key(&key));
    let (mut warnings, mut more) = (Vec::new(), 0);
    for warning in reached {
        if warnings.len() < WARNED_MAX || is_told(warning.key()) {
            warnings.push(warning);
        } else {
            more += 1;
        }
    }
    if more > 0 {
        let warning = Warning::new(WarningKind::Quota, format!("so have {more} more clients"));
        warnings.push(warning.remedy("", command!("posthousectl quota list")));
    }
    warnings
}

/// The warning about one client. `words` say how much it has used.
fn reached(account: &QuotaAccount, words: &str, action: OverQuota) -> Warning {
    let (name, noun, option, value) = words_for(&account.client);
    let effect = match action {
        OverQuota::Report => "its messages are still delivered",
        OverQuota::Hold => "its messages are held",
        OverQuota::Defer => "its messages are deferred",
        OverQuota::Reject => "its messages are refused",
    };
    let of_client = |words| command!("posthousectl").words(words).option(option, [value]);
    let mut warning = Warning::new(WarningKind::Quota, format!("{name} has used the quota of {}", account.owner))
        .because(format!("{words}; {effect}"))
        .about(noun, value);
    if account.quota.over == OverQuota::Hold {
        warning = warning
            .remedy("to send them", of_client("queue release"))
            .remedy("to delete them", of_client("queue delete --state held"));
    }
    warning.remedy("to count from 0 again", of_client("quota reset"))
}

/// A hold outlasts the warning about its quota, and no time ends it.
pub(crate) fn held_warning(state: &ClusterState, answers: &[Option<v1::MemberStatusReply>]) -> Option<Warning> {
    let held: u64 = answers.iter().flatten().flat_map(|answer| &answer.mail).map(|mail| mail.held).sum();
    let of_connectors = state.connectors.values().filter_map(|found| Quota::of_connector(&found.value));
    let of_logins = state.credentials.values().filter_map(|found| Quota::of_credential(&found.value));
    let is_warned = held > 0 && of_connectors.chain(of_logins).any(|quota| quota.over == OverQuota::Hold);
    is_warned.then(|| {
        let verb = if held == 1 { "is" } else { "are" };
        let text = format!("{} {verb} held until released or deleted", risk_words::count(held));
        Warning::new(WarningKind::Held, text).remedy("", command!("posthousectl queue list --state held"))
    })
}
