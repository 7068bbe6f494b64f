//! One device: whether it may send, the decision as a row of steps, and the form that allows it. A refusal is the past
//! and `explain` is the present; where they differ, the page says so.

use futures_util::future::join_all;
use maud::{Html, html};
use posthouse_client::devices::{attempt, has_reply, is_about_address, refusal_in_words};
use posthouse_client::replies;
use posthouse_client::words::{Tone, is_any, size};
use posthouse_policy::connector::{SenderPattern, StepKind};
use posthouse_policy::state::Task;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, Device, ExplainIpReply, ExplainIpRequest, Refusal};
use posthouse_proto::words::{Decision, Need, RefusalKind};
use posthouse_smtp::mail::reply;

use super::allow::{allow_fields, connectors_for_devices, find, no_connector, preview};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::parts::{answer, begin, changes, class, is_blank, mark, shape};
use crate::ui::remedies::{advice, buttons};
use crate::ui::text::{capital, count, moment, sentence, short, text, when};
use crate::visit::Visit;

/// Connectors that are tried for a refused device.
const TRIED_MAX: usize = 8;
const STEPS: [&str; 4] = ["Connection", "Sender", "Recipient", "Delivery"];
/// The codes of replies that follow from the configuration alone, so that `explain` can tell whether they still hold.
const EXPLAINED: [&str; 5] = ["550 5.7.54", "530 5.7.57", "550 5.7.60", "451 5.7.3", "550 5.7.1 "];

