//! The pages that sign in and out, and the cookie of a session.

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, visitors_client::VisitorsClient};

use crate::caller::Transport;
use crate::failure::Failure;
use crate::params::{Params, SecretField, url};
use crate::ui::parts::{answer, problem};
use crate::visit::{Answer, Page, Visit};

/// The name of the session's cookie.
pub(crate) const SESSION: &str = "posthouse";
/// The name of the cookie that has the secret of a sign-in at the provider, and where to go after it.
const FLOW: &str = "posthouse-flow";

/// Browsers keep `__Host-` cookies to one host and to TLS. Without TLS, which is on loopback only, they have none.
fn cookie_name(origin: &str, name: &str) -> String {
    if origin.starts_with("https:") { format!("__Host-{name}") } else { name.to_owned() }
}

/// The value of a cookie; empty if it is absent.
pub(crate) fn cookie<'a>(cookies: &'a str, origin: &str, name: &str) -> &'a str {
    let name = cookie_name(origin, name);
    let mut all = cookies.split(';').filter_map(|cookie| cookie.trim().split_once('='));
    all.find(|(own, _)| *own == name).map_or("", |(_, value)| value)
}

/// A cookie until the browser closes; an empty value deletes it. With `SameSite=Strict`, a link in a ticket would arrive
/// signed out.
fn set_cookie(visit: &Visit, name: &str, value: &str) -> String {
    let secure = if visit.origin.starts_with("https:") { "; Secure" } else { "" };
    let end = if value.is_empty() { "; Max-Age=0" } else { "" };
    format!("{}={value}; Path=/; HttpOnly; SameSite=Lax{secure}{end}", cookie_name(&visit.origin, name))
}

/// Where to go after signing in: a path of the console. Browsers read `//host` and `/\host` as another host.
fn own_path(next: &str) -> &str {
    let is_plain = next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && next.starts_with('/') && !next.starts_with("//") { next } else { "/" }
}

fn visitors(visit: &Visit) -> VisitorsClient<Transport> {
    VisitorsClient::new(visit.console.transport.clone())
}

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    Ok(form(visit, None))
}

fn form(visit: &Visit, failure: Option<&Failure>) -> Page {
    let is_invitation = visit.path == "/invitation";
    let title = if is_invitation { "Choose your password" } else { "Sign in" };
    let content = html! {
        h1 { (title) }
        @match failure {
            // The service's advice to recover a cluster is not for a person who is not signed in.
            Some(failure) if matches!(failure.problem.code.as_str(), "PH-RAFT-001" | "PH-RAFT-002") => {
                div role="alert" { (answer(Tone::Warning, "Sign-ins wait until most nodes are back.", "Try again later.")) }
            },
            Some(failure) => (problem(failure)),
            None => {},
        }
        @if is_invitation { (invitation(visit)) } @else { (ways(visit)) }
    };
    Page { status: failure.map_or(http::StatusCode::OK, |failure| failure.status), ..Page::new(title, content) }
}

fn ways(visit: &Visit) -> Html {
    let next = visit.params.text("next");
    html! {
        // A link, because `form-action` would stop the redirect of a form to the provider.
        @if !visit.visitor.oidc_url.is_empty() {
            a.button.primary href=(url(&visit.visitor.oidc_url, &[("next", next)])) data-without-link { "Sign in with your organization's account" }
            p.muted data-without-link { "Signing out here does not sign you out of that account." }
        }
        @if visit.visitor.has_passwords {
            form method="post" action="/sign-in" data-without-link {
                input type="hidden" name="next" value=(next);
                label { "Name" input name="user" value=(visit.params.text("user")) autocomplete="username" autocapitalize="none" required; }
                label { "Password" input type="password" name="password" autocomplete="current-password" required; }
                button.primary[visit.visitor.oidc_url.is_empty()] { "Sign in" }
            }
        }
        details open[!visit.visitor.has_passwords && visit.visitor.oidc_url.is_empty()] {
            summary { "Sign in with a link" }
            form method="post" action="/sign-in" {
                (crate::submissions::field())
                input type="hidden" name="next" value=(next);
                label data-without-link { "The link that posthousectl console printed" input name="link" autocomplete="off" required; }
                button { "Open the console" }
            }
        }
    }
}

fn invitation(visit: &Visit) -> Html {
    let link = if visit.is_post { visit.params.text("link") } else { "" };
    html! {
        form method="post" action="/invitation" {
            (crate::submissions::field())
            label data-without-link hidden[!link.is_empty()] { "The link of your invitation" input name="link" value=(link) autocomplete="off" required; }
            label { "New password, at least 12 characters" input type="password" name="password" autocomplete="new-password" minlength="12" required; }
            label { "The same again" input type="password" name="again" autocomplete="new-password" required; }
            button.primary { "Set the password and sign in" }
        }
    }
}

