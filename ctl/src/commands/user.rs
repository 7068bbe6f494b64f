//! `user` and `api-token`: people and scripts that manage the cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use posthouse_client::advice;
use posthouse_client::parse;
use posthouse_client::words::logins;
use posthouse_policy::advice::{WarningKind, command};
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    CreateConsoleLinkRequest, ListAdministratorsReply, ListRequest, NameRequest, PutAdministratorReply,
    PutAdministratorRequest, Warning, WriteOptions, WriteReply,
};
use serde_json::json;

use super::shared::noun::{Noun, suggest};
use crate::client::Client;
use crate::console::{Console, NODE_SOCKET};
use crate::context::{Context, Contexts};
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Rows, due, or_dash};
use crate::secret_files::new_file::{NewFile, unwritable};

/// `user …`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// List administrators and tokens
    List,
    /// Show one administrator
    Show { name: String },
    /// Add an administrator, and write a file that gives them access
    Add(AddArgs),
    /// Print a link with which a person sets a password for the console
    Invite(InviteArgs),
    /// Change the role or the end of an administrator's access; what they have made above a lower role ends
    Set(SetArgs),
    /// Refuse an administrator until they are enabled again, and end the access that stems from them
    Disable(WithdrawArgs),
    /// Admit a disabled administrator again
    Enable(NamedArgs),
    /// Remove an administrator; their access ends at once, with the access that stems from them
    #[command(visible_alias = "delete")]
    #[command(before_help = "Examples:
  posthousectl user remove anna --dry-run       # names what would end with her
  posthousectl user remove anna
  posthousectl user remove anna --keep-access   # her tokens keep working

The tokens, invitations and certificates that she has made end too, and so do the passwords that were set with her
invitations. Logins of devices and receivers of alerts are named, and stay.")]
    Remove(WithdrawArgs),
}

/// `api-token …`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// List tokens
    List,
    /// Create a token for a script, and write a file that gives it access
    Create(TokenArgs),
    /// Remove a token, and end the access that stems from it
    #[command(visible_alias = "delete")]
    Remove(WithdrawArgs),
}

/// What an administrator may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Role {
    /// read everything except the text of messages, SMTP dialogues and the audit log
    Viewer,
    /// also retry one message, and add one address to the connectors in helpdesk_connectors
    Helpdesk,
    /// also drain nodes, change the queue, sessions and ranges, and read messages
    Operator,
    /// everything
    Admin,
}

/// Options of `user add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl user add anna --role operator
  posthousectl context add mail --from-file anna.toml

