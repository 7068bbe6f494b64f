//! The settings card: what to type into a device, to be printed. A password is on it only in the answer that made it.

use maud::{Html, html};
use posthouse_client::connector::{anonymous_senders, has_logins, has_unchecked_logins, tls_word, values};
use posthouse_client::words::{Tone, size};
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, Connector};
use posthouse_proto::words::RelayScope;

use super::server::{Server, console_host};
use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::parts::{answer, problem};
use crate::ui::text::{moment, text};
use crate::visit::{Answer, Page, Visit};

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (address, user) = (visit.params.text("address"), visit.params.text("user"));
    if address.is_empty() {
        visit.params.needed("user")?;
    }
    let used = if user.is_empty() { login_of(visit, address).await? } else { None };
    let user = used.as_deref().unwrap_or(user);
    let command = if user.is_empty() {
        Command::new("explain ip").argument(address)
    } else {
        Command::new("credential show").argument(user)
    };
    let content =
        html! { h1 { "Settings card" } div.stack.narrow { (card(visit, address, user, "").await?) (command) } };
    Ok(Page::new("Settings card", content).live(visit))
}

/// The login that a device has used or tried last, or that was made for its address since its last message.
async fn login_of(visit: &Visit, address: &str) -> Result<Option<String>, Failure> {
    let device = super::allow::find(visit, address).await?.0.unwrap_or_default();
    let logins = visit.ask(rpc::ListCredentials, &v1::ListRequest::default()).await?.credentials;
    let tried = device.last_refusal.filter(|refusal| refusal.time >= device.last_sent).map(|refusal| refusal.user);
    let user = tried.filter(|user| !user.is_empty()).unwrap_or(device.user);

    let used = logins.iter().find(|login| login.user.eq_ignore_ascii_case(&user));
    let is_made_for_it = |login: &&v1::Credential| {
        values(&login.source_ranges) == [address]
            && login.secrets.iter().any(|secret| secret.created_at > device.last_sent)
    };
    Ok(used.or_else(|| logins.iter().find(is_made_for_it)).map(|login| login.user.clone()))
}

/// The card of a device that has just been allowed; nothing if it cannot send on port 25.
pub(crate) async fn of_address(visit: &Visit, address: &str) -> Html {
    card(visit, address, "", "").await.unwrap_or_default()
}