pub(crate) async fn sign_in(visit: &Visit) -> Result<Answer, Failure> {
    let params = &visit.params;
    let password = params.secret(SecretField::Password).unwrap_or_default();
    if params.secret(SecretField::PasswordAgain).is_some_and(|again| again != password) {
        return Ok(Answer::Page(form(visit, Some(&Failure::invalid("the two passwords differ", "type them again")))));
    }
    // Without script, people paste the whole link.
    let link = params.text("link").rsplit('#').next().unwrap_or_default().to_owned();
    let request =
        v1::SignInRequest { link, user: params.owned("user"), password: password.to_owned(), ..Default::default() };
    Ok(open_session(visit, request, params.text("next")).await)
}

pub(crate) async fn begin_oidc(visit: &Visit) -> Result<Answer, Failure> {
    let begun = match visitors(visit).begin_oidc(visit.request(v1::BeginOidcRequest {})).await {
        Ok(begun) => begun.into_inner(),
        Err(status) => return Ok(Answer::Page(form(visit, Some(&status.into())))),
    };
    let fields = [("flow", begun.flow.as_str()), ("next", own_path(visit.params.text("next")))];
    let kept = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    Ok(Answer::Redirect(begun.url, Some(format!("{}; Max-Age=600", set_cookie(visit, FLOW, &kept)))))
}

/// The only GET that changes something. The cookie shows that this browser began the sign-in.
pub(crate) async fn finish_oidc(visit: &Visit) -> Result<Answer, Failure> {
    let (params, kept) = (&visit.params, Params::parse(cookie(&visit.cookies, &visit.origin, FLOW).as_bytes()));
    if params.text("code").is_empty() {
        // Anyone can write such a link, so the text of the provider is not shown.
        let error: String =
            params.text("error").chars().take_while(|c| c.is_ascii_lowercase() || *c == '_').take(40).collect();
        let failure = Failure::new(
            http::StatusCode::FORBIDDEN,
            "the provider did not sign you in",
            format!("its log has the cause of \"{error}\""),
        );
        return Ok(Answer::Page(form(visit, Some(&failure))));
    }
    let oidc =
        Some(v1::OidcReturn { flow: kept.owned("flow"), state: params.owned("state"), code: params.owned("code") });
    Ok(open_session(visit, v1::SignInRequest { oidc, ..Default::default() }, kept.text("next")).await)
}

async fn open_session(visit: &Visit, request: v1::SignInRequest, next: &str) -> Answer {
    match visitors(visit).sign_in(visit.request(request)).await {
        Ok(reply) => {
            let (secret, next) = (&reply.get_ref().secret, own_path(next));
            let next = if next == "/" && is_new_cluster(visit, secret).await { "/setup" } else { next };
            Answer::Redirect(next.to_owned(), Some(set_cookie(visit, SESSION, secret)))
        }
        Err(status) => Answer::Page(form(visit, Some(&status.into()))),
    }
}

/// Accepts an invitation for the visitor. Returns the cookie of the new session.
pub(crate) async fn accept(visit: &Visit, invitation: &str, password: String) -> Result<String, Failure> {
    let link = invitation.rsplit('#').next().unwrap_or_default().to_owned();
    let request = visit.request(v1::SignInRequest { link, password, ..Default::default() });
    Ok(set_cookie(visit, SESSION, &visitors(visit).sign_in(request).await?.get_ref().secret))
}

/// Whether the cluster has no route yet. `secret` is that of the new session.
async fn is_new_cluster(visit: &Visit, secret: &str) -> bool {
    let admin = crate::visit::admin(&visit.console, secret, visit.caller);
    admin.send(rpc::ListRoutes, &v1::ListRequest::default()).await.is_ok_and(|reply| reply.routes.is_empty())
}

/// The browser forgets the session also if the cluster cannot end it, because the person may walk away.
pub(crate) async fn sign_out(visit: &Visit) -> Result<Answer, Failure> {
    let ended = visitors(visit).sign_out(visit.request(v1::SignOutRequest {})).await;
    let forget = set_cookie(visit, SESSION, "");
    // A node without a leader may lack a session that the other nodes have.
    let may_lack_session = visit.visitor.user.is_empty() && !visit.visitor.has_leader && !visit.secret.is_empty();
    if ended.is_ok() && !may_lack_session {
        return Ok(Answer::Redirect("/sign-in".to_owned(), Some(forget)));
    }
    let title = "Your session has not ended";
    let content = html! {
        h1 { (title) }
        div role="alert" { (answer(Tone::Warning, "A session can end only while most nodes are up.", "This browser has forgotten the session, but a copy of its cookie works for up to 12 hours.")) }
        p { "If another person may have that cookie, ask an admin to end your sessions when the nodes are back." }
        a.button href="/sign-in" { "Sign in" }
    };
    let page = Page { status: http::StatusCode::SERVICE_UNAVAILABLE, ..Page::new(title, content) };
    Ok(Answer::PageWithCookie(page, forget))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sign_in_leads_to_no_other_host() {
        for next in ["//evil.example", "/\\evil.example", "/\t/evil.example", "https://evil.example", "", "queue"] {
            assert_eq!(own_path(next), "/", "{next:?}");
        }
        assert_eq!(own_path("/messages?id=1"), "/messages?id=1");
    }
}