pub(crate) async fn detail(visit: &Visit, address: &str) -> Result<Html, Failure> {
    let (found, of_session) = tokio::try_join!(find(visit, address), refusal_of_session(visit, address))?;
    let device = found.0.as_ref();
    let last = device
        .filter(|device| device.is_refused || device.is_allowed_now || device.last_sent.is_empty())
        .and_then(|device| device.last_refusal.clone());
    let refusal = of_session.or(last);
    let mut request = attempt(address, refusal.as_ref());
    if let Some(device) = device.filter(|_| refusal.is_none()) {
        (request.sender, request.user, request.tls) =
            (device.sender.clone(), device.user.clone(), !device.user.is_empty());
        request.port = port_of(visit, &device.connector).await?;
    }
    let explained = match visit.ask(rpc::ExplainIp, &request.clone()).await {
        Ok(explained) => explained,
        // What the device sent is no address, or its login is gone.
        Err(_) => {
            request = ExplainIpRequest { ip: address.to_owned(), port: request.port, ..Default::default() };
            visit.ask(rpc::ExplainIp, &request.clone()).await?
        }
    };
    let is_refused_now = explained.verdict() != Decision::Accept;
    let is_explained = refusal.as_ref().is_none_or(|refusal| {
        EXPLAINED.iter().any(|codes| refusal.reply.starts_with(codes))
            || has_reply(refusal, &reply::service_not_available())
            // The device has got the exception that it lacked.
            || !refusal.needs.is_empty() && (request.old_tls || request.unchecked_login) && !is_refused_now
    });
    let (tone, first, more) = match (&refusal, device) {
        (Some(refusal), _) if !is_explained => past_refusal(visit, refusal).await,
        (Some(refusal), _) if !is_refused_now => (
            Tone::Good,
            allowed_since(visit, address, &explained).await?,
            format!("Its attempt at {} was refused, and has to be repeated.", moment(&refusal.time)),
        ),
        (None, Some(device)) if !device.held_by_quota.is_empty() => (
            Tone::Warning,
            "This device has used its quota, so its new messages are held.".to_owned(),
            sentence(&device.held_by_quota),
        ),
        (None, Some(device)) if device.is_silent => (
            Tone::Warning,
            format!("This device has sent nothing since {}.", moment(&device.last_sent)),
            "It sent regularly before. No attempt was refused, so look at the device or its network.".to_owned(),
        ),
        (None, Some(device)) if !is_refused_now && !device.last_sent.is_empty() => {
            (Tone::Good, format!("This device sent its last message at {}.", moment(&device.last_sent)), String::new())
        }
        (None, None) if address == "127.0.0.1" => {
            (Tone::Good, "This is the address of a node itself.".to_owned(), "Test messages have it.".to_owned())
        }
        (None, None) => (
            Tone::Warning,
            "No message and no refusal of this address is known.".to_owned(),
            "Check the server and the port in the device, and the firewall on the way. A device that wants to log in \
             also gives up unnoticed at a port that offers no login."
                .to_owned(),
        ),
        _ => decision(&request, &explained),
    };
    let may_help = is_explained && is_refused_now && refusal.as_ref().is_some_and(is_about_address);
    let allow = if may_help { allow(visit, &request, device).await? } else { Html::default() };
    let failed_at =
        refusal.as_ref().filter(|_| !is_explained).map(|refusal| (step_of(refusal), refusal_in_words(refusal)));
    let helo =
        refusal.as_ref().map(|refusal| &refusal.helo).filter(|helo| !helo.is_empty()).or_else(|| Some(&device?.helo));
    let mend = match &refusal {
        Some(refusal) if tone == Tone::Bad => mending(visit, refusal).await,
        _ => device
            .filter(|device| !device.held_by_quota.is_empty())
            .map(|device| over_quota(visit, device))
            .unwrap_or_default(),
    };
    let exception = match (&refusal, device) {
        (Some(refusal), _) if !refusal.needs.is_empty() && !is_explained => commands(&explained),
        (None, None) if !is_refused_now => if_it_wants_a_login(visit, &request).await,
        _ => Html::default(),
    };
    // `explain` cannot repeat such a refusal, and would name another.
    let shown = match is_explained {
        true => command(&request),
        false => Command::new("session refused").option("client-ip", address),
    };
    Ok(html! {
        article.card.detail #device {
            div {
                div.row {
                    h2 { (address) }
                    @if let Some(helo) = helo.filter(|helo| !helo.is_empty()) { span.muted { "calls itself " (short(helo)) } }
                    div.row.end {
                        a.button href=(url("/devices/card", &[("address", address)])) { "Settings card" }
                        a.button href=(url("/messages", &[("client-ip", address)])) { "Its messages" }
                    }
                }
                (answer(tone, &first, &more))
                (steps(&request, &explained, failed_at))
                @if let Some(refusal) = refusal.as_ref().filter(|refusal| !refusal.reply.is_empty()) {
                    p.muted.small {
                        "At " (when(&refusal.time)) " the device got " samp { (text(&refusal.reply)) }
                        @if !refusal.recipient.is_empty() { " for " (text(&refusal.recipient)) }
                    }
                }
                @if let Some(device) = device { (facts(device)) }
                (mend)
                (exception)
                @if is_refused_now && is_explained && !may_help { (remedies(visit, &explained)) }
                @if is_blank(&allow) { (shown) }
            }
            (allow)
        }
    })
}

/// The card of "Test an address".
pub(crate) async fn tested(visit: &Visit, request: ExplainIpRequest) -> Result<Html, Failure> {
    let explained = visit.ask(rpc::ExplainIp, &request.clone()).await?;
    let (tone, first, more) = decision(&request, &explained);
    let refusal = Refusal { reply: explained.reply.clone(), user: request.user.clone(), ..Refusal::default() };
    let may_help = explained.verdict() != Decision::Accept && is_about_address(&refusal);
    let allow = if may_help {
        allow(visit, &request, find(visit, &request.ip).await?.0.as_ref()).await?
    } else {
        Html::default()
    };
    Ok(html! {
        article.card.detail {
            div {
                h2 { (request.ip) }
                (answer(tone, &first, &more))
                (steps(&request, &explained, None))
                p.muted.small { "The device would get " samp { (text(&explained.reply)) } }
                @if !may_help { (remedies(visit, &explained)) }
                @if is_blank(&allow) { (command(&request)) }
            }
            (allow)
        }
    })
}

/// The first refusal of the session that the page names.
async fn refusal_of_session(visit: &Visit, address: &str) -> Result<Option<Refusal>, Failure> {
    let session_id = visit.params.owned("session");
    if session_id.is_empty() {
        return Ok(None);
    }
    let request =
        v1::ListRefusalsRequest { session_id, client_ip: address.to_owned(), since_ms: Some(0), ..Default::default() };
    Ok(visit.scan(visit.ask(rpc::ListRefusals, &request)).await?.refusals.pop())
}

