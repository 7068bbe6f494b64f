//! `settings`: cluster-wide settings.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use posthouse_client::parse;
use posthouse_import::pem_file;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListRequest, ListSettingsReply, SetSettingsRequest, SettingValue};

use super::shared::noun::Noun;
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code, nearest};
use crate::guesses;
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{Rows, or_dash};
use crate::secret_files::password_file::password_in;

/// `settings …`.
#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// List all settings; -o wide has their meanings
    List,
    /// Show one setting
    Show { key: String },
    /// Change settings; either all are changed or none
    Set(SetArgs),
    /// Restore the defaults of settings
    Reset(ResetArgs),
}

/// Options of `settings set`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl settings set relay_addresses_max=1024 --reason 'ticket 31'
  posthousectl settings set postmaster=mail-admins@corp.example
  posthousectl settings set time_zone=Europe/Berlin
  posthousectl settings set back_pressure_disk_space=85/95/90/80

Back pressure has four limits in percent: where medium and high begin, and where they end. At medium, a node gets no new \
connections from the fronts; at high, it also refuses messages with 452.")]
pub(crate) struct SetArgs {
    #[arg(required_unless_present = "oidc_ca_file", value_name = "KEY=VALUE", value_parser = key_and_value)]
    values: Vec<(String, String)>,
    /// Read the password of the user in https_proxy from the first line of a file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Read the client secret of oidc_client_id from the first line of a file
    #[arg(long, value_name = "FILE")]
    oidc_secret_file: Option<PathBuf>,
    /// Set oidc_tls_ca to the authorities in a file
    #[arg(long, value_name = "FILE")]
    oidc_ca_file: Option<PathBuf>,
    /// Override the open-relay guard; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `settings reset`.
#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<String>,
    #[command(flatten)]
    write: WriteFlags,
}

fn key_and_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), parse::in_unit_of(key.trim(), value.trim())?))
        }
        _ => Err("write KEY=VALUE; for the keys: posthousectl settings list".to_owned()),
    }
}

const SETTING: Noun = Noun { name: "setting", missing: code::SETTING_NOT_FOUND, list: "settings list" };

pub(crate) async fn run(command: SettingsCommand, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    match command {
        SettingsCommand::List => list(console, &settings(&mut client).await?),
        SettingsCommand::Show { key } => {
            let found = SETTING.find(settings(&mut client).await?.settings, &key, |setting| &setting.key);
            let found = found.map_err(|failure| with_node_file(failure, &key))?;
            console.out.show("settings-show", &found, "key")?;
            Ok(Exit::Done)
        }
        SettingsCommand::Set(SetArgs {
            mut values,
            password_file,
            oidc_secret_file,
            oidc_ca_file,
            accept_risk,
            write,
        }) => {
            if let Some(file) = oidc_ca_file {
                values.push(("oidc_tls_ca".to_owned(), pem_file::certificates(&file)?.trim().to_owned()));
            }
            let options = write.options_at_risk(accept_risk)?;
            if let Some((key, days)) =
                values.iter().find(|(key, _)| key.replace('-', "_") == "report_names_days" && !write.dry_run)
            {
                console.confirm(&format!("setting {key}={days}"), "older counts by name are deleted for good")?;
            }
            let values = values.into_iter().map(|(key, value)| SettingValue { key, value: Some(value) }).collect();
            let read = |file: Option<PathBuf>| {
                file.as_deref().map(password_in).transpose().map_err(|error| {
                    Failure::usage("the password cannot be read", error.to_string(), "use a file that you may read")
                })
            };
            let (proxy_password, oidc_secret) = (read(password_file)?, read(oidc_secret_file)?);
            let request = SetSettingsRequest { values, options: Some(options), proxy_password, oidc_secret };
            put(console, &mut client, request, &write, "settings-set", "set").await
        }
        SettingsCommand::Reset(ResetArgs { keys, write }) => {
            let values = keys.into_iter().map(|key| SettingValue { key, value: None }).collect();
            let request = SetSettingsRequest {
                values,
                options: Some(write.options(false)),
                proxy_password: None,
                oidc_secret: None,
            };
            put(console, &mut client, request, &write, "settings-reset", "reset").await
        }
    }
}

/// Every setting.
///
/// # Errors
/// When the cluster does not answer.
pub(crate) async fn settings(client: &mut Client) -> Result<ListSettingsReply, Failure> {
    client.read(rpc::ListSettings, &ListRequest::default()).await
}

fn list(console: &Console, reply: &ListSettingsReply) -> Result<Exit, Failure> {
    console.out.list("settings-list", reply, "settings", "key", || {
        let mut rows = Rows::new(&["SETTING", "VALUE", "+MEANING", "+DEFAULT"]);
        for setting in &reply.settings {
            let value = or_dash(setting.value.lines().next().unwrap_or_default());
            rows.push([setting.key.clone(), value, setting.meaning.clone(), or_dash(&setting.default_value)]);
        }
        rows
    })?;
    Ok(Exit::Done)
}

/// Names the section of the node file, if the unknown `key` is about one.
fn with_node_file(failure: Failure, key: &str) -> Failure {
    match guesses::node_file_section(key) {
        Some(section) => failure.with_cause(format!("{} {}", section.what, section.why)).with_fix(&section.fix),
        None => failure,
    }
}

async fn put(
    console: &Console,
    client: &mut Client,
    request: SetSettingsRequest,
    write: &WriteFlags,
    schema: &'static str,
    done: &'static str,
) -> Result<Exit, Failure> {
    let keys: Vec<String> = request.values.iter().map(|one| one.key.clone()).collect();
    match client.write(rpc::SetSettings, &request).await {
        Ok(reply) => {
            finish(console, client, write, reply, Deed::new(schema, SETTING.name, &keys.join(", "), done)).await
        }
        Err(failure) if failure.code() == SETTING.missing => {
            let Ok(known) = settings(client).await else { return Err(failure) };
            let known: Vec<&str> = known.settings.iter().map(|setting| setting.key.as_str()).collect();
            let unknown = keys.iter().find(|key| !known.contains(&key.replace('-', "_").as_str()));
            let Some(key) = unknown else { return Err(failure) };
            Err(with_node_file(failure.with_suggestion(nearest(key, known.iter().copied())), key))
        }
        Err(failure) => Err(failure),
    }
}