/// The card of a login that has just got `password`. The password is shown whatever else fails.
pub(crate) async fn with_password(visit: &Visit, user: &str, password: &str) -> Html {
    card(visit, "", user, password).await.unwrap_or_else(
        |failure| html! { (problem(&failure)) p { "The password is " strong #password { (password) } } },
    )
}

pub(crate) async fn authority(visit: &Visit) -> Result<Answer, Failure> {
    let pem = visit.visitor.ca_pem.clone();
    Ok(Answer::File { name: "posthouse-ca.pem", media_type: "application/x-pem-file", bytes: pem.into_bytes() })
}

/// The service port of a connector's first binding.
pub(crate) fn port(connector: &Connector) -> Option<u32> {
    values(&connector.bindings).first()?.rsplit(':').next()?.parse().ok()
}

/// The senders of a login on a connector, if these are not all.
fn senders_of_login(login: &v1::Credential, connector: &Connector) -> Option<String> {
    let lists = [&login.senders, &connector.senders].map(|list| values(list).join(", "));
    match lists.each_ref().map(String::as_str) {
        ["*", "" | "*"] => None,
        ["*", only] | [only, "" | "*"] => Some(only.to_owned()),
        [own, of_connector] => Some(format!("{own} (of these only {of_connector})")),
    }
}

/// When the last range of the connector that contains the address ends; empty if one has no end.
async fn end_of_range(visit: &Visit, connector: &str, address: &str) -> Result<String, Failure> {
    let (connector, containing) = (connector.to_owned(), address.to_owned());
    let request = v1::ListAllowlistEntriesRequest { connector, containing, ..Default::default() };
    let entries = visit.ask(rpc::ListAllowlistEntries, &request).await?.entries;
    let ends = entries.iter().map(v1::AllowlistEntry::expires_at);
    Ok(ends.max_by_key(|end| (end.is_empty(), *end)).unwrap_or_default().to_owned())
}

async fn card(visit: &Visit, address: &str, user: &str, password: &str) -> Result<Html, Failure> {
    let login = async { if user.is_empty() { Ok(None) } else { visit.login(user).await.map(Some) } };
    let seen = v1::ListDevicesRequest { client_ip: address.to_owned(), text: user.to_owned(), ..Default::default() };
    let (status, connectors, certificates, login, seen) = tokio::try_join!(
        visit.status(),
        visit.connectors(),
        visit.ask(rpc::ListCertificates, &v1::ListRequest::default()),
        login,
        visit.scan(visit.ask(rpc::ListDevices, &seen)),
    )?;
    let is_served =
        |connector: &&Connector| certificates.endpoints.iter().any(|endpoint| Some(endpoint.port) == port(connector));
    let connector = match &login {
        Some(login) => {
            let own = values(&login.connectors);
            let usable = connectors.iter().filter(is_served).filter(|connector| {
                connector.enabled != Some(false)
                    && has_logins(connector)
                    && (own.is_empty() || own.contains(&connector.name))
            });
            // RFC 6409: the port for submission.
            usable.min_by_key(|connector| port(connector) != Some(587))
        }
        None => {
            let explained = visit
                .ask(rpc::ExplainIp, &v1::ExplainIpRequest { ip: address.to_owned(), ..Default::default() })
                .await?;
            connectors
                .iter()
                .find(|connector| connector.name == explained.connector && connector.relay() != RelayScope::None)
        }
    };
    let no_connector = || {
        Failure::new(
            http::StatusCode::UNPROCESSABLE_ENTITY,
            if login.is_some() {
                "no connector accepts this login"
            } else {
                "this address cannot send without a login"
            },
            if login.is_some() { "see the receive connectors" } else { "each login has a card on the page Logins" },
        )
    };
    let connector = connector.ok_or_else(no_connector)?;
    let service = if login.is_some() { port(connector).unwrap_or(25) } else { 25 };
    let server =
        Server::of(&status, service).named(&status, &certificates.certificates, &connector.name, &console_host(visit));
    let is_implicit = certificates.endpoints.iter().any(|endpoint| endpoint.port == service && endpoint.implicit_tls);
    let encryption = match tls_word(connector) {
        _ if is_implicit => "SSL/TLS",
        "off" => "None",
        "opportunistic" if login.is_none() => "STARTTLS, or none",
        _ => "STARTTLS",
    };
    let senders = match &login {
        Some(login) => senders_of_login(login, connector),
        None => anonymous_senders(connector),
    };
    let ends = if login.is_none() { end_of_range(visit, &connector.name, address).await? } else { String::new() };
    let sent = seen
        .devices
        .iter()
        .filter(|device| user.is_empty() || device.user.eq_ignore_ascii_case(user))
        .map(|device| &device.last_sent)
        .max();
    Ok(html! {
        article.card.detail {
            div {
                div.row { h2 { "Type this into " (text(if user.is_empty() { address } else { "the device" })) } button.end type="button" data-print hidden { "Print" } }
                (server.warning())
                @if login.as_ref().is_some_and(|login| login.enabled == Some(false)) {
                    (answer(Tone::Bad, "This login is disabled.", "A device with it is refused."))
                }
                dl.sheet {
                    dt { "SMTP server" } dd { (server) }
                    dt { "Port" } dd { strong #port { (server.port) } }
                    dt { "Encryption" } dd { strong { (encryption) } }
                    @if let Some(login) = &login {
                        dt { "User name" } dd { strong { (text(&login.user)) } }
                        dt { "Password" }
                        dd {
                            @if password.is_empty() { "Shown only when it was made" }
                            @else { strong #password { (password) } p.hint { "It is shown only now. The cluster keeps no copy." } }
                        }
                    } @else {
                        dt { "Login" } dd { strong { @if has_unchecked_logins(connector) { "None, or any" } @else { "None" } } }
                    }
                    dt { "Sender address" } dd { (text(senders.as_deref().unwrap_or("Any"))) }
                    @if login.is_none() { dt { "Recipients" } dd { @if connector.relay() == RelayScope::External { "Any" } @else { "Only in the accepted domains" } } }
                    @if !ends.is_empty() { dt { "Allowed until" } dd { (moment(&ends)) } }
                    dt { "Largest message" } dd { (size(connector.max_message_size.unwrap_or_default())) ", of which attachments can be about 70 %" }
                    @if encryption != "None" && let Some(certificate) = server.certificate {
                        dt { "Certificate" }
                        dd {
                            "For " (text(&certificate.names.join(", ")))
                            @if certificate.own_ca || connector.old_tls() && connector.tls_certificate_name().is_empty() { p.hint { "A device that checks it needs " a href="/ca.pem" { "the certificate of the cluster's CA" } "." } }
                        }
                    }
                }
            }
            div.unprinted #first-message data-live role="status" {
                @match sent.filter(|sent| !sent.is_empty()) {
                    Some(sent) => (answer(Tone::Good, &format!("Its last message came at {}.", moment(sent)), "")),
                    None => (answer(Tone::Warning, "Waiting for its first message.", "Send a test from the device.")),
                }
            }
        }
    })
}