async fn port_of(visit: &Visit, connector: &str) -> Result<u32, Failure> {
    let found = visit.connectors().await?.into_iter().find(|found| found.name == connector);
    Ok(found.as_ref().and_then(super::card::port).unwrap_or(0))
}

async fn allowed_since(visit: &Visit, address: &str, explained: &ExplainIpReply) -> Result<String, Failure> {
    let request = v1::ListAllowlistEntriesRequest {
        connector: explained.connector.clone(),
        containing: address.to_owned(),
        ..Default::default()
    };
    let entries = visit.ask(rpc::ListAllowlistEntries, &request).await?.entries;
    Ok(match entries.iter().find(|entry| entry.range == explained.range && !is_any(&entry.range)) {
        Some(entry) => {
            format!("This device is allowed since {}, by connector {}.", moment(&entry.created_at), entry.connector)
        }
        None => "The same attempt would be accepted now.".to_owned(),
    })
}

fn decision(request: &ExplainIpRequest, explained: &ExplainIpReply) -> (Tone, String, String) {
    if explained.verdict() == Decision::Accept {
        return (
            Tone::Good,
            "This message would be accepted.".to_owned(),
            format!("Connector {} decides.", explained.connector),
        );
    }
    let (first, more) = match &explained.reply {
        reply if reply.starts_with("550 5.7.54") && is_any(&explained.range) => (
            "This device may send to the accepted domains, but not to outside addresses.".to_owned(),
            "Its address is in no range of a connector that relays.".to_owned(),
        ),
        reply if reply.starts_with("550 5.7.60") && !request.user.is_empty() => (
            format!("The login {} may not send as {}.", request.user, request.sender),
            "Change the sender address in the device, or add it to the senders of the login.".to_owned(),
        ),
        reply => (
            sentence(&refusal_in_words(&Refusal { reply: reply.clone(), ..Refusal::default() })),
            sentence(&explained.why),
        ),
    };
    (Tone::Bad, first, more)
}

/// A refusal that a test cannot repeat, such as that of a password.
async fn past_refusal(visit: &Visit, refusal: &Refusal) -> (Tone, String, String) {
    let why = match replies::reply(&refusal.reply) {
        _ if is_above_size_limit(refusal) => {
            let limit = visit.connector(&refusal.connector).await.ok().and_then(|found| found.max_message_size);
            let limit = limit.map(|bytes| format!("Connector {} accepts {}. ", refusal.connector, size(bytes)));
            format!(
                "{}Attachments grow by a third in a message: scan with a lower resolution.",
                limit.unwrap_or_default()
            )
        }
        _ if has_reply(refusal, &reply::too_large_for_next_hop()) => {
            "The limit is that of the server that Posthouse delivers to, and can only be raised there.".to_owned()
        }
        // Without a cause of its own, a refusal has the words of its reply.
        Some(known) if refusal.reply.ends_with(&refusal.cause) => known.why,
        _ if refusal.needs() == Need::OldTls => {
            "Give it a connector with old TLS, or set the device to TLS 1.2 or newer.".to_owned()
        }
        _ if refusal.kind() == RefusalKind::Tls => {
            "Set the device to TLS 1.2 or newer, and let it trust the certificate.".to_owned()
        }
        _ if refusal.kind() == RefusalKind::Command && refusal.reply.is_empty() => {
            "Check its cable, and whether a firewall or a tunnel on the way loses large packets.".to_owned()
        }
        _ => sentence(&refusal.cause),
    };
    (Tone::Bad, sentence(&refusal_in_words(refusal)), format!("{why} Allowing its address would not help."))
}

fn is_above_size_limit(refusal: &Refusal) -> bool {
    has_reply(refusal, &reply::message_too_large()) && !has_reply(refusal, &reply::too_large_for_next_hop())
}

