//! Receive connectors: who may send where, and one connector with its changed settings and its ranges.

use maud::{Html, html};
use posthouse_client::connector::{anonymous_senders, auth_word, bind_words, relay_word, tls_word, values};
use posthouse_client::words::{Tone, is_any};
use posthouse_policy::connector::ReceiveConnector;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, AllowlistEntry, Connector, LintFinding};
use posthouse_proto::words::RelayScope;

use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{editable, json, text_of, title};
use crate::ui::list::{Cell, List};
use crate::ui::parts::{Table, answer, badge, begin, changes, find, usage_gaps};
use crate::ui::text::{capital, count, sentence, short, text, when};
use crate::visit::{Answer, Page, ROWS, Visit};

/// `Clients in 12 ranges may send to anyone without a login.`
pub(crate) fn who_may(connector: &Connector) -> String {
    let who = match values(&connector.remote_ip_ranges) {
        ranges if ranges.iter().any(|range| is_any(range)) => "Clients at any address".to_owned(),
        [one] => format!("Clients at {one}"),
        _ => format!("Clients in {}", count(connector.range_count, "range")),
    };
    if !connector.enabled() {
        return format!("It is disabled. {who} get the connector with the next wider range.");
    }
    let what = match (relay_word(connector), auth_word(connector)) {
        ("external", "required") => "send to anyone after a login",
        (_, "required") => "send after a login",
        ("external", _) => "send to anyone without a login",
        ("internal", _) => "send to the accepted domains without a login",
        _ => "not send",
    };
    let is_limited = !(values(&connector.allowed_recipient_domains).is_empty()
        && values(&connector.denied_recipient_domains).is_empty());
    let senders = match anonymous_senders(connector) {
        Some(senders) if connector.relay() != RelayScope::None => format!(", only as {senders}"),
        _ => String::new(),
    };
    format!("{who} may {what}{senders}{}.", if is_limited { ", within its lists of recipient domains" } else { "" })
}

pub(crate) async fn list(visit: &Visit) -> Result<Answer, Failure> {
    let (reply, certificates) = tokio::try_join!(
        visit.ask(rpc::ListConnectors, &v1::ListRequest { with_usage: true, ..Default::default() }),
        visit.ask(rpc::ListCertificates, &v1::ListRequest::default()),
    )?;
    let has_implicit_tls = |binding: &String| {
        certificates
            .endpoints
            .iter()
            .any(|endpoint| endpoint.implicit_tls && binding.ends_with(&format!(":{}", endpoint.port)))
    };
    let row = |connector: &Connector| {
        let (bindings, (tone, state)) = (values(&connector.bindings), state(connector));
        vec![
            Cell::link(&connector.name, &url("/connector", &[("name", &connector.name)])).noted(connector.comment()),
            Cell::new(who_may(connector), text(&who_may(connector))),
            Cell::text(bind_words(bindings).trim_start_matches(':')),
            Cell::text(if bindings.iter().all(has_implicit_tls) { "always" } else { tls_word(connector) }),
            Cell::time(&connector.last_seen),
            Cell::badge(tone, state),
        ]
    };
    let relaying = reply
        .connectors
        .iter()
        .filter(|connector| connector.relay() == RelayScope::External && connector.enabled())
        .count() as u64;
    let first = match relaying {
        0 => "No client may send to outside addresses without a login.".to_owned(),
        _ => format!("The clients of {} may send to outside addresses without a login.", count(relaying, "connector")),
    };
    let list = List {
        file: "connectors.csv",
        title: "Connectors",
        headings: &["Connector", "Who may send where", "Port", "TLS", "Last used", "State"],
        rows: reply.connectors.iter().map(row).collect(),
        empty: "There is no connector, so every device is refused.",
    };
    let content = |table| {
        html! {
            div.row { h1 { "Receive connectors" } div.row.end { (changes(visit, "", &[begin("Import from another server", "/change/import", &[]), begin("New connector", "/change/new-connector", &[])])) } }
            p.muted { (first) " A client gets the connector with the narrowest range that contains its address." }
            (usage_gaps(reply.usage.as_ref()))
            (table)
            (Command::new("connector list"))
        }
    };
    list.answer(visit, |table| Page::new("Receive connectors", content(table)))
}

fn state(connector: &Connector) -> (Tone, &'static str) {
    match (connector.enabled(), connector.warnings.is_empty()) {
        (false, _) => (Tone::Warning, "disabled"),
        (true, false) => (Tone::Warning, "has a warning"),
        (true, true) => (Tone::Good, "enabled"),
    }
}

/// The ranges that the page of a connector lists.
pub(crate) fn ranges_request(visit: &Visit) -> Result<v1::ListAllowlistEntriesRequest, Failure> {
    let (name, wanted) = (visit.params.needed("name")?, visit.params.owned("find"));
    let is_address = wanted.parse::<std::net::IpAddr>().is_ok();
    let (containing, text) = if is_address { (wanted, String::new()) } else { (String::new(), wanted) };
    Ok(v1::ListAllowlistEntriesRequest {
        connector: name.clone(),
        after_connector: name,
        after_range: visit.params.owned("after"),
        containing,
        text,
        limit: ROWS,
        with_usage: true,
        without: Vec::new(),
    })
}

