//! `connector`: receive connectors. Who may connect, submit and relay.

pub(crate) mod flags;
mod hits;
mod leniencies;
mod look;
pub(crate) mod lookup;
pub(crate) mod show;
pub(crate) mod wizard;
mod words;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use posthouse_client::parse::grouped;
use posthouse_client::range_list;
use posthouse_client::shortcuts::Template;
use posthouse_policy::advice::command;
use posthouse_policy::connector::ReceiveConnector;
use posthouse_proto::rpc;
use posthouse_proto::v1::{Connector, ListConnectorsReply, NameRequest, PutConnectorRequest};

use super::shared::dropped;
use super::shared::noun::suggest;
use super::shared::usage::note_missing;
use crate::client::Client;
use crate::commands::shared::effects;
use crate::commands::shared::nodes::check_nodes_know;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{Format, Rows, ago, or_dash, size};
use flags::ConnectorFlags;
use lookup::{CONNECTOR, find, names, with_usage};
use wizard::Wizard;
use words::{auth_word, bind_words, range_words, rate_words, relay_word, state_word, tls_word, values};

/// `connector …`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConnectorCommand {
    /// List all connectors
    List,
    /// Show who may use a connector, and its settings
    Show {
        /// Name of the connector
        name: String,
    },
    /// Create a connector
    #[command(visible_alias = "add")]
    Create(CreateArgs),
    /// Change settings of a connector
    Set(SetArgs),
    /// Delete a connector and its address ranges
    #[command(visible_alias = "remove")]
    Delete(NamedArgs),
    /// Accept connections again
    Enable(NamedArgs),
    /// Accept no connections; the next wider range takes over its clients
    Disable(NamedArgs),
    /// Test a connector without sending mail
    Test(look::TestArgs),
    /// List ranges inside ranges of another connector
    Overlaps,
    /// Show when connectors and ranges were last used
    Hits(hits::HitsArgs),
    /// List devices that need a compatibility exception
    Leniencies(leniencies::LenienciesArgs),
}

/// Flags of `connector create`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl connector create printers --from 10.20.31.0/26 --relay external
  posthousectl connector create erp --from 10.30.4.11,10.30.4.12 --relay external --tls required
  posthousectl connector create apps --template authenticated --from 10.0.0.0/8
  posthousectl connector create old-printers --like printers --from 10.20.31.43 --old-tls
  posthousectl connector create scanners --wizard")]