The second command is for anna, on her machine. The file has her private key; the cluster keeps no copy.")]
pub(crate) struct AddArgs {
    name: String,
    /// What they may do
    #[arg(long, value_enum)]
    role: Role,
    /// When the access ends: 90d, 2027-12-31 or never [default: never]
    #[arg(long, value_name = "TIME", value_parser = parse::lifetime)]
    expires: Option<Duration>,
    /// File to write [default: NAME.toml]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `user invite`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl user invite first.last@corp.example --role helpdesk
  posthousectl user invite anna   # she has forgotten her password
  posthousectl user invite anna --end-password   # her password has leaked

The link works once, within 24 hours. The new password ends the person's other sign-ins.")]
pub(crate) struct InviteArgs {
    name: String,
    /// What they may do; needed for a new person
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// End their present password and their sessions now, and not when the link is used
    #[arg(long)]
    end_password: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `console`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl console
  sudo posthousectl console --user admin   # on a node, for any person

The link works once, within 5 minutes. For a person without posthousectl: posthousectl user invite")]
pub(crate) struct ConsoleArgs {
    /// The person to sign in as; only on the local socket of a node [default: you]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    user: String,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `api-token create`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl api-token create monitoring --expires 365d
  posthousectl api-token create acme --certificate public --expires never
  posthousectl context add mail --from-file monitoring.toml

For the JSON API and gRPC, the token in the file belongs into the header \"authorization: Bearer TOKEN\". To revoke it:
posthousectl user remove NAME")]
pub(crate) struct TokenArgs {
    name: String,
    /// What the script may do
    #[arg(long, value_enum, default_value = "viewer")]
    role: Role,
    /// Instead of a role: the script may replace this certificate with tls import, and do nothing else
    #[arg(long, value_name = "NAME", conflicts_with = "role", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    certificate: Option<String>,
    /// When the access ends: 90d, 2027-12-31 or never
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = parse::lifetime)]
    expires: Duration,
    /// File to write [default: NAME.toml]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `user set`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl user set anna --role admin
  posthousectl user set anna --expires 90d")]
pub(crate) struct SetArgs {
    name: String,
    /// What they may do
    #[arg(long, value_enum, required_unless_present_any = ["expires", "cascade"])]
    role: Option<Role>,
    /// When the access ends: 90d, 2027-12-31 or never
    #[arg(long, value_name = "TIME", value_parser = parse::lifetime)]
    expires: Option<Duration>,
    #[command(flatten)]
    write: WithdrawFlags,
}

/// A name, and the flags of a change that takes a right away.
#[derive(Debug, Args)]
pub(crate) struct WithdrawArgs {
    name: String,
    #[command(flatten)]
    write: WithdrawFlags,
}

#[derive(Debug, Args)]
struct WithdrawFlags {
    /// Keep the tokens, invitations, certificates and passwords that stem from them
    #[arg(long)]
    keep_access: bool,
    /// End their sessions and all that stems from them, also if they keep their role or were removed earlier
    #[arg(long, conflicts_with = "keep_access")]
    cascade: bool,
    #[command(flatten)]
    write: WriteFlags,
}

impl WithdrawFlags {
    fn options(&self) -> WriteOptions {
        WriteOptions { cascade: self.cascade, keep_access: self.keep_access, ..self.write.options(false) }
    }
}

/// A name and the flags of a change.
#[derive(Debug, Args)]
pub(crate) struct NamedArgs {
    name: String,
    #[command(flatten)]
    write: WriteFlags,
}

const USER: Noun = Noun { name: "user", missing: code::USER_NOT_FOUND, list: "user list" };

pub(crate) async fn run(command: UserCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        UserCommand::List => list(console, &users(&mut console.client().await?).await?),
        UserCommand::Show { name } => {
            let all = users(&mut console.client().await?).await?.administrators;
            console.out.show("user-show", &USER.find(all, &name, |user| &user.name)?, "name")?;
            Ok(Exit::Done)
        }
        UserCommand::Add(AddArgs { name, role, expires, out, write }) => {
            let request =
                PutAdministratorRequest { new_certificate: true, ..request(&name, Some(role), expires, &write) };
            create(console, "user-add", request, out, &write).await
        }
        UserCommand::Invite(InviteArgs { name, role, end_password: ends_password, write }) => {
            let role = role.as_ref().map(parse::word).unwrap_or_default();
            let request =
                CreateConsoleLinkRequest { user: name, is_invitation: true, role, ends_password, options: None };
            link(console, "user-invite", request, &write).await
        }
        UserCommand::Set(SetArgs { name, role, expires, write: flags }) => {
            let options = Some(flags.options());
            let request = PutAdministratorRequest { options, ..request(&name, role, expires, &flags.write) };
            change(console, "user-set", request, "changed", &flags.write).await
        }
        UserCommand::Disable(WithdrawArgs { name, write: flags }) => {
            let options = Some(flags.options());
            let request = PutAdministratorRequest { name, disabled: Some(true), options, ..Default::default() };
            change(console, "user-disable", request, "disabled", &flags.write).await
        }
        UserCommand::Enable(NamedArgs { name, write }) => {
            let request = PutAdministratorRequest { disabled: Some(false), ..request(&name, None, None, &write) };
            change(console, "user-enable", request, "enabled", &write).await
        }
        UserCommand::Remove(WithdrawArgs { name, write }) => remove(console, &name, &write).await,
    }
}

pub(crate) async fn run_token(command: TokenCommand, console: &Console) -> Result<Exit, Failure> {
    let tokens = async || {
        users(&mut console.client().await?).await.map(|mut all| {
            all.administrators.retain(|one| one.has_token);
            all
        })
    };
    let TokenArgs { name, role, certificate, expires, out, write } = match command {
        TokenCommand::Create(args) => args,
        TokenCommand::List => return list(console, &tokens().await?),
        TokenCommand::Remove(WithdrawArgs { name, write }) => {
            Noun { name: "token", list: "api-token list", ..USER }.find(
                tokens().await?.administrators,
                &name,
                |one| &one.name,
            )?;
            return remove(console, &name, &write).await;
        }
    };
    let mut request = request(&name, Some(role), Some(expires), &write);
    if certificate.is_some() {
        // An older node refuses this word, where it would ignore the certificate and make a viewer.
        "certificate".clone_into(&mut request.role);
    }
    let request = PutAdministratorRequest { new_token: true, certificate: certificate.unwrap_or_default(), ..request };
    create(console, "api-token-create", request, out, &write).await
}

pub(crate) async fn run_console(args: ConsoleArgs, console: &Console) -> Result<Exit, Failure> {
    link(console, "console", CreateConsoleLinkRequest { user: args.user, ..Default::default() }, &args.write).await
}

/// Prints a link to the console, alone on standard output.
async fn link(
    console: &Console,
    schema: &'static str,
    request: CreateConsoleLinkRequest,
    write: &WriteFlags,
) -> Result<Exit, Failure> {
    let request = CreateConsoleLinkRequest { options: Some(write.options(false)), ..request };
    // Only the local socket may name a person, and root on the first node also has a context.
    let is_local = !request.is_invitation
        && !request.user.is_empty()
        && (console.global.context.is_none() && console.global.endpoint.is_empty())
        && Path::new(NODE_SOCKET).exists();
    let mut client = if is_local { console.local_client(NODE_SOCKET)? } else { console.client().await? };
    let reply = client.write(rpc::CreateConsoleLink, &request).await?;
    let mut deed = Deed::new(schema, USER.name, &reply.user, "given a link");
    deed.extra.extend([("url".to_owned(), json!(reply.url)), ("expires_at".to_owned(), json!(reply.expires_at))]);
    if !write.dry_run && !console.out.format.is_json() {
        let purpose = if request.is_invitation { "sets the password of" } else { "signs in" };
        output::note(&format!(
            "This link {purpose} {}. It works once, and expires {}.",
            reply.user,
            due(&reply.expires_at)
        ));
        deed.instead = Some(format!("{}\n", reply.url));
    }
    finish(console, &mut client, write, reply.written.unwrap_or_default(), deed).await
}

fn request(name: &str, role: Option<Role>, expires: Option<Duration>, write: &WriteFlags) -> PutAdministratorRequest {
    PutAdministratorRequest {
        name: name.to_owned(),
        role: role.as_ref().map(parse::word).unwrap_or_default(),
        expires_in_secs: expires.map(|time| time.as_secs()),
        options: Some(write.options(false)),
        ..PutAdministratorRequest::default()
    }
}

async fn users(client: &mut Client) -> Result<ListAdministratorsReply, Failure> {
    client.read(rpc::ListAdministrators, &ListRequest::default()).await
}

async fn with_suggestion(client: &mut Client, failure: Failure, name: &str) -> Failure {
    let names = async { Ok(users(client).await?.administrators.into_iter().map(|user| user.name).collect::<Vec<_>>()) };
    suggest(USER, failure, name, names).await
}

fn list(console: &Console, reply: &ListAdministratorsReply) -> Result<Exit, Failure> {
    console.out.list("user-list", reply, "administrators", "name", || {
        let mut rows =
            Rows::new(&["NAME", "ROLE", "STATE", "LOGIN", "EXPIRES", "+>SIGN-INS", "+CREATED BY", "+>REVISION"]);
        for user in &reply.administrators {
            rows.push([
                user.name.clone(),
                format!("{} {}", user.role, user.certificate).trim_end().to_owned(),
                user.state.clone(),
                or_dash(&logins(user)),
                if user.expires_at.is_empty() { "never".to_owned() } else { due(&user.expires_at) },
                user.sessions.len().to_string(),
                user.created_by.clone(),
                user.revision.to_string(),
            ]);
        }
        rows
    })?;
    Ok(Exit::Done)
}

/// Creates the access and writes its file. The file is created first, because the cluster gives the key only once.
async fn create(
    console: &Console,
    schema: &'static str,
    request: PutAdministratorRequest,
    out: Option<PathBuf>,
    write: &WriteFlags,
) -> Result<Exit, Failure> {
    let name = request.name.clone();
    let path = out.unwrap_or_else(|| PathBuf::from(format!("{name}.toml")));
    let file = (!write.dry_run).then(|| NewFile::create(&path)).transpose()?;
    let mut client = console.client().await?;
    let request = PutAdministratorRequest { create: true, ..request };
    let reply = client.write(rpc::PutAdministrator, &request).await?;
    if let Some(file) = file {
        file.write(&context(&reply)?).map_err(|error| unwritable(&path, &error))?;
    }
    let mut deed = Deed::new(schema, USER.name, &name, "added");
    deed.extra.insert("role".to_owned(), json!(reply.role));
    deed.extra.insert("file".to_owned(), json!(path));
    if !write.dry_run {
        deed.more = access(&name, &path);
    }
    finish(console, &mut client, write, reply.written.unwrap_or_default(), deed).await
}

fn access(name: &str, path: &Path) -> String {
    format!(
        "{} gives access as {name}; the cluster keeps no copy of the key. To use it:\n\n  {}\n",
        path.display(),
        command!("posthousectl context add NAME --from-file", path.display())
    )
}

/// The text of the file.
fn context(reply: &PutAdministratorReply) -> Result<String, Failure> {
    let context = Context {
        cluster: reply.cluster.clone(),
        endpoints: reply.endpoints.clone(),
        members: Vec::new(),
        ca: reply.ca_pem.clone(),
        cert: reply.cert_pem.clone(),
        key: reply.key_pem.clone(),
        token: reply.token.clone(),
    };
    Contexts::with_one(&reply.cluster, context).to_text()
}

async fn change(
    console: &Console,
    schema: &'static str,
    mut request: PutAdministratorRequest,
    done: &'static str,
    write: &WriteFlags,
) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let options = request.options.take().unwrap_or_default();
    let dry_run = async |options| {
        let trial = PutAdministratorRequest { options: Some(options), ..request.clone() };
        client.write(rpc::PutAdministrator, &trial).await.ok()?.written
    };
    let may_end_access = request.expires_in_secs.is_none();
    request.options = Some(review(console, &request.name, options, may_end_access, dry_run).await?);
    match client.write(rpc::PutAdministrator, &request).await {
        Ok(reply) => {
            let deed = Deed::new(schema, USER.name, &request.name, done);
            finish(console, &mut client, write, reply.written.unwrap_or_default(), deed).await
        }
        Err(failure) => Err(with_suggestion(&mut client, failure, &request.name).await),
    }
}