pub(crate) async fn one(visit: &Visit) -> Result<Page, Failure> {
    let request = ranges_request(visit)?;
    let (name, text_filter) = (request.connector.clone(), request.text.clone());
    let own = |kind: &str| v1::ListAddressRulesRequest {
        kind: kind.to_owned(),
        connector: name.clone(),
        ..Default::default()
    };
    let (aliases, rewrites, connector, ranges, lint) = tokio::try_join!(
        visit.ask(rpc::ListAddressRules, &own("alias")),
        visit.ask(rpc::ListAddressRules, &own("rewrite")),
        visit.connector(&name),
        visit.ask(rpc::ListAllowlistEntries, &request),
        visit.scan(
            visit.ask(rpc::LintAllowlist, &v1::LintAllowlistRequest { connector: name.clone(), ..Default::default() })
        ),
    )?;
    let (named, object) = ([("name", name.as_str())], json(&connector));
    let (switch, is_enabled) = if connector.enabled() { ("Disable", "false") } else { ("Enable", "true") };
    let switched = [named[0], ("set.enabled", is_enabled), ("step", "review")];
    let changed = editable::<ReceiveConnector>().filter(|setting| !setting.is_default(&object[setting.name]));
    let last = ranges.entries.last().filter(|_| ranges.more);
    let table = Table {
        empty: "No range of this connector has this address or text.",
        control: Some(
            html! { div.row { (find(visit, "Address or note", &["name"])) (changes(visit, "", &[begin("Add ranges", "/change/add-ranges", &[("connector", &name)])])) a href=(visit.params.with("/ranges.csv", &[("after", "")])) { "CSV" } } },
        ),
        foot: last.map(|last| html! { a href=(visit.here(&[("after", &last.range)])) { "Next" } }),
        ..Table::new(
            "Ranges",
            &["Range", "What it is", "Added", "Last used", "Ends", "_Changes"],
            ranges.entries.iter().map(|entry| range(visit, entry, &lint.findings)),
        )
    };
    let content = html! {
        div.row {
            h1 { "Connector " (text(&name)) } @let (tone, word) = state(&connector); (badge(tone, word))
            div.row.end {
                a.button href=(url("/history", &[("object", &format!("connector/{name}"))])) { "Its history" }
                (changes(visit, "", &[begin("Edit", "/change/edit-connector", &named), begin(switch, "/change/edit-connector", &switched), begin("Delete", "/change/delete-connector", &named)]))
            }
        }
        (answer(if connector.enabled() { Tone::Good } else { Tone::Warning }, &who_may(&connector), connector.comment()))
        @for warning in &connector.warnings { (answer(Tone::Warning, &sentence(warning), "")) }
        @if lint.found > 0 { p.muted { (count(lint.found, "range")) " should get a second look. The list marks them." } }
        section.card.detail aria-label="Settings" { div {
            h2.plain-size { "Settings that differ from the defaults" }
            dl.facts { @for setting in changed { div { dt { (title(setting)) } dd { (text(&text_of(setting, &object))) } } } }
        } }
        (usage_gaps(ranges.usage.as_ref()))
        (table)
        (Command::new("allowlist list").argument(&name).option("search", &text_filter))
        (address_rules("Aliases of this connector", "alias list", &aliases.rules))
        (address_rules("Rewrites of this connector", "rewrite list", &rewrites.rules))
    };
    Ok(Page::new(format!("Connector {name}"), content))
}

/// The first aliases or rewrites of a connector; nothing if it has none.
fn address_rules(title: &str, command: &'static str, rules: &[v1::AddressRule]) -> Html {
    let row =
        |rule: &v1::AddressRule| html! { th scope="row" { (text(&rule.pattern)) } td { (short(&rule.to.join(", "))) } };
    let table = Table::new(title, &["Pattern", "Becomes"], rules.iter().take(ROWS as usize).map(row));
    html! { @if !rules.is_empty() { (table) (Command::new(command)) } }
}

fn range(visit: &Visit, entry: &AllowlistEntry, findings: &[LintFinding]) -> Html {
    html! {
        th scope="row" { span.number { (entry.range) } }
        td {
            (text(&entry.note)) @if !entry.ticket.is_empty() { span.muted { " · " (short(&entry.ticket)) } }
            @for finding in findings.iter().filter(|finding| finding.range == entry.range) { p { (badge(Tone::Warning, &finding.problem.replace('_', " "))) " " span.muted { (text(&capital(&finding.detail))) } } }
        }
        td { (when(&entry.created_at)) span.muted { " · " (short(&entry.created_by)) } }
        td { (when(&entry.last_seen)) }
        td { (when(entry.expires_at())) }
        td { div.row { (changes(visit, &entry.range, &[begin("Remove", "/change/remove-range", &[("connector", &entry.connector), ("range", &entry.range)])])) } }
    }
}
