//! `alert`: chats and pagers that are told by HTTPS when a warning of `status` begins and ends.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use posthouse_client::setting_flags::Given;
use posthouse_policy::route::Alert as StoredAlert;
use posthouse_proto::rpc;
use posthouse_proto::v1::{Alert, ListRequest, NameRequest, PutAlertRequest, TestChangeRequest, TestRequest};

use crate::commands::route::authorities_in;
use crate::commands::shared::tested;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{Rows, ago, or_dash};
use crate::secret_files::password_file::secret_in;

/// `alert …`.
#[derive(Debug, Subcommand)]
pub(crate) enum AlertCommand {
    /// List receivers, with the warnings that each was told of
    List,
    /// Add a receiver
    #[command(
        visible_alias = "create",
        mut_arg("url_file", |arg| arg.required(true)),
        before_help = "Examples:
  posthousectl alert add ops --url-file url
  posthousectl alert add pager --url-file url --mail-risks-only

The receiver is told when a warning has lasted a minute, and when it ends."
    )]
    Add(PutArgs),
    /// Change a receiver; other settings stay as they are
    Set(PutArgs),
    /// Send a test from every node
    Test { name: String },
    /// Remove a receiver
    #[command(visible_alias = "delete")]
    Remove {
        name: String,
        #[command(flatten)]
        write: WriteFlags,
    },
}

/// Options of `alert add` and `alert set`.
#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    name: String,
    /// File with the URL, which is a secret, and behind a space PagerDuty's key or a header; - is standard input
    #[arg(long, value_name = "FILE")]
    url_file: Option<PathBuf>,
    /// Authorities that are trusted beside those of the nodes' machines
    #[arg(long, value_name = "FILE", value_parser = clap::builder::OsStringValueParser::new())]
    tls_ca_file: Option<std::ffi::OsString>,
    #[command(flatten)]
    settings: Given<StoredAlert>,
    /// Try it from every node, and save nothing
    #[arg(long, conflicts_with = "dry_run")]
    test: bool,
    #[command(flatten)]
    write: WriteFlags,
}

pub(crate) async fn run(command: AlertCommand, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let (args, create) = match command {
        AlertCommand::Add(args) => (args, true),
        AlertCommand::Set(args) => (args, false),
        AlertCommand::List => {
            let reply = client.read(rpc::ListAlerts, &ListRequest { with_usage: true, ..Default::default() }).await?;
            console.out.list("alert-list", &reply, "alerts", "name", || rows(&reply.alerts))?;
            return Ok(Exit::Done);
        }
        AlertCommand::Test { name } => {
            let request = TestRequest { name, this_node_only: false };
            let reply = client.write(rpc::TestAlert, &request).await?;
            return tested::print(console, "alert-test", &reply);
        }
        AlertCommand::Remove { name, write } => {
            let request = NameRequest { name, options: Some(write.options(false)) };
            let reply = client.write(rpc::DeleteAlert, &request).await?;
            let deed = Deed::new("alert-remove", "alert", &request.name, "removed");
            return finish(console, &mut client, &write, reply, deed).await;
        }
    };
    let tls_ca = args.tls_ca_file.map(|file| authorities_in(file.as_ref())).transpose()?;
    let alert = Some(Alert { name: args.name.clone(), tls_ca, ..args.settings.message()? });
    let url = args.url_file.as_deref().map(secret_in).transpose()?;
    let request = PutAlertRequest { alert, create, url, options: Some(args.write.options(false)) };
    if args.test {
        return tested::unsaved(console, &mut client, TestChangeRequest { alert: Some(request), ..Default::default() })
            .await;
    }
    let reply = client.write(rpc::PutAlert, &request).await?;
    let (schema, done) = if create { ("alert-add", "added") } else { ("alert-set", "changed") };
    finish(console, &mut client, &args.write, reply, Deed::new(schema, "alert", &args.name, done)).await
}

fn rows(alerts: &[Alert]) -> Rows {
    let mut rows =
        Rows::new(&["NAME", "HOST", "PROXY", "OPEN WARNINGS", "LAST RESULT", "+FORMAT", "+TAKES", "+>REVISION"]);
    for one in alerts {
        let (proxy, open) = (or_dash(one.proxy()), or_dash(&one.open.join(", ")));
        let result = match (one.last_tried.as_str(), one.last_error.as_str()) {
            ("", _) => "not known".to_owned(),
            (at, "") => format!("accepted {}", ago(at)),
            (at, error) => format!("failed {}: {error}", ago(at)),
        };
        let takes = if one.mail_risks_only() { "mail risks" } else { "all" };
        rows.push([
            one.name.clone(),
            one.host.clone(),
            proxy,
            open,
            result,
            or_dash(one.format()),
            takes.to_owned(),
            one.revision.to_string(),
        ]);
    }
    rows
}
