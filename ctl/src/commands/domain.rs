//! `domain`: accepted domains. Every client may send mail to them.

use clap::{Args, Subcommand, ValueEnum};
use posthouse_proto::rpc;
use posthouse_proto::v1::{Domain, ListDomainsReply, ListRequest, NameRequest, PutDomainRequest};

use super::shared::effects;
use super::shared::noun::{Noun, suggest};
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{Rows, or_dash};

/// `domain …`.
#[derive(Debug, Subcommand)]
pub(crate) enum DomainCommand {
    /// List accepted domains
    List,
    /// Show one accepted domain
    Show { domain: String },
    /// Add an accepted domain
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// Change the type of an accepted domain
    #[command(before_help = "Examples:
  posthousectl domain set corp.example --type internal-relay")]
    Set(PutArgs),
    /// Remove an accepted domain
    #[command(visible_alias = "delete")]
    Remove(RemoveArgs),
}

/// The type of an accepted domain.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum DomainType {
    /// all its mailboxes are in this organization
    Authoritative,
    /// shared with another system in this organization
    #[value(aliases = ["internal_relay", "internal"])]
    InternalRelay,
    /// another organization's
    #[value(aliases = ["external_relay", "external", "relay"])]
    ExternalRelay,
}

impl DomainType {
    fn word(self) -> String {
        match self {
            Self::Authoritative => "authoritative",
            Self::InternalRelay => "internal_relay",
            Self::ExternalRelay => "external_relay",
        }
        .to_owned()
    }
}

/// Options of `domain add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl domain add corp.example
  posthousectl domain add '*.corp.example' --type internal-relay   # with all subdomains")]
pub(crate) struct AddArgs {
    #[command(flatten)]
    put: PutArgs,
}

/// Options of `domain add` and `domain set`.
#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    /// corp.example, or *.corp.example with all subdomains
    domain: String,
    /// Type of the domain; a new one is authoritative
    #[arg(long = "type", value_enum, value_name = "TYPE")]
    kind: Option<DomainType>,
    /// Accept even a domain such as *.com, below which anyone can register; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `domain remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    domain: String,
    #[command(flatten)]
    write: WriteFlags,
}

const DOMAIN: Noun = Noun { name: "accepted domain", missing: code::DOMAIN_NOT_FOUND, list: "domain list" };

pub(crate) async fn run(command: DomainCommand, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    match command {
        DomainCommand::List => list(console, &domains(&mut client).await?),
        DomainCommand::Show { domain } => {
            let wanted = bare(&domain);
            let all = domains(&mut client).await?.domains;
            let found = DOMAIN.find(all, &wanted, |found| found.name.trim_start_matches("*."))?;
            console.out.show("domain-show", &found, "name")?;
            Ok(Exit::Done)
        }
        DomainCommand::Add(args) => put(console, &mut client, args.put, true).await,
        DomainCommand::Set(args) => put(console, &mut client, args, false).await,
        DomainCommand::Remove(args) => remove(console, &mut client, &args).await,
    }
}

/// The name as the cluster stores it: lower case, without `*.`.
fn bare(name: &str) -> String {
    name.trim().to_ascii_lowercase().trim_start_matches("*.").to_owned()
}

async fn domains(client: &mut Client) -> Result<ListDomainsReply, Failure> {
    client.read(rpc::ListDomains, &ListRequest::default()).await
}

async fn names(client: &mut Client) -> Result<Vec<String>, Failure> {
    Ok(domains(client).await?.domains.into_iter().map(|domain| domain.name).collect())
}

fn list(console: &Console, reply: &ListDomainsReply) -> Result<Exit, Failure> {
    console.out.list("domain-list", reply, "domains", "name", || {
        let mut rows = Rows::new(&["DOMAIN", "TYPE", "+>REVISION"]);
        for domain in &reply.domains {
            let kind = or_dash(&domain.r#type.as_deref().unwrap_or_default().replace('_', "-"));
            rows.push([domain.name.clone(), kind, domain.revision.to_string()]);
        }
        rows
    })?;
    Ok(Exit::Done)
}

async fn put(console: &Console, client: &mut Client, args: PutArgs, create: bool) -> Result<Exit, Failure> {
    let PutArgs { domain: name, kind, accept_risk, write } = args;
    let options = write.options_at_risk(accept_risk)?;
    let domain = Domain { name: name.clone(), r#type: kind.map(DomainType::word), revision: 0 };
    let request = PutDomainRequest { domain: Some(domain), create, options: Some(options) };
    match client.write(rpc::PutDomain, &request).await {
        Ok(reply) => {
            let (schema, done) = if create { ("domain-add", "added") } else { ("domain-set", "changed") };
            finish(console, client, &write, reply, Deed::new(schema, DOMAIN.name, &name, done)).await
        }
        Err(failure) => Err(suggest(DOMAIN, failure, &name, names(client)).await),
    }
}

async fn remove(console: &Console, client: &mut Client, args: &RemoveArgs) -> Result<Exit, Failure> {
    let request = NameRequest { name: args.domain.clone(), options: Some(args.write.options(false)) };
    if console.asks() {
        let what = format!("removing accepted domain \"{}\"", args.domain);
        effects::ask_first(console, client, rpc::DeleteDomain, &request, &what).await?;
    }
    match client.write(rpc::DeleteDomain, &request).await {
        Ok(reply) => {
            let deed = Deed::new("domain-remove", DOMAIN.name, &args.domain, "removed");
            finish(console, client, &args.write, reply, deed).await
        }
        Err(failure) => Err(suggest(DOMAIN, failure, &args.domain, names(client)).await),
    }
}
