//! `cluster`: creates a cluster, shows its members, and lets machines join.

pub(super) mod upgrade;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use posthouse_client::parse;
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    ClusterStatusReply, CreateJoinTokenRequest, InitClusterReply, InitClusterRequest, JoinToken, ListRequest,
    NameRequest, WriteReply,
};
use serde_json::{Value, json};

use super::shared::noun::{Noun, suggest};
use super::status::{headline, serving, warnings};
use crate::client::Client;
use crate::console::{Console, NODE_SOCKET};
use crate::context::Context;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Format, Out, Rows, due, or_dash, short_time};
use crate::watch::WatchFlags;
use upgrade::UpgradeCommand;

/// `cluster …`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create a cluster on this machine
    Init(InitArgs),
    /// Show the Raft leader, and each member's role and lag
    Status(StatusArgs),
    /// Tokens that let a machine join
    #[command(subcommand)]
    JoinToken(JoinTokenCommand),
    /// Finish a rolling upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
}

/// Flags of `cluster init`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  sudo posthousectl cluster init --name mail --smtp-name smtp.corp.example --postmaster admin@corp.example")]
pub(crate) struct InitArgs {
    /// Name of the cluster
    #[arg(long, default_value = "posthouse")]
    name: String,
    /// Address at which the other members reach this node [default: as in the node file]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Host name or address for the SMTP certificate; repeat it for more
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    smtp_name: Vec<String>,
    /// Address that gets the mail for postmaster
    #[arg(long, value_name = "ADDRESS")]
    postmaster: Option<String>,
}

/// Flags of `cluster status`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl cluster status
  posthousectl cluster status --watch=1s")]
#[command(
    after_help = "Exits 1 when the cluster is not healthy: it has no leader, or a node does not answer, is not ready, or is a \
                  voter that does not vote. A drained node may be not ready, unless no other node is. \
                  It judges only the nodes; posthousectl status also judges mail."
)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    watch: WatchFlags,
}

/// `cluster join-token …`.
#[derive(Debug, Subcommand)]
pub(crate) enum JoinTokenCommand {
    /// Create a token, and print the command that joins a machine
    Create(CreateArgs),
    /// List the tokens that can still be used
    List,
    /// Make a token useless
    #[command(visible_aliases = ["delete", "remove"])]
    Revoke(RevokeArgs),
}

/// What a token lets a machine become.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum JoinRole {
    /// a node that votes
    Voter,
    /// a node that does not vote
    Learner,
    /// a TCP proxy for clients
    Front,
}

/// Flags of `cluster join-token create`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl cluster join-token create
  posthousectl cluster join-token create --role front --expires 10m --print-command")]
pub(crate) struct CreateArgs {
    /// Role of the machine
    #[arg(long, value_enum, default_value = "voter")]
    role: JoinRole,
    /// How long the token is valid
    #[arg(long = "expires", alias = "ttl", value_name = "TIME", default_value = "1h", value_parser = parse::duration)]
    ttl: Duration,
    /// How many machines may use it
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    uses: u32,
    /// For scripts: print only a command that joins one machine, with the token in its arguments
    #[arg(long)]
    print_command: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `cluster join-token revoke`.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Id of the token
    id: String,
    #[command(flatten)]
    write: WriteFlags,
}

const JOIN_TOKEN: Noun = Noun { name: "join token", missing: "PH-JOIN-002", list: "cluster join-token list" };

pub(crate) async fn run(command: ClusterCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        ClusterCommand::Init(args) => init(args, console).await,
        ClusterCommand::Status(args) => status(args, console).await,
        ClusterCommand::JoinToken(JoinTokenCommand::Create(args)) => create_token(args, console).await,
        ClusterCommand::JoinToken(JoinTokenCommand::List) => list_tokens(console).await,
        ClusterCommand::JoinToken(JoinTokenCommand::Revoke(args)) => revoke_token(args, console).await,
        ClusterCommand::Upgrade(command) => upgrade::run(command, console).await,
    }
}

/// Time for keys, certificates and the first election.
const INIT_TIMEOUT: Duration = Duration::from_secs(60);

