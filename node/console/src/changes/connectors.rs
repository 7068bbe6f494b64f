//! Changes of receive connectors.

use clap::ValueEnum;
use maud::html;
use posthouse_client::parse::word;
use posthouse_client::shortcuts::Template;
use posthouse_client::words::Tone;
use posthouse_policy::connector::ReceiveConnector;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::call::Call;
use super::connector_choices::settings;
use super::plan::{Form, Plan};
use super::ranges::{RANGES_HINT, pasted};
use crate::failure::Failure;
use crate::pages::receiving::connectors::who_may;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{Edited, Field, edited_with, json};
use crate::ui::parts::check;
use crate::ui::text::capital;
use crate::visit::Visit;

pub(super) async fn new_form(visit: &Visit) -> Result<Form, Failure> {
    let usual = word(&Template::AnonymousRelay);
    let chosen = visit.params.or("template", &usual);
    let fields = html! {
        div.form {
            (Field::new("name", "Name", "such as printers").needed().show(visit))
            (Field::new("comment", "Comment", "").show(visit))
            fieldset {
                legend { "What it is for" }
                @for template in Template::value_variants().iter().filter_map(ValueEnum::to_possible_value) {
                    label.choice {
                        input type="radio" name="template" value=(template.get_name()) checked[template.get_name() == chosen];
                        span { (capital(&template.get_name().replace('-', " "))) span.muted { " · " (template.get_help().map(ToString::to_string).unwrap_or_default()) } }
                    }
                }
            }
            (Field { has_lines: true, ..Field::new("ranges", "Addresses of its clients", RANGES_HINT) }.needed().show(visit))
        }
    };
    Ok(Form::new("New receive connector", fields))
}

pub(super) async fn create(visit: &Visit) -> Result<Plan, Failure> {
    let (name, ranges, comment) = (visit.params.needed("name")?, pasted(visit)?, visit.params.owned("comment"));
    let template = Template::from_str(&visit.params.needed("template")?, false);
    let template = template.map_err(|cause| Failure::invalid("the template is not known", cause))?;
    let command = Command::new("connector create").argument(&name).option("template", &word(&template));
    let command = command.option("from", &ranges.join(",")).option("comment", &comment);
    let connector = v1::Connector {
        name: name.clone(),
        comment: Some(comment),
        remote_ip_ranges: Some(v1::StringList { values: ranges }),
        ..template.connector()?
    };
    let meaning = template.to_possible_value().and_then(|value| value.get_help().map(ToString::to_string));
    let tone = if matches!(template, Template::AnonymousRelay | Template::App) { Tone::Warning } else { Tone::Good };
    let checks = check(tone, &format!("For {}.", meaning.unwrap_or_default()));
    let call = Call::write(
        rpc::PutConnector,
        v1::PutConnectorRequest { connector: Some(connector), create: true, options: None },
    );
    let (title, done) = (format!("Create connector {name}"), format!("Connector {name} is created"));
    Ok(Plan { checks, ..Plan::new(title, done, command, call, url("/connector", &[("name", &name)])) })
}

/// Sends only the changed settings. The ranges stay: an answer has only the first thousand of them.
pub(super) async fn edit(visit: &Visit) -> Result<Plan, Failure> {
    let present = visit.connector(&visit.params.needed("name")?).await?;
    let (name, command) = (&present.name, Command::new("connector set").argument(&present.name));
    let Edited { message, command, .. } =
        edited_with::<ReceiveConnector, v1::Connector>(visit, &json(&present), command, &settings(visit, &present)?)?;
    let connector = Some(v1::Connector { name: name.clone(), ..message });
    let call = Call::write(rpc::PutConnector, v1::PutConnectorRequest { connector, create: false, options: None });
    let (title, done) = (format!("Change connector {name}"), format!("Connector {name} is changed"));
    Ok(Plan::new(title, done, command, call, url("/connector", &[("name", name)])))
}

pub(super) async fn delete(visit: &Visit) -> Result<Plan, Failure> {
    let connector = visit.connector(&visit.params.needed("name")?).await?;
    let name = &connector.name;
    let checks = check(
        Tone::Warning,
        &format!("{} They get the connector with the next wider range then.", who_may(&connector)),
    );
    let (title, done) = (format!("Delete connector {name}"), format!("Connector {name} is deleted"));
    let command = Command::new("connector delete").argument(name);
    Ok(Plan {
        checks,
        ..Plan::new(title, done, command, Call::by_name(rpc::DeleteConnector, name.clone()), "/connectors")
    })
}
