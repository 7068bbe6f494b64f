//! Routes, accepted domains and DKIM records, and the test of a route.

use maud::{Markup, html};
use posthouse_client::connector::values;
use posthouse_client::words::Tone;
use posthouse_policy::state::Task;
use posthouse_proto::v1::{self, Route};

use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::forms::{Field, hidden};
use crate::ui::parts::{Table, answer, badge, begin, changes, check, find, problem};
use crate::ui::remedies::warnings;
use crate::ui::text::{capital, sentence, short, text};
use crate::visit::{Page, ROWS, Visit, call};

/// Time limit for the test of a route.
const TEST_TIMEOUT_MS: u64 = 30_000;

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (routes, domains, keys) = tokio::try_join!(
        call!(visit, list_routes, v1::ListRequest::default()),
        call!(visit, list_domains, v1::ListRequest::default()),
        call!(visit, list_dkim_keys, v1::ListRequest::default()),
    )?;
    let (shown, foot) =
        part(visit, &routes.routes, |route| format!("{} {}", route.name, values(&route.address_spaces).join(" ")))?;
    let (accepted, more) = part(visit, &domains.domains, |domain| domain.name.clone())?;
    let domain = |domain: &&v1::Domain| {
        html! {
            th scope="row" { (text(&domain.name)) } td { (capital(&domain.r#type().replace('_', " "))) }
            td { div.row { (changes(visit, &domain.name, &[begin("Remove", "/change/remove-domain", &[("name", &domain.name)])])) } }
        }
    };
    let key = |key: &v1::DkimKey| {
        html! {
            th scope="row" { (text(&key.record_name)) }
            td { (if key.signs { badge(Tone::Good, "signs") } else { badge(Tone::Warning, "does not sign") }) }
            td { code { (key.record) } }
            td { button type="button" data-copy=(key.record) aria-label={ "Copy the record of " (key.record_name) } hidden { "Copy" } }
        }
    };
    let content = html! {
        div.row { h1 { "Routes" } div.row.end { (changes(visit, "", &[begin("Add a smart host", "/change/new-route", &[]), begin("Add a domain", "/change/add-domain", &[])])) } }
        @if routes.routes.is_empty() { (answer(Tone::Warning, "There is no route, so messages wait.", "Add the server that takes your mail as a smart host.")) }
        @else { p.muted { "A message takes the route with the narrowest match for its recipient's domain; among equal routes, that with the lowest cost." } }
        (Table { foot, control: Some(find(visit, "Route or domain", &[])), ..Table::new("Next hops", &["Route", "For", "Goes to", "TLS and login", "_Changes"], shown.iter().map(|route| row(visit, route))) })
        (Table { foot: more, ..Table::new("Accepted domains", &["Domain", "Type", "_Changes"], accepted.iter().map(domain)) })
        @if !keys.keys.is_empty() { (Table::new("DKIM records", &["Name in DNS", "State", "TXT record", "_Copy"], keys.keys.iter().take(ROWS as usize).map(key))) }
        (Command::new("route list"))
    };
    Ok(Page::new("Routes", content))
}

fn row(visit: &Visit, route: &Route) -> Markup {
    let named = [("name", route.name.as_str())];
    let mut all = vec![begin("Edit", "/change/edit-route", &named)];
    all.extend((!route.auth_user().is_empty()).then(|| begin("New secret", "/change/route-secret", &named)));
    // An address that this route is for. No message is sent to it.
    let example = |patterns: &Option<v1::StringList>| match values(patterns)
        .first()
        .map(|pattern| pattern.trim_start_matches("*."))
    {
        // Each domain has other mail servers, so the person must name one.
        Some("*") | None if route.mx() => String::new(),
        Some("*") | None => "postmaster@example.com".to_owned(),
        Some(domain) if domain.starts_with('@') => format!("postmaster{domain}"),
        Some(address) if address.contains('@') => address.to_owned(),
        Some(domain) => format!("postmaster@{domain}"),
    };
    html! {
        th scope="row" { (text(&route.name)) @if !route.enabled() { " " (badge(Tone::Warning, "disabled")) } @if route.cost() > 1 { span.muted { " · cost " (route.cost()) } } }
        td { (short(&values(&route.address_spaces).iter().map(|space| if space == "*" { "all other domains" } else { space }).collect::<Vec<_>>().join(", "))) }
        td { @if route.mx() { "the domain's mail servers (MX)" } @else { (short(&values(&route.smart_hosts).join(", "))) } }
        td { (route.tls()) @if !route.auth_user().is_empty() { span.muted { " · " (short(route.auth_user())) } } }
        td { div.row {
            @if visit.may(Task::Test) {
                form method="post" action="/routes/test" {
                    input type="hidden" name="route" value=(route.name);
                    input type="hidden" name="recipient" value=(example(&route.address_spaces));
                    @if !values(&route.senders).is_empty() { input type="hidden" name="sender" value=(example(&route.senders)); }
                    @if let Some(connector) = values(&route.connectors).first() { input type="hidden" name="connector" value=(connector); }
                    button { "Test" span.unseen { " " (text(&route.name)) } }
                }
                (changes(visit, &route.name, &all))
            } @else {
                span.muted.small { "Test needs the role " (Task::Test.role().as_str()) }
            }
        } }
    }
}

pub(crate) async fn test(visit: &Visit) -> Result<Page, Failure> {
    let params = &visit.params;
    let (recipient, sender, connector) = (params.owned("recipient"), params.owned("sender"), params.owned("connector"));
    let command = Command::new("route test")
        .argument(&recipient)
        .option("sender", &sender)
        .option("connector", &connector)
        .switch("connect", true);
    let is_asked = !recipient.is_empty();
    let request = v1::TestRouteRequest { recipient, sender, connector, connect: true, timeout_ms: TEST_TIMEOUT_MS };
    // The service refuses a role that is too low also without an address.
    let tested = call!(visit, test_route, request).await;
    let lacks_address =
        !is_asked && tested.as_ref().is_err_and(|failure| failure.status == http::StatusCode::BAD_REQUEST);
    let tested = (!lacks_address).then_some(tested);
    let content = html! {
        h1 { "Test of a route" }
        div.stack.narrow {
            @match &tested {
                Some(Ok(reply)) => (result(visit, params.text("route"), reply)),
                Some(Err(failure)) => (problem(failure)),
                None => p { "This route goes to the mail servers of each recipient's domain. Name a recipient; no message is sent." },
            }
            form.fields method="post" action="/routes/test" {
                (hidden(visit, "route", "")) (hidden(visit, "connector", ""))
                (Field::new("recipient", "To", "").needed().show(visit))
                (Field::new("sender", "From", "").show(visit))
                div { button { @if is_asked { "Test again" } @else { "Test" } } }
            }
            @if is_asked { (command) }
        }
    };
    let status = tested.and_then(Result::err).map_or(http::StatusCode::OK, |failure| failure.status);
    Ok(Page { status, address: Some("/routes".to_owned()), ..Page::new("Test of a route", content) })
}

fn result(visit: &Visit, wanted: &str, reply: &v1::TestRouteReply) -> Markup {
    let (route, node) = (&reply.route, &reply.node);
    html! {
        @if !wanted.is_empty() && wanted != route { (answer(Tone::Warning, &format!("The route {wanted} was not tested."), "Messages to this address take another route.")) }
        @match (route.as_str(), reply.deliverable) {
            ("", _) => (answer(Tone::Bad, "No route is for this address.", &sentence(&reply.verdict))),
            (_, true) => (answer(Tone::Good, &format!("The route {route} works."), &format!("{node} connected, and sent no message: {}", reply.connected))),
            (_, false) => (answer(Tone::Bad, &format!("The route {route} does not work."), &sentence(&reply.verdict))),
        }
        ul.checks {
            @for hop in reply.hops.iter().filter(|hop| hop.is_connected) { (check(Tone::Good, &format!("{} at {} accepted the connection.", hop.host, hop.address))) }
            @for hop in &reply.unusable { (check(Tone::Bad, &format!("{}: {}", hop.host, hop.reply))) }
            @if !reply.tls_rule.is_empty() { (check(if reply.deliverable { Tone::Good } else { Tone::Warning }, &format!("TLS: {}", reply.tls_rule))) }
            (warnings(visit, &reply.warning_details))
        }
    }
}
/// The rows of a list that match the field `find`, from the field `skip` on, and the link to the next ones.
fn part<'a, T>(
    visit: &Visit,
    all: &'a [T],
    texts: impl Fn(&T) -> String,
) -> Result<(Vec<&'a T>, Option<Markup>), Failure> {
    let (wanted, skip) = (visit.params.text("find").to_lowercase(), visit.params.parsed("skip")?.unwrap_or(0_usize));
    let mut rest = all.iter().filter(|one| texts(one).to_lowercase().contains(&wanted)).skip(skip);
    let rows: Vec<&T> = rest.by_ref().take(ROWS as usize).collect();
    let next =
        rest.next().map(|_| html! { a href=(visit.here(&[("skip", &(skip + rows.len()).to_string())])) { "Next" } });
    Ok((rows, next))
}
