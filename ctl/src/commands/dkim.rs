//! `dkim`: the keys that sign messages, and the DNS records with which recipients verify them.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use posthouse_import::pem_file;
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    AddDkimKeyRequest, CheckDkimKeysRequest, DeleteDkimKeyRequest, DkimKey, FinishDkimRotationRequest,
    ListDkimKeysReply, ListRequest,
};
use posthouse_runtime::text_file::{self, Foreign};
use serde_json::json;

use super::shared::nodes::complete;
use super::shared::noun::{Noun, suggest};
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{Cell, Rows, Tone};

/// `dkim …`.
#[derive(Debug, Subcommand)]
pub(crate) enum DkimCommand {
    /// List the keys
    List,
    /// Show the DNS records of a domain's keys
    Show {
        /// Domain in the From field, such as corp.example
        domain: String,
    },
    /// Make a key; messages from the domain and its subdomains are signed with it
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// Replace the key that signs, in two steps
    Rotate(RotateArgs),
    /// Look up the DNS records on every node
    Check {
        /// Domain in the From field; without it, all
        domain: Option<String>,
    },
    /// Delete a key, or all keys of a domain
    #[command(visible_alias = "remove")]
    Delete(DeleteArgs),
}

/// The kind of a key.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum Algorithm {
    /// 2048 bits; every recipient can verify it
    #[default]
    Rsa,
    /// shorter; only as a second key beside rsa
    Ed25519,
}

impl Algorithm {
    fn word(self) -> String {
        match self {
            Self::Rsa => "rsa",
            Self::Ed25519 => "ed25519",
        }
        .to_owned()
    }
}

/// Options of `dkim add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl dkim add corp.example
  posthousectl dkim add corp.example --algorithm ed25519   # a second signature
  posthousectl dkim add corp.example --selector mail --key mail.private

Publish the DNS record that is printed. Until then, recipients treat the messages as unsigned.")]
pub(crate) struct AddArgs {
    /// Domain in the From field, such as corp.example
    domain: String,
    #[command(flatten)]
    key: KeyFlags,
    #[command(flatten)]
    write: WriteFlags,
}

/// Settings of a new key.
#[derive(Debug, Args)]
pub(crate) struct KeyFlags {
    /// Name of the DNS record, before ._domainkey [default: the date]
    #[arg(long, value_name = "NAME")]
    selector: Option<String>,
    /// Kind of the key
    #[arg(long, value_enum, default_value_t)]
    algorithm: Algorithm,
    /// Use this private key, which has a DNS record: PEM, as of OpenDKIM, or the XML of the DKIM agent for Exchange
    #[arg(long, value_name = "FILE", requires = "selector", conflicts_with = "algorithm")]
    key: Option<PathBuf>,
}

impl KeyFlags {
    /// The text of the private key; empty if a new one is to be made.
    fn private_key(&self) -> Result<String, Failure> {
        let Some(path) = &self.key else { return Ok(String::new()) };
        let bytes = pem_file::read(path)?;
        match text_file::decode(&bytes, Foreign::Replaced) {
            Ok(text) if text.contains("<RSAKeyValue>") => Ok(text),
            _ => Ok(pem_file::private_key_in(path, &bytes)?),
        }
    }
}

/// Options of `dkim rotate`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl dkim rotate corp.example
  posthousectl dkim rotate corp.example --finish