async fn remove(console: &Console, name: &str, flags: &WithdrawFlags) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let request = |options| NameRequest { name: name.to_owned(), options: Some(options) };
    let dry_run = async |options| client.write(rpc::DeleteAdministrator, &request(options)).await.ok();
    let options = review(console, name, flags.options(), true, dry_run).await?;
    match client.write(rpc::DeleteAdministrator, &request(options)).await {
        Ok(reply) => {
            let deed = Deed::new("user-remove", USER.name, name, "removed");
            finish(console, &mut client, &flags.write, reply, deed).await
        }
        Err(failure) => Err(with_suggestion(&mut client, failure, name).await),
    }
}

/// Tries a change of an administrator, and asks the questions that it needs. Returns the options for the change, which
/// itself reports a refusal.
async fn review(
    console: &Console,
    name: &str,
    mut options: WriteOptions,
    may_end_access: bool,
    mut dry_run: impl AsyncFnMut(WriteOptions) -> Option<WriteReply>,
) -> Result<WriteOptions, Failure> {
    let mut warnings_of = async |options: WriteOptions| {
        let tried = dry_run(WriteOptions { dry_run: true, ..options }).await;
        tried.map(|tried| advice::of_change(&tried)).unwrap_or_default()
    };
    let stays = |warnings: &[Warning]| warnings.iter().any(|warning| advice::is(warning, WarningKind::AccessStays));
    let mut warnings = warnings_of(options.clone()).await;
    // A node of 0.5.0 ends the access only with `cascade`.
    if may_end_access && !options.keep_access && stays(&warnings) {
        options.cascade = true;
        warnings = warnings_of(options.clone()).await;
    }
    if options.dry_run {
        return Ok(options);
    }

    let what = format!("changing user \"{name}\"");
    let derived = warnings.iter().filter(|warning| advice::is_lasting_access(warning));
    let lines: Vec<String> = derived.map(|warning| format!("  {}", warning.text)).collect();
    if console.asks() && !lines.is_empty() && !stays(&warnings) {
        console
            .confirm(&what, &format!("this also ends access that --keep-access would keep:\n{}", lines.join("\n")))?;
    }
    if let Some(warning) = warnings.iter().find(|warning| advice::is(warning, WarningKind::NoAdmin)) {
        console.confirm(&what, &warning.text)?;
    }
    Ok(options)
}
