//! The routes with their state, and the test of a saved route.

use maud::{Html, html};
use posthouse_client::connector::values;
use posthouse_client::messages::{hop_error, messages};
use posthouse_client::parse::grouped;
use posthouse_client::words::Tone;
use posthouse_policy::state::Task;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, Route};

use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::forms::{Field, hidden};
use crate::ui::list::{Cell, List};
use crate::ui::next_hop::destination;
use crate::ui::parts::{answer, begin, changes, check, head, problem, record_gaps};
use crate::ui::remedies::warnings;
use crate::ui::text::{sentence, text};
use crate::visit::{Answer, Page, Visit};

const FILE: &str = "routes.csv";
const DAY_MS: i64 = 24 * 3_600_000;
/// Time limit for the test of a route.
const TEST_TIMEOUT_MS: u64 = 30_000;

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let (by, since_ms) = ("route".to_owned(), Some(jiff::Timestamp::now().as_millisecond() - DAY_MS));
    // A page counts the queue for a second, and a file counts all of it.
    let is_file = visit.params.text("csv") == FILE;
    let filter = Some(v1::QueueRequest { in_pages: !is_file, ..Default::default() });
    let waiting = v1::QueueShapeRequest { filter, by: by.clone(), ..Default::default() };
    let (routes, queue, day, older) = tokio::try_join!(
        visit.ask(rpc::ListRoutes, &v1::ListRequest::default()),
        visit.scan(visit.ask(rpc::QueueShape, &waiting)),
        visit.ask(rpc::Report, &v1::ReportRequest { since_ms, by, limit: u32::MAX, ..Default::default() }),
        visit.ask(rpc::ListAudit, &v1::ListAuditRequest { until_ms: since_ms, limit: 1, ..Default::default() }),
    )?;
    let settled = older.records.first().map_or(0, |record| record.revision);
    let list = List {
        file: FILE,
        title: "Next hops",
        headings: &["Route", "Goes to", "State", "Waiting", "Last error", "_Changes"],
        rows: routes.routes.iter().map(|route| row(visit, route, &queue, &day, settled)).collect(),
        empty: "There is no route, so messages wait.",
    };
    let (unreachable, is_cut) = ([queue.unreachable.as_slice(), &day.unreachable].concat(), !queue.more.is_empty());
    if is_file {
        return Ok(list.file_with(visit, &day.gaps, &unreachable));
    }
    let lead = "A message takes the route with the narrowest match for its recipient's domain; among equal routes, that with the lowest cost.";
    let content = html! {
        (head(visit, "Routes", &[begin("New route", "/change/new-route", &[])], lead))
        @if let Some(none) = queue.rows.iter().find(|row| row.key.is_empty()) {
            (answer(Tone::Warning, &format!("There is no route for {}.", messages(none.total)), ""))
        }
        (record_gaps(&day.gaps, &unreachable, "The counts may be too low."))
        @if is_cut { (answer(Tone::Warning, "The queue is long.", "Only a part of the waiting messages is counted.")) }
        (list.table(visit)?)
        (Command::new("route list"))
        (Command::new("queue shape").option("by", "route"))
    };
    Ok(Answer::Page(Page::new("Routes", content)))
}