/// The changes that end a refusal which is not about the address.
async fn mending(visit: &Visit, refusal: &Refusal) -> Html {
    let (login, connector) = ([("user", refusal.user.as_str())], [("name", refusal.connector.as_str())]);
    let is_of_login = refusal.kind() == RefusalKind::Login || refusal.reply.starts_with("550 5.7.60");
    let possible = if is_above_size_limit(refusal) {
        vec![begin("Raise the limit", "/change/edit-connector", &connector)]
    } else if is_of_login && visit.login(&refusal.user).await.is_ok() {
        let password =
            (refusal.kind() == RefusalKind::Login).then(|| begin("New password", "/change/rotate-login", &login));
        password.into_iter().chain([begin("Edit the login", "/change/edit-login", &login)]).collect()
    } else {
        return Html::default();
    };
    html! { div.row { (changes(visit, "", &possible)) } }
}

fn over_quota(visit: &Visit, device: &Device) -> Html {
    let client = if device.user.is_empty() { ("client-ip", &*device.address) } else { ("credential", &*device.user) };
    html! { div.row { (changes(visit, "", &[
        begin("Its held messages", "/queue", &[client, ("state", "held")]),
        begin("Release", "/change/queue", &[client, ("verb", "release")]),
        begin("Reset the quota", "/change/reset-quota", &[client]),
    ])) } }
}

/// The commands that give a device the exception that it lacks, if there are any.
fn commands(explained: &ExplainIpReply) -> Html {
    let has_command = explained.remedies.iter().any(|remedy| !remedy.command.is_empty());
    html! { @if has_command {
        h3 { "If the device cannot be changed" }
        @for remedy in &explained.remedies { (Command::remedy(remedy)) }
    } }
}

/// A device that is offered no login leaves without a refusal.
async fn if_it_wants_a_login(visit: &Visit, request: &ExplainIpRequest) -> Html {
    let request = ExplainIpRequest { unchecked_login: true, ..request.clone() };
    visit.ask(rpc::ExplainIp, &request).await.map(|explained| commands(&explained)).unwrap_or_default()
}

fn remedies(visit: &Visit, explained: &ExplainIpReply) -> Html {
    html! { @if let Some(buttons) = buttons(visit, &explained.remedies) { div.row { (buttons) } } (advice(&explained.remedies)) }
}

/// The index in [`STEPS`] at which a refusal came.
fn step_of(refusal: &Refusal) -> usize {
    match refusal.kind() {
        RefusalKind::Connection | RefusalKind::Tls => 0,
        _ if !refusal.recipient.is_empty() => 2,
        _ if refusal.reply.is_empty() => 3,
        _ if refusal.reply.starts_with("55") && !refusal.sender.is_empty() => 3,
        _ => 1,
    }
}

/// The steps of `explained`. `failed_at` names a step that failed in the past, with its cause.
fn steps(request: &ExplainIpRequest, explained: &ExplainIpReply, failed_at: Option<(usize, String)>) -> Html {
    let index = |step: &str| match StepKind::parse(step) {
        Some(StepKind::Connect | StepKind::StartTls) => 0,
        Some(StepKind::Rcpt(_) | StepKind::QueueRule(_)) => 2,
        Some(StepKind::Size | StepKind::NextHop) => 3,
        _ => 1,
    };
    let refused = explained.steps.iter().find(|step| step.decision() != Decision::Accept).map(|step| index(&step.step));
    let recipient = request.recipients.first().map_or("", String::as_str);
    let why = match recipient.rsplit_once('@') {
        Some((_, domain)) if explained.reply.starts_with("550 5.7.54") => format!("{domain} is not an accepted domain"),
        _ => capital(&explained.why),
    };
    let failed = failed_at.or_else(|| Some((refused?, why)));
    let range = if is_any(&explained.range) { "any address" } else { &explained.range };
    let login =
        if request.user.is_empty() { "without a login".to_owned() } else { format!("logged in as {}", request.user) };
    let details = [
        format!("Port {} gets connector {} ({range})", request.port.max(25), explained.connector),
        if request.sender.is_empty() { capital(&login) } else { format!("{}, {login}", request.sender) },
        if recipient.is_empty() { "None was tested".to_owned() } else { recipient.to_owned() },
        explained.next_hop.replace('"', ""),
    ];
    html! {
        h3.unseen { "How Posthouse decides" }
        ol.path { @for (at, (name, detail)) in STEPS.iter().zip(&details).enumerate() {
            @let (tone, word, detail) = match &failed {
                Some((failed, why)) if at == *failed => (Some(Tone::Bad), "refused", why.as_str()),
                Some((failed, _)) if at > *failed => (None, "not reached", "Not reached"),
                _ if at >= 2 && recipient.is_empty() => (None, "not tested", if at == 2 { detail } else { "" }),
                _ => (Some(Tone::Good), "accepted", detail.as_str()),
            };
            li class=[tone.map(class)] { (mark(None, tone.map_or("dash", shape))) strong { (name) span.unseen { ": " (word) } } p { (text(detail)) } }
        } }
    }
}

