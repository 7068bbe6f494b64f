//! Changes of aliases and rewrites.

use maud::{Html, html};
use posthouse_client::parse;
use posthouse_client::words::Tone;
use posthouse_policy::address::AddressPattern;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::call::Call;
use super::plan::{Form, Plan, write_options};
use crate::failure::Failure;
use crate::pages::sending::aliases::{kind, rules};
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{Field, hidden, shown_revision, tick};
use crate::ui::parts::check;
use crate::ui::text::capital;
use crate::visit::Visit;

/// The fields for what a pattern becomes.
fn target(visit: &Visit, rule: &v1::AddressRule) -> Html {
    let is_alias = kind(visit) == "alias";
    let (label, hint) = match is_alias {
        true => ("Goes to", "addresses, separated by commas; @DOMAIN keeps the name; or the word discard or reject"),
        false => ("Becomes", "an address; @DOMAIN keeps the name"),
    };
    html! {
        (hidden(visit, "kind", "alias"))
        (Field { value: &rule.to.join(", "), ..Field::new("to", label, hint) }.needed().show(visit))
        @if !is_alias { (tick(visit, "from_line", "Also change the author in From", "", rule.from_line)) }
    }
}

pub(super) async fn new_form(visit: &Visit) -> Result<Form, Failure> {
    let connectors = visit.connectors().await?;
    let names = connectors.iter().map(|connector| (connector.name.as_str(), connector.name.as_str()));
    let choices: Vec<_> = [("", "All")].into_iter().chain(names).collect();
    let label = if kind(visit) == "alias" { "Mail for" } else { "Sender" };
    let fields = html! {
        div.form {
            (Field::new("pattern", label, "an address, a name such as root, NAME@*.DOMAIN, @DOMAIN, or * with a connector").needed().show(visit))
            (target(visit, &v1::AddressRule::default()))
            (Field { choices: &choices, ..Field::new("connector", "For the devices of connector", "") }.show(visit))
        }
    };
    Ok(Form::new(format!("New {}", kind(visit)), fields))
}

pub(super) async fn edit_form(visit: &Visit) -> Result<Form, Failure> {
    let (key, all) = (key(visit)?, rules(visit).await?);
    let found = all.iter().find(|rule| (&rule.pattern, &rule.connector) == (&key.pattern, &key.connector));
    let rule = found.ok_or_else(|| Failure::not_found(kind(visit), &key.pattern))?;
    let fields = html! {
        (hidden(visit, "pattern", "")) (hidden(visit, "connector", "")) (shown_revision(rule.revision))
        div.form { (target(visit, rule)) }
    };
    Ok(Form::new(format!("Edit {} {}", kind(visit), rule.pattern), fields))
}

fn key(visit: &Visit) -> Result<v1::AddressRule, Failure> {
    Ok(v1::AddressRule {
        pattern: visit.params.needed("pattern")?,
        connector: visit.params.owned("connector"),
        ..Default::default()
    })
}

/// `words` are those of the command, the title and the result.
fn plan(visit: &Visit, [verb, label, done]: [&str; 3], request: v1::PutAddressRulesRequest) -> Plan {
    let (kind, pattern) = (kind(visit), visit.params.text("pattern"));
    let command =
        Command::new(&format!("{kind} {verb}")).argument(pattern).option("connector", visit.params.text("connector"));
    let call = Call::write(rpc::PutAddressRules, v1::PutAddressRulesRequest { kind: kind.to_owned(), ..request });
    let (title, done) = (format!("{label} {kind} {pattern}"), format!("{} {pattern} is {done}", capital(kind)));
    Plan::new(title, done, command, call, url("/aliases", &[("kind", kind)]))
}

pub(super) async fn put(visit: &Visit) -> Result<Plan, Failure> {
    let (to, from_line) = (parse::words(&[visit.params.needed("to")?]), visit.params.text("from_line") == "true");
    // Only an alias from many names to a whole domain can open the relay.
    let is_wide = visit.params.text("pattern").parse::<AddressPattern>().is_ok_and(|pattern| pattern.name().is_none());
    let open_relay = write_options(visit)?.accept_risk && is_wide && to.iter().any(|target| target.starts_with('@'));
    let (targets, rule) = (to.join(","), v1::AddressRule { to, from_line, open_relay, ..key(visit)? });
    let checks = check(Tone::Good, &format!("{} becomes: {}", rule.pattern, rule.to.join(", ")));
    let plan =
        plan(visit, ["add", "Save", "saved"], v1::PutAddressRulesRequest { put: vec![rule], ..Default::default() });
    let command = match targets.as_str() {
        "discard" | "reject" => plan.command.switch(&targets, true),
        _ => plan.command.option("to", &targets).switch("from-line", from_line),
    };
    Ok(Plan { command, checks, ..plan })
}

pub(super) async fn remove(visit: &Visit) -> Result<Plan, Failure> {
    let request = v1::PutAddressRulesRequest { remove: vec![key(visit)?], ..Default::default() };
    Ok(plan(visit, ["remove", "Remove", "removed"], request))
}