/// `settled` is the last revision before the day that is counted.
fn row(visit: &Visit, route: &Route, queue: &v1::QueueShapeReply, day: &v1::ReportReply, settled: u64) -> Vec<Cell> {
    let (waiting, error) =
        queue.rows.iter().find(|row| row.key == route.name).map_or((0, ""), |row| (row.total, &row.last_error));
    let (delivered, failed) = day
        .rows
        .iter()
        .find(|row| row.name == route.name)
        .map_or((0, 0), |row| (row.delivered_recipients, row.failed_recipients));
    let state = match (delivered, failed) {
        _ if !route.enabled() => Cell::badge(Tone::Warning, "disabled"),
        _ if !error.is_empty() => Cell::badge(Tone::Warning, "messages wait"),
        (0, 0) => Cell::text("No delivery in 24 hours"),
        (0, _) => Cell::badge(Tone::Bad, "has failed"),
        // The deliveries may have gone to the next hop before.
        _ if route.revision > settled => Cell::text("Changed within 24 hours"),
        _ => Cell::badge(Tone::Good, "has delivered"),
    };
    let counts = format!("Recipients in 24 hours: {} delivered, {} failed", grouped(delivered), grouped(failed));
    let spaces =
        values(&route.address_spaces).iter().map(|space| if space == "*" { "all other domains" } else { space });
    let mut terms = vec![format!("for {}", spaces.collect::<Vec<_>>().join(", "))];
    terms.extend(values(&route.senders).iter().chain(values(&route.connectors)).map(|name| format!("from {name}")));
    terms.extend((route.cost() > 1).then(|| format!("cost {}", route.cost())));
    let login = if route.auth_user().is_empty() { String::new() } else { format!(", as {}", route.auth_user()) };
    let named = [("name", route.name.as_str())];
    let all = [begin("Edit", "/change/edit-route", &named), begin("Delete", "/change/delete-route", &named)];
    vec![
        Cell::text(&route.name).noted(&terms.join(", ")),
        Cell::text(destination(route)).noted(&format!("TLS {}{login}", route.tls())),
        state.noted(if delivered + failed == 0 { "" } else { &counts }),
        if waiting == 0 { Cell::text("0") } else { Cell::link(&waiting.to_string(), "/queue") },
        Cell::text(if error.is_empty() { String::new() } else { hop_error(error) }),
        Cell::buttons(
            &html! { (test_button(visit, route)) @if visit.may(Task::Test) { (changes(visit, &route.name, &all)) } },
        ),
    ]
}

/// An address that the first of these domains or senders stands for. A test sends no message to it.
fn example(patterns: &Option<v1::StringList>) -> String {
    match values(patterns).first().map(|pattern| pattern.trim_start_matches("*.")) {
        Some("*") | None => "postmaster@example.com".to_owned(),
        Some(domain) if domain.starts_with('@') => format!("postmaster{domain}"),
        Some(address) if address.contains('@') => address.to_owned(),
        Some(domain) => format!("postmaster@{domain}"),
    }
}

/// The recipient for the test of a smart host. Without an address, the test would end before `RCPT`.
pub(crate) fn test_recipient(visit: &Visit, patterns: &Option<v1::StringList>) -> String {
    match visit.params.text("try") {
        "" => example(patterns),
        address if address.contains('@') => address.to_owned(),
        domain => format!("postmaster@{domain}"),
    }
}

pub(crate) fn test_button(visit: &Visit, route: &Route) -> Html {
    // Each domain has other mail servers, so the person must name one.
    let needs_recipient = route.mx() && values(&route.address_spaces).first().is_none_or(|space| space == "*");
    let recipient = if needs_recipient { String::new() } else { example(&route.address_spaces) };
    html! {
        @if visit.may(Task::Test) {
            form method="post" action="/routes/test" {
                input type="hidden" name="route" value=(route.name);
                input type="hidden" name="recipient" value=(recipient);
                @if !values(&route.senders).is_empty() { input type="hidden" name="sender" value=(example(&route.senders)); }
                @if let Some(connector) = values(&route.connectors).first() { input type="hidden" name="connector" value=(connector); }
                button { "Test" span.unseen { " " (text(&route.name)) } }
            }
        } @else {
            span.muted.small { "Test needs the role " (Task::Test.role().as_str()) }
        }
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
    let request = v1::TestRouteRequest {
        recipient,
        sender,
        connector,
        connect: true,
        timeout_ms: TEST_TIMEOUT_MS,
        this_node_only: false,
    };
    // The service refuses a role that is too low also without an address.
    let tested = visit.ask(rpc::TestRoute, &request).await;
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

fn result(visit: &Visit, wanted: &str, reply: &v1::TestRouteReply) -> Html {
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
            @for result in reply.results.iter().filter(|result| result.node != *node) {
                (check(if result.ok { Tone::Good } else { Tone::Bad }, &format!("From {}: {}", result.node, result.detail)))
            }
            @for hop in &reply.unusable { (check(Tone::Bad, &format!("{}: {}", hop.host, hop.reply))) }
            @if !reply.tls_rule.is_empty() { (check(if reply.deliverable { Tone::Good } else { Tone::Warning }, &format!("TLS: {}", reply.tls_rule))) }
            (warnings(visit, &reply.warning_details))
        }
    }
}