pub(crate) struct CreateArgs {
    /// Name of the new connector
    name: String,
    #[command(flatten)]
    settings: ConnectorFlags,
    /// Begin with the ports, rights and limits of this connector; other flags override them
    #[arg(long, value_name = "CONNECTOR", conflicts_with_all = ["template", "wizard"])]
    like: Option<String>,
    /// Ask for the settings that are missing, and show the command without questions
    #[arg(long)]
    wizard: bool,
    /// Make the change although the open-relay guard refuses it; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `connector set`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl connector set printers --max-size 50MB
  posthousectl connector set printers --relay internal --reason 'scan to mail inside only'
  posthousectl connector set printers --sender @corp.example
  posthousectl connector set erp --tls required --dry-run")]
pub(crate) struct SetArgs {
    /// Name of the connector
    name: String,
    #[command(flatten)]
    settings: ConnectorFlags,
    /// Make the change although the open-relay guard refuses it; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `connector delete`, `enable` and `disable`.
#[derive(Debug, Args)]
pub(crate) struct NamedArgs {
    /// Name of the connector
    name: String,
    /// Make the change although the open-relay guard refuses it; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

pub(crate) async fn run(command: ConnectorCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        ConnectorCommand::List => list(console, &with_usage(&mut console.client().await?).await?),
        ConnectorCommand::Show { name } => {
            let reply = with_usage(&mut console.client().await?).await?;
            let found = CONNECTOR.find(reply.connectors, &name, |connector| &connector.name)?;
            let exit = show::show(console, &found)?;
            note_missing(console, reply.usage.as_ref());
            Ok(exit)
        }
        ConnectorCommand::Create(args) => create(args, console).await,
        ConnectorCommand::Set(args) => set(args, console).await,
        ConnectorCommand::Delete(args) => delete(args, console).await,
        ConnectorCommand::Enable(args) => switch(args, console, true).await,
        ConnectorCommand::Disable(args) => switch(args, console, false).await,
        ConnectorCommand::Test(args) => look::test(args, console).await,
        ConnectorCommand::Overlaps => look::overlaps(console).await,
        ConnectorCommand::Hits(args) => hits::run(args, console).await,
        ConnectorCommand::Leniencies(args) => leniencies::run(args, console).await,
    }
}

async fn create(mut args: CreateArgs, console: &Console) -> Result<Exit, Failure> {
    let options = args.write.options_at_risk(args.accept_risk)?;
    let mut client = console.client().await?;
    let mut wizard = args.wizard.then(Wizard::here);
    if wizard.is_some() && names(&mut client).await?.contains(&args.name) {
        let message = format!("connector \"{}\" exists", args.name);
        let fix = format!("choose another name, or change it: {}", command!("posthousectl connector set", args.name));
        return Err(Failure::new(Exit::Conflict, "PH-CONN-002", message, "names are unique", fix));
    }
    let answered = wizard.as_mut().map(|wizard| wizard.complete(&mut args.settings)).transpose()?;
    let connector = match &args.like {
        Some(model) => args.settings.connector_like(&args.name, &find(&mut client, model).await?)?,
        None => args.settings.connector(&args.name, None)?,
    };
    let request = PutConnectorRequest { connector: Some(connector), create: true, options: Some(options) };
    if let (Some(wizard), Some(flags)) = (&mut wizard, answered) {
        wizard.show(&wizard::command(std::env::args().skip(1), &flags))?;
        if !args.write.dry_run && !console.global.yes {
            let mut trial = request.clone();
            trial.options.get_or_insert_default().dry_run = true;
            let tried = client.write(rpc::PutConnector, &trial).await?;
            wizard.decide(&tried.warnings)?;
        }
    }
    // The wizard holds the lock of standard error, which the lines below need.
    drop(wizard);
    let mut deed = Deed::new("connector-create", "connector", &args.name, "created");
    if matches!(args.settings.template, Some(Template::Authenticated)) && !args.write.dry_run {
        let next = command!("posthousectl credential create USER --own-domain --generate --connector", args.name);
        deed.more = format!("Next   {next}\n");
    }
    put(console, &mut client, request, &args.write, deed).await
}

async fn set(args: SetArgs, console: &Console) -> Result<Exit, Failure> {
    if args.settings.template.is_some() {
        return Err(Failure::usage(
            "--template is for connector create",
            "on an existing connector it would change settings that it does not name",
            "use --relay, --auth and --tls",
        ));
    }
    let mut options = args.write.options_at_risk(args.accept_risk)?;
    let mut client = console.client().await?;
    let connector = if args.settings.has_shortcuts() {
        // The shortcuts change the lists that were just read, so the change is for this revision only.
        let base = find(&mut client, &args.name).await?;
        options.if_revision = options.if_revision.or(Some(base.revision));
        args.settings.connector(&args.name, Some(&base))?
    } else {
        args.settings.connector(&args.name, None)?
    };
    if connector == (Connector { name: args.name.clone(), ..Connector::default() }) {
        return Err(Failure::usage(
            "nothing to change",
            "no setting was given",
            format!("for example: {}", command!("posthousectl connector set", args.name, "--max-size 50MB")),
        ));
    }
    let what = format!("changing connector \"{}\"", args.name);
    if console.asks() && !args.write.dry_run {
        let now = find(&mut client, &args.name).await?;
        let mut lines = dropped::dropped::<ReceiveConnector>(&args.settings.settings.message::<Connector>()?, &now);
        lines.extend(dropped_ranges(&connector, &now));
        dropped::confirm(console, &what, &lines)?;
    }
    let request = PutConnectorRequest { connector: Some(connector), create: false, options: Some(options) };
    let deed = Deed::new("connector-set", "connector", &args.name, "changed");
    effects::ask_first(console, &mut client, rpc::PutConnector, &request, &what).await?;
    put(console, &mut client, request, &args.write, deed).await
}

/// The ranges of `now` that `--from` removes, and the command that adds.
fn dropped_ranges(typed: &Connector, now: &Connector) -> Option<String> {
    let typed = &typed.remote_ip_ranges.as_ref()?.values;
    let kept: BTreeSet<String> =
        typed.iter().filter_map(|text| Some(range_list::range(text).ok()?.range.to_string())).collect();
    let gone = values(&now.remote_ip_ranges).iter().filter(|range| !kept.contains(*range)).cloned().collect();
    let add = command!("posthousectl allowlist add", now.name).values(typed);
    Some(format!("{}\nTo add instead: {add}", dropped::line("from", gone)?))
}

/// Changes the settings that `connector` has, and no others. `more` tells people what follows from it.
///
/// # Errors
/// What the cluster refused, or that it does not answer.
pub(super) async fn change(
    connector: Connector,
    more: &str,
    write: &WriteFlags,
    console: &Console,
) -> Result<Exit, Failure> {
    let mut deed = Deed::new("connector-set", "connector", &connector.name, "changed");
    more.clone_into(&mut deed.more);
    let request =
        PutConnectorRequest { connector: Some(connector), create: false, options: Some(write.options(false)) };
    put(console, &mut console.client().await?, request, write, deed).await
}

async fn switch(args: NamedArgs, console: &Console, enabled: bool) -> Result<Exit, Failure> {
    let request = PutConnectorRequest {
        connector: Some(Connector { name: args.name.clone(), enabled: Some(enabled), ..Connector::default() }),
        create: false,
        options: Some(args.write.options_at_risk(args.accept_risk)?),
    };
    let (schema, done) = if enabled { ("connector-enable", "enabled") } else { ("connector-disable", "disabled") };
    let deed = Deed::new(schema, "connector", &args.name, done);
    let mut client = console.client().await?;
    if !enabled {
        let what = format!("disabling connector \"{}\"", args.name);
        effects::ask_first(console, &mut client, rpc::PutConnector, &request, &what).await?;
    }
    put(console, &mut client, request, &args.write, deed).await
}

async fn put(
    console: &Console,
    client: &mut Client,
    request: PutConnectorRequest,
    write: &WriteFlags,
    deed: Deed,
) -> Result<Exit, Failure> {
    if let Some(connector) = &request.connector {
        check_nodes_know(console, connector).await?;
    }
    match client.write(rpc::PutConnector, &request).await {
        Ok(reply) => finish(console, client, write, reply, deed).await,
        Err(failure) => {
            let name = request.connector.map(|connector| connector.name).unwrap_or_default();
            Err(suggest(CONNECTOR, failure, &name, names(client)).await)
        }
    }
}

async fn delete(args: NamedArgs, console: &Console) -> Result<Exit, Failure> {
    let NamedArgs { name, accept_risk, write } = args;
    let options = write.options_at_risk(accept_risk)?;
    let mut client = console.client().await?;
    let request = NameRequest { name: name.clone(), options: Some(options) };
    if !write.dry_run {
        let what = format!("deleting connector \"{name}\"");
        let tried = match client.write(rpc::DeleteConnector, &effects::trial(console, &request)).await {
            Ok(tried) => tried,
            Err(failure) => return Err(suggest(CONNECTOR, failure, &name, names(&mut client)).await),
        };
        let mut lines = vec!["the next wider range takes over its clients; without one they are refused".to_owned()];
        lines.extend(effects::in_words(&tried.gains, tried.stopped.as_ref()));
        console.confirm(&what, &lines.join("\n"))?;
    }
    match client.write(rpc::DeleteConnector, &request).await {
        Ok(reply) => {
            let deed = Deed::new("connector-delete", "connector", &name, "deleted");
            finish(console, &mut client, &write, reply, deed).await
        }
        Err(failure) => Err(suggest(CONNECTOR, failure, &name, names(&mut client)).await),
    }
}

fn list(console: &Console, reply: &ListConnectorsReply) -> Result<Exit, Failure> {
    console.out.list("connector-list", reply, "connectors", "name", || {
        let mut rows = Rows::new(&[
            "NAME",
            "BIND",
            "FROM",
            "RELAY",
            "AUTH",
            "LAST SEEN",
            "STATE",
            "+TLS",
            "+>MAX SIZE",
            "+>RATE",
            "+>HITS",
            "+>REVISION",
            "+COMMENT",
        ]);
        for connector in &reply.connectors {
            rows.push([
                connector.name.as_str().into(),
                bind_words(values(&connector.bindings)).into(),
                range_words(values(&connector.remote_ip_ranges), connector.range_count),
                relay_word(connector).into(),
                auth_word(connector).into(),
                ago(&connector.last_seen).into(),
                state_word(connector),
                tls_word(connector).into(),
                size(connector.max_message_size.unwrap_or_default()).into(),
                rate_words(connector.message_rate_limit.unwrap_or_default().into()).into(),
                grouped(connector.hits).into(),
                connector.revision.to_string().into(),
                or_dash(connector.comment.as_deref().unwrap_or_default()).into(),
            ]);
        }
        rows
    })?;
    note_missing(console, reply.usage.as_ref());
    if matches!(console.out.format, Format::Table | Format::Wide) {
        let mut page = console.out.page();
        for connector in &reply.connectors {
            connector.warnings.iter().for_each(|warning| page.warning(&format!("{}: {warning}", connector.name)));
        }
        page.print()?;
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use posthouse_proto::v1::StringList;

    use super::*;

    fn list_of(values: &[&str]) -> Option<StringList> {
        Some(StringList { values: values.iter().map(|value| (*value).to_owned()).collect() })
    }

    #[test]
    fn wildcards_of_both_families_are_one_word() {
        let words = |bindings: &[&str]| bind_words(&list_of(bindings).unwrap_or_default().values);
        assert_eq!(words(&["0.0.0.0:25", "[::]:25"]), ":25");
        assert_eq!(words(&["0.0.0.0:25", "0.0.0.0:587", "[::]:25", "[::]:587"]), ":25 :587");
        assert_eq!(words(&["10.0.0.1:25"]), "10.0.0.1:25");
        assert_eq!(words(&[]), "-");
    }

    #[test]
    fn many_ranges_are_counted() {
        let shown = |ranges: &[&str], count| {
            let mut rows = Rows::new(&["FROM"]);
            rows.push([range_words(&list_of(ranges).unwrap_or_default().values, count)]);
            rows.render(false, "")
        };
        assert_eq!(shown(&["0.0.0.0/0", "::/0"], 0), "any\n");
        assert_eq!(shown(&["10.0.0.1", "10.0.0.2"], 0), "10.0.0.1, 10.0.0.2\n");
        assert_eq!(shown(&["10.0.0.1", "10.0.0.2", "10.0.0.3"], 0), "10.0.0.1, 10.0.0.2 +1\n");
        assert_eq!(shown(&["10.0.0.1", "10.0.0.2"], 1_000_000), "10.0.0.1, 10.0.0.2 +999,998\n");
    }

    #[test]
    fn a_submission_connector_relays_for_those_with_a_password() {
        let connector = Connector {
            auth_mechanism: list_of(&["tls", "basic_auth", "basic_auth_require_tls"]),
            require_tls: Some(true),
            relay: "none".into(),
            effective_rights: vec!["anonymous: none".into(), "authenticated: submit, accept_any_recipient".into()],
            ..Connector::default()
        };
        assert_eq!(
            (relay_word(&connector), auth_word(&connector), tls_word(&connector)),
            ("external", "required", "required")
        );
    }

    #[test]
    fn a_plain_connector_says_what_anonymous_clients_may() {
        let connector =
            Connector { auth_mechanism: list_of(&["tls"]), relay: "internal".into(), ..Connector::default() };
        assert_eq!(
            (relay_word(&connector), auth_word(&connector), tls_word(&connector)),
            ("internal", "-", "opportunistic")
        );
    }
}