async fn init(args: InitArgs, console: &Console) -> Result<Exit, Failure> {
    // The cluster gives the administrator's key once, so the context file must be writable before.
    let store = console.contexts()?;
    let name = console.global.context.clone().unwrap_or_else(|| args.name.clone());
    store.update(|contexts| match contexts.contexts.contains_key(&name) {
        true => Err(Failure::new(
            Exit::Conflict,
            code::CONTEXT_FILE,
            format!("context \"{name}\" exists already"),
            "it belongs to another cluster",
            format!(
                "choose another name with --context NAME, or first: {}",
                command!("posthousectl context remove", name)
            ),
        )),
        false => Ok(()),
    })?;
    let mut client = console.local_client(NODE_SOCKET)?;
    let request = InitClusterRequest {
        cluster: args.name,
        advertise: args.advertise.unwrap_or_default(),
        smtp_names: args.smtp_name,
        postmaster: args.postmaster.unwrap_or_default(),
        without_certificate: false,
    };
    let mut local = client.local().await?;
    let reply = match tokio::time::timeout(INIT_TIMEOUT, local.init_cluster(request)).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) => return Err(Failure::from_status(&status)),
        Err(_) => {
            return Err(Failure::new(
                Exit::TimedOut,
                code::NO_ANSWER,
                format!("no answer within {}", humantime::format_duration(INIT_TIMEOUT)),
                "the node may still create the cluster",
                "posthousectl status",
            ));
        }
    };
    let InitClusterReply {
        cluster,
        cluster_id,
        ca_pem,
        ca_hash,
        admin_cert_pem,
        admin_key_pem,
        endpoint,
        revision,
        warnings,
    } = reply;
    store.update(|contexts| {
        let context = Context {
            cluster: cluster.clone(),
            endpoints: vec![endpoint.clone()],
            members: Vec::new(),
            ca: ca_pem,
            cert: admin_cert_pem,
            key: admin_key_pem,
            token: String::new(),
        };
        contexts.contexts.insert(name.clone(), context);
        contexts.current.get_or_insert_with(|| name.clone());
        Ok(())
    })?;
    let path = store.path().display().to_string();
    if console.out.format.is_json() {
        console.out.json(
            "cluster-init",
            &json!({"cluster": cluster, "cluster_id": cluster_id, "ca_hash": ca_hash, "endpoint": endpoint,
                    "revision": revision, "context": name, "context_file": path, "warnings": warnings}),
        )?;
    } else {
        for warning in &warnings {
            output::note(&format!("warning  {warning}"));
        }
        output::text(&format!(
            "cluster \"{cluster}\" created   revision {revision}\n\
             context \"{name}\" written to {path}; keep this file: the cluster has no copy of the administrator's key\n\
             Next   {}\n",
            command!("posthousectl --context", name, "cluster join-token create")
        ))?;
    }
    Ok(Exit::Done)
}

async fn status(args: StatusArgs, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let headers = console.out.headers;
    args.watch
        .run(console.out.format, async |format| {
            let reply = client.cluster_status().await?;
            print_status(Out { format, headers }, &reply)?;
            Ok(if reply.healthy { Exit::Done } else { Exit::No })
        })
        .await
}

fn print_status(out: Out, reply: &ClusterStatusReply) -> Result<(), Failure> {
    match out.format {
        Format::Json | Format::Jsonl => out.json("cluster-status", reply)?,
        Format::Name | Format::Csv => out.list("cluster-status", reply, "members", "name", Rows::default)?,
        Format::Table | Format::Wide => {
            let mut page = out.page();
            headline(&mut page, reply);
            page.line(&format!("revision {}, Raft term {}\n", reply.revision, reply.term));
            page.table(&members(reply), "");
            warnings(&mut page, reply);
            page.print()?;
        }
    }
    Ok(())
}

fn members(reply: &ClusterStatusReply) -> Rows {
    /// Enough of a digest to see a difference.
    const DIGEST_SHOWN: usize = 12;
    let mut rows = Rows::new(&["NODE", "ROLE", "STATE", ">APPLIED", ">LAG", "VERSION", "+DIGEST", "+ADDRESS"]);
    for member in &reply.members {
        let known = |number: u64| if member.reachable { number.to_string() } else { "-".to_owned() };
        let digest: String = member.digest.chars().take(DIGEST_SHOWN).collect();
        rows.push([
            member.name.as_str().into(),
            member.role.as_str().into(),
            serving(member),
            known(member.applied).into(),
            known(member.lag).into(),
            or_dash(&member.version).into(),
            or_dash(&digest).into(),
            member.address.as_str().into(),
        ]);
    }
    rows
}