The first command makes a new key and prints its DNS record. When dkim check finds the record, the second one signs
with the new key.")]
pub(crate) struct RotateArgs {
    /// Domain in the From field, such as corp.example
    domain: String,
    #[command(flatten)]
    key: KeyFlags,
    /// Sign with the new key
    #[arg(long, conflicts_with_all = ["selector", "key"])]
    finish: bool,
    /// With --finish: even if this node does not find the DNS record
    #[arg(long, requires = "finish")]
    force: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `dkim delete`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl dkim delete corp.example --selector ph20260101
  posthousectl dkim delete corp.example

Keep the DNS record of a key until the last message that it signed has arrived: two weeks.")]
pub(crate) struct DeleteArgs {
    /// Domain in the From field, such as corp.example
    domain: String,
    /// Delete only this key
    #[arg(long, value_name = "NAME")]
    selector: Option<String>,
    #[command(flatten)]
    write: WriteFlags,
}

const DKIM: Noun = Noun { name: "DKIM key", missing: code::DKIM_NOT_FOUND, list: "dkim list" };

pub(crate) async fn run(command: DkimCommand, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    match command {
        DkimCommand::List => list(console, &keys(&mut client).await?),
        DkimCommand::Show { domain } => show(console, &mut client, &domain).await,
        DkimCommand::Add(args) => add(console, &mut client, (args.domain, args.key), false, &args.write).await,
        DkimCommand::Rotate(args) if args.finish => finish_rotation(console, &mut client, args).await,
        DkimCommand::Rotate(args) => add(console, &mut client, (args.domain, args.key), true, &args.write).await,
        DkimCommand::Check { domain } => check(console, &mut client, domain.unwrap_or_default()).await,
        DkimCommand::Delete(args) => delete(console, &mut client, args).await,
    }
}

async fn keys(client: &mut Client) -> Result<ListDkimKeysReply, Failure> {
    client.read(rpc::ListDkimKeys, &ListRequest::default()).await
}

async fn domains(client: &mut Client) -> Result<Vec<String>, Failure> {
    Ok(keys(client).await?.keys.into_iter().map(|key| key.domain).collect())
}

fn list(console: &Console, reply: &ListDkimKeysReply) -> Result<Exit, Failure> {
    console.out.list("dkim-list", reply, "keys", "domain", || {
        let mut rows = Rows::new(&["DOMAIN", "SELECTOR", "ALGORITHM", "SIGNS", "CREATED", "+>REVISION"]);
        for key in &reply.keys {
            rows.push([
                key.domain.clone(),
                key.selector.clone(),
                key.algorithm.clone(),
                if key.signs { "yes" } else { "no" }.to_owned(),
                key.created_at.chars().take("2026-12-22".len()).collect(),
                key.revision.to_string(),
            ]);
        }
        rows
    })?;
    Ok(Exit::Done)
}

async fn show(console: &Console, client: &mut Client, domain: &str) -> Result<Exit, Failure> {
    let wanted = domain.trim().to_ascii_lowercase();
    let mut reply = keys(client).await?;
    DKIM.find(reply.keys.clone(), &wanted, |key| &key.domain)?;
    reply.keys.retain(|key| key.domain == wanted);
    if console.out.format.is_json() {
        console.out.json("dkim-show", &reply)?;
        return Ok(Exit::Done);
    }
    let mut page = console.out.page();
    for key in &reply.keys {
        let state = if key.signs { "signs" } else { "does not sign" };
        page.line(&format!("{} key {}: {state}", key.algorithm, key.selector));
        page.line(&record(key));
    }
    page.print()?;
    Ok(Exit::Done)
}

/// The DNS record as a line of a zone file, and as one text for the forms of DNS providers.
fn record(key: &DkimKey) -> String {
    let DkimKey { record_name, record, record_strings, .. } = key;
    format!(
        "  line of a zone file:\n{record_name}. TXT {record_strings}\n  or in a form: type TXT, name {record_name}, \
         value\n{record}\n"
    )
}

async fn add(
    console: &Console,
    client: &mut Client,
    (domain, key): (String, KeyFlags),
    rotate: bool,
    write: &WriteFlags,
) -> Result<Exit, Failure> {
    let private_key = key.private_key()?;
    let is_known = !private_key.is_empty();
    let request = AddDkimKeyRequest {
        domain: domain.clone(),
        selector: key.selector.unwrap_or_default(),
        algorithm: key.algorithm.word(),
        rotate,
        options: Some(write.options(false)),
        private_key,
    };
    let reply = match client.write(rpc::AddDkimKey, &request).await {
        Ok(reply) => reply,
        Err(failure) => return Err(suggest(DKIM, failure, &domain, domains(client)).await),
    };
    let key = reply.key.unwrap_or_default();
    let (schema, next) = match rotate {
        true => ("dkim-rotate", command!("posthousectl dkim rotate", key.domain, "--finish").to_string()),
        false => ("dkim-add", command!("posthousectl dkim check", key.domain).to_string()),
    };
    let (done, task) = if is_known { ("added", "its DNS record is") } else { ("made", "publish this DNS record") };
    let mut deed = Deed::new(schema, DKIM.name, &key.selector, done);
    deed.more = format!("{task}, then: {next}\n{}", record(&key));
    deed.extra.insert("domain".to_owned(), json!(key.domain));
    deed.extra.insert("record_name".to_owned(), json!(key.record_name));
    deed.extra.insert("record".to_owned(), json!(key.record));
    finish(console, client, write, reply.write.unwrap_or_default(), deed).await
}

async fn finish_rotation(console: &Console, client: &mut Client, args: RotateArgs) -> Result<Exit, Failure> {
    let RotateArgs { domain, key, force, write, .. } = args;
    let request = FinishDkimRotationRequest {
        domain: domain.clone(),
        algorithm: key.algorithm.word(),
        force,
        options: Some(write.options(false)),
    };
    match client.write(rpc::FinishDkimRotation, &request).await {
        Ok(reply) => {
            finish(console, client, &write, reply, Deed::new("dkim-rotate", "DKIM key of", &domain, "replaced")).await
        }
        Err(failure) => Err(suggest(DKIM, failure, &domain, domains(client)).await),
    }
}

async fn check(console: &Console, client: &mut Client, domain: String) -> Result<Exit, Failure> {
    let request = CheckDkimKeysRequest { domain: domain.clone(), this_node_only: false };
    let reply = match client.read(rpc::CheckDkimKeys, &request).await {
        Ok(reply) => reply,
        Err(failure) => return Err(suggest(DKIM, failure, &domain, domains(client)).await),
    };
    console.out.list("dkim-check", &reply, "keys", "selector", || {
        let mut rows = Rows::new(&["DOMAIN", "SELECTOR", "SIGNS", "NODE", "DNS RECORD"]);
        for key in &reply.keys {
            let tone = if key.found { Tone::Good } else { Tone::Bad };
            let signs = if key.signs { "yes" } else { "no" };
            rows.push([
                Cell::from(key.domain.clone()),
                key.selector.clone().into(),
                signs.into(),
                key.node.clone().into(),
                Cell::toned(tone, key.result.clone()),
            ]);
        }
        rows
    })?;
    complete(&reply.unreachable, "its name servers were not asked")?;
    // A key that was replaced needs no record.
    let is_good = reply.keys.iter().all(|key| key.found || !(key.signs || key.is_next));
    Ok(if is_good { Exit::Done } else { Exit::No })
}

async fn delete(console: &Console, client: &mut Client, args: DeleteArgs) -> Result<Exit, Failure> {
    let DeleteArgs { domain, selector, write } = args;
    let selector = selector.unwrap_or_default();
    if !write.dry_run {
        let what = if selector.is_empty() { domain.clone() } else { format!("{selector} of {domain}") };
        console.confirm(&format!("delete the DKIM keys: {what}"), "a deleted key cannot be restored")?;
    }
    let request = DeleteDkimKeyRequest {
        domain: domain.clone(),
        selector: selector.clone(),
        options: Some(write.options(false)),
    };
    match client.write(rpc::DeleteDkimKey, &request).await {
        Ok(reply) => {
            let name = if selector.is_empty() { &domain } else { &selector };
            finish(console, client, &write, reply, Deed::new("dkim-delete", DKIM.name, name, "deleted")).await
        }
        Err(failure) => Err(suggest(DKIM, failure, &domain, domains(client)).await),
    }
}