fn facts(device: &Device) -> Html {
    let sent: u64 = device.sent.iter().map(|count| u64::from(*count)).sum();
    html! {
        dl.facts {
            @if !device.note.is_empty() { div { dt { "What it is" } dd { (text(&device.note)) } } }
            @if !device.claimed_user.is_empty() { div { dt { "Unchecked login" } dd { (text(&device.claimed_user)) } } }
            div { dt { "First seen" } dd { (when(&device.first_seen)) } }
            div { dt { "Last message" } dd { (when(&device.last_sent)) } }
            @if sent > 0 { div { dt { "In its last 28 days" } dd { (count(sent, "message")) } } }
        }
    }
}

fn command(request: &ExplainIpRequest) -> Command {
    let command = Command::new("explain ip").argument(&request.ip).option("sender", &request.sender);
    let port = if matches!(request.port, 0 | 25) { String::new() } else { request.port.to_string() };
    let command = request.recipients.iter().fold(command, |command, recipient| command.option("recipient", recipient));
    let command = command.option("port", &port).option("credential", &request.user).switch("tls", request.tls);
    command.switch("old-tls", request.old_tls).switch("unchecked-login", request.unchecked_login)
}

/// The form that allows the device, with the connectors that would accept the attempt `request`.
async fn allow(visit: &Visit, request: &ExplainIpRequest, device: Option<&Device>) -> Result<Html, Failure> {
    let address = &request.ip;
    let only = |words: Html| html! { div { h3 { "Allow this device" } (words) (command(request)) } };
    if !visit.may(Task::AllowDevice) {
        return Ok(only(
            html! { p.muted { "Allowing a device needs the role " (Task::AllowDevice.role().as_str()) "." } },
        ));
    }
    let tries = connectors_for_devices(visit).await?.into_iter().take(TRIED_MAX).map(|connector| async {
        let as_if = ExplainIpRequest { in_connector: connector.name.clone(), this_node_only: true, ..request.clone() };
        visit
            .ask(rpc::ExplainIp, &as_if)
            .await
            .is_ok_and(|tried| tried.verdict() == Decision::Accept)
            .then_some(connector)
    });
    let connectors: Vec<v1::Connector> = join_all(tries.collect::<Vec<_>>()).await.into_iter().flatten().collect();
    let sender = if SenderPattern::is_one_address(&request.sender) { request.sender.as_str() } else { "" };
    let login = [("set.source_ranges", address.as_str()), ("set.senders", sender)];
    let Some(first) = connectors.first() else {
        return Ok(only(html! {
            @if request.port > 25 { p { "Port " (request.port) " asks for a login. Type a login into the device, or set it to port 25 and allow its address." } }
            @else { (no_connector(visit)) }
            div.row { (changes(visit, "", &[begin("Give it a login", "/change/new-login", &login)])) }
        }));
    };
    let checks = preview(visit, address, device, &first.name).await?;
    Ok(html! {
        form method="post" action="/change/allow" {
            h3 { "Allow this device" }
            input type="hidden" name="address" value=(address);
            div.fields { (allow_fields(visit, &connectors)) }
            ul.checks { (checks) }
            (command(request))
            div.row {
                button.primary name="step" value="review" { "Allow " (address) "…" }
                @if visit.may(Task::Administer) { (changes(visit, "", &[begin("Give it a login instead", "/change/new-login", &login)])) }
                span.muted.small.end { "A review follows, and you can undo it." }
            }
        }
    })
}