async fn create_token(args: CreateArgs, console: &Console) -> Result<Exit, Failure> {
    if args.print_command && args.uses > 1 {
        return Err(Failure::usage(
            "--print-command is for one machine",
            "the command has the token in its arguments, so a log would keep a token that still works",
            "make a token for each machine",
        ));
    }
    let role = match args.role {
        JoinRole::Voter => "voter",
        JoinRole::Learner => "learner",
        JoinRole::Front => "front",
    };
    let request = CreateJoinTokenRequest {
        role: role.to_owned(),
        ttl_secs: args.ttl.as_secs().max(1),
        uses: args.uses,
        options: Some(args.write.options(false)),
    };
    let mut client = console.client().await?;
    let reply = client.write(rpc::CreateJoinToken, &request).await?;
    if args.write.dry_run {
        let written = WriteReply { revision: reply.revision, changed: true, dry_run: true, ..WriteReply::default() };
        let deed = Deed::new("cluster-join-token-create", JOIN_TOKEN.name, role, "created");
        return finish(console, &mut client, &args.write, written, deed).await;
    }
    let mut deed = Deed::new("cluster-join-token-create", JOIN_TOKEN.name, &reply.id, "created");
    for (key, value) in
        [("id", &reply.id), ("token", &reply.token), ("command", &reply.command), ("expires_at", &reply.expires_at)]
    {
        deed.extra.insert(key.to_owned(), Value::String(value.clone()));
    }
    deed.extra.insert("role".to_owned(), Value::String(role.to_owned()));
    let who = if args.uses == 1 { format!("one {role}") } else { format!("{} machines ({role})", args.uses) };
    let places = if matches!(args.role, JoinRole::Front) {
        format!("On the machine that joins:\n\n  {}", command!("sudo posthousectl front add"))
    } else {
        let setup = command!("sudo posthouse setup --join");
        // As in the service's command, the arguments have only a token that they use up.
        let for_scripts = if args.uses == 1 { setup.clone().value(&reply.token) } else { setup.clone() };
        deed.extra.insert("setup_command".to_owned(), Value::String(for_scripts.to_string()));
        format!(
            "On a new machine with the packages:\n\n  {setup}\n\n\
             On a machine that has its node file already:\n\n  {}",
            command!("sudo posthousectl node add")
        )
    };
    deed.more = format!(
        "for {who}, until {}. {places}\n\nThe command asks for this token, which is shown once:\n\n  {}\n",
        short_time(&reply.expires_at),
        reply.token
    );
    deed.instead = args.print_command.then(|| format!("{}\n", reply.command));
    let written = WriteReply { revision: reply.revision, changed: true, ..WriteReply::default() };
    finish(console, &mut client, &args.write, written, deed).await
}

async fn tokens(client: &mut Client) -> Result<Vec<JoinToken>, Failure> {
    Ok(client.read(rpc::ListJoinTokens, &ListRequest::default()).await?.tokens)
}

async fn list_tokens(console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let reply = client.read(rpc::ListJoinTokens, &ListRequest::default()).await?;
    console.out.list("cluster-join-token-list", &reply, "tokens", "id", || {
        let mut rows = Rows::new(&["ID", "ROLE", ">USES LEFT", "EXPIRES", "CREATED BY"]);
        for token in &reply.tokens {
            rows.push([
                token.id.clone(),
                token.role.clone(),
                token.uses_left.to_string(),
                due(&token.expires_at),
                token.created_by.clone(),
            ]);
        }
        rows
    })?;
    Ok(Exit::Done)
}

async fn revoke_token(args: RevokeArgs, console: &Console) -> Result<Exit, Failure> {
    let request = NameRequest { name: args.id.clone(), options: Some(args.write.options(false)) };
    let mut client = console.client().await?;
    match client.write(rpc::RevokeJoinToken, &request).await {
        Ok(reply) => {
            let deed = Deed::new("cluster-join-token-revoke", JOIN_TOKEN.name, &args.id, "revoked");
            finish(console, &mut client, &args.write, reply, deed).await
        }
        Err(failure) => {
            let names = async { Ok(tokens(&mut client).await?.into_iter().map(|token| token.id).collect::<Vec<_>>()) };
            Err(suggest(JOIN_TOKEN, failure, &args.id, names).await)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use posthouse_proto::v1::Member;

    #[test]
    fn numbers_of_an_unreachable_member_are_unknown() {
        let reply = ClusterStatusReply {
            members: vec![Member { name: "n1".into(), lag: 0, ..Member::default() }],
            ..ClusterStatusReply::default()
        };
        let text = members(&reply).render(false, "");
        assert!(text.contains("unreachable") && !text.contains(" 0"), "{text}");
    }
}
