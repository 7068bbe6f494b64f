//! `credential`: logins of devices and applications. A password comes from standard input, a file or a prompt, or the
//! cluster makes it. It is never a flag's value, because other users and the shell's history would see it.

pub(crate) mod directory;
pub(crate) mod flags;
mod spreadsheet;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use posthouse_client::parse;
use posthouse_policy::advice::command;
use posthouse_policy::credential::Credential as StoredCredential;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    Credential, ListCredentialsReply, ListRequest, NameRequest, PutCredentialReply, PutCredentialRequest, StringList,
    TestCredentialRequest,
};
use serde_json::Value;

use super::shared::dropped;
use super::shared::messages::recipients;
use super::shared::noun::{Noun, suggest};
use super::shared::usage::{note_missing, seen};
use crate::client::Client;
use crate::commands::shared::effects;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Cell, Format, Rows, Tone, due, or_dash, short_time};
use flags::{CreateArgs, CredentialFlags, Password, PasswordFlags, SecretFlags, request};

/// `credential …`.
#[derive(Debug, Subcommand)]
pub(crate) enum CredentialCommand {
    /// List logins with their last use
    List,
    /// Show one login, without its password
    Show { user: String },
    /// Create a login
    #[command(visible_alias = "add")]
    Create(CreateArgs),
    /// Change a login; other settings stay as they are
    Set(SetArgs),
    /// Set a new password; the old one works for a while
    Rotate(RotateArgs),
    /// Test the password of a login or of a directory's account, without sending mail
    Test(TestArgs),
    /// Enable a login
    Enable(NamedArgs),
    /// Disable a login, also in open sessions
    Disable(NamedArgs),
    /// Delete a login
    #[command(visible_alias = "remove")]
    Delete(NamedArgs),
}

/// Options of `credential set`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl credential set erp --sender erp@corp.example --expires 90d
  posthousectl credential set erp --expires never")]
pub(crate) struct SetArgs {
    user: String,
    #[command(flatten)]
    settings: CredentialFlags,
    #[command(flatten)]
    password: PasswordFlags,
    #[command(flatten)]
    secret: SecretFlags,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `credential rotate`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl credential rotate erp --generate
  posthousectl credential rotate erp --password-file secret --keep-old forever
  posthousectl credential rotate erp --finish")]
pub(crate) struct RotateArgs {
    user: String,
    #[command(flatten)]
    password: PasswordFlags,
    /// How long the old password works: a time, 0, or forever, which means until --finish [default: 7d]
    #[arg(long, value_name = "TIME", value_parser = keep_old, conflicts_with = "finish")]
    keep_old: Option<u64>,
    /// End the old password now
    #[arg(long, conflicts_with_all = ["generate", "password_stdin", "password_file", "scram"])]
    finish: bool,
    #[command(flatten)]
    secret: SecretFlags,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `credential test`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl credential test erp --password-file secret
  posthousectl credential test scanner@corp.example --client-ip 10.20.31.7 --connector submission")]
pub(crate) struct TestArgs {
    user: String,
    /// Read the password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
    /// Read the password from the first line of a file
    #[arg(long, value_name = "FILE", conflicts_with = "password_stdin")]
    password_file: Option<PathBuf>,
    /// Test as if from this client address
    #[arg(long, value_name = "IP", aliases = ["source", "from-ip"], default_value = "", hide_default_value = true)]
    client_ip: String,
    /// Test as if at this receive connector
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    connector: String,
}

/// Options of the commands that need a user name only.
#[derive(Debug, Args)]
pub(crate) struct NamedArgs {
    user: String,
    #[command(flatten)]
    write: WriteFlags,
}

const CREDENTIAL: Noun = Noun { name: "credential", missing: code::CREDENTIAL_NOT_FOUND, list: "credential list" };

pub(crate) async fn run(command: CredentialCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        CredentialCommand::List => list(console, &with_usage(&mut console.client().await?).await?),
        CredentialCommand::Show { user } => {
            let mut client = console.client_in_zone().await?;
            let user = user.trim().to_lowercase();
            let request = ListRequest { with_usage: true, user: user.clone() };
            let mut reply = client.read(rpc::ListCredentials, &request).await?;
            if reply.credentials.is_empty() {
                // The error names a similar login.
                reply = credentials(&mut client).await?;
            }
            let found = CREDENTIAL.find(reply.credentials, &user, |credential| &credential.user)?;
            show(console, &found)?;
            note_missing(console, reply.usage.as_ref());
            Ok(Exit::Done)
        }
        CredentialCommand::Create(args) => create(args, console).await,
        CredentialCommand::Set(args) => {
            let credential = args.settings.credential(&args.user)?;
            let password = args.password.read(false)?;
            let nothing = credential == (Credential { user: args.user.clone(), ..Credential::default() });
            if nothing && password == Password::Kept && args.secret.scram.is_none() {
                let fix = format!("{}; see --help", command!("posthousectl credential set", args.user, "--note TEXT"));
                return Err(Failure::usage("nothing to change", "no option was given", fix));
            }
            if console.asks() && !args.write.dry_run {
                let all = credentials(&mut console.client().await?).await?.credentials;
                let now = CREDENTIAL.find(all, &args.user.trim().to_lowercase(), |credential| &credential.user)?;
                let lines = dropped::dropped::<StoredCredential>(&credential, &now);
                dropped::confirm(console, &format!("changing credential \"{}\"", now.user), &lines)?;
            }
            let mut request = request(credential, password, &args.secret, &args.write);
            request.options = Some(args.write.options_at_risk(args.settings.accept_risk)?);
            put(console, request, &args.write, ("credential-set", "changed")).await
        }
        CredentialCommand::Rotate(args) => {
            let credential = Credential { user: args.user.clone(), ..Credential::default() };
            let password = if args.finish { Password::Kept } else { args.password.read(true)? };
            let mut request = request(credential, password, &args.secret, &args.write);
            (request.rotate, request.finish_rotation) = (!args.finish, args.finish);
            request.keep_old_secs = args.keep_old;
            let done = if args.finish { "finished its rotation" } else { "rotated" };
            let exit = put(console, request, &args.write, ("credential-rotate", done)).await?;
            if !args.finish && !args.write.dry_run && args.keep_old != Some(0) && !console.out.format.is_json() {
                output::note(&format!(
                    "The old password still works. To see until when: {}\nTo end it now: {}",
                    command!("posthousectl credential show", args.user),
                    command!("posthousectl credential rotate", args.user, "--finish")
                ));
            }
            Ok(exit)
        }
        CredentialCommand::Test(args) => test(args, console).await,
        CredentialCommand::Enable(args) => switch(args, console, true).await,
        CredentialCommand::Disable(args) => switch(args, console, false).await,
        CredentialCommand::Delete(args) => delete(args, console).await,
    }
}

async fn create(args: CreateArgs, console: &Console) -> Result<Exit, Failure> {
    if let Some(path) = &args.from_file {
        return spreadsheet::create(path, &args, console).await;
    }
    let credential = args.credential()?;
    // A certificate alone may prove who it is.
    let needed = credential.certificates.as_ref().is_none_or(|list| list.values.is_empty())
        && credential.directory.is_none()
        && credential.group.is_none();
    let password = args.password.read(needed)?;
    let mut request = request(credential, password, &args.secret, &args.write);
    request.create = true;
    request.options = Some(args.write.options_at_risk(args.settings.accept_risk)?);
    put(console, request, &args.write, ("credential-create", "created")).await
}

/// `7d`, `0`, or `forever`, as the cluster reads it.
fn keep_old(text: &str) -> Result<u64, String> {
    if ["forever", "unlimited"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(u64::MAX);
    }
    if text == "0" {
        return Ok(0);
    }
    parse::duration(text).map(|time| time.as_secs())
}

async fn test(args: TestArgs, console: &Console) -> Result<Exit, Failure> {
    let TestArgs { user, password_stdin, password_file, client_ip: source, connector } = args;
    let flags = PasswordFlags { password_stdin, password_file, generate: false };
    let Password::Given(password) = flags.read_once()? else { return Ok(Exit::No) };
    let mut client = console.client().await?;
    client.set_timeout(console.global.timeout + directory::SERVERS_TIME);
    let request = TestCredentialRequest { user: user.clone(), password, source, connector };
    let reply = match client.read(rpc::TestCredential, &request).await {
        Ok(reply) => reply,
        Err(failure) => return Err(suggest(CREDENTIAL, failure, &user, names(&mut client)).await),
    };
    if console.out.format.is_json() {
        console.out.json("credential-test", &reply)?;
    } else {
        let words = match (reply.ok, reply.old_password) {
            (true, _) if !reply.account.is_empty() => {
                format!(
                    "{user}: the password is right; {} sends by credential \"{}\"\n",
                    reply.account, reply.credential
                )
            }
            (true, false) => format!("{user}: the password is right\n"),
            (true, true) => format!("{user}: the password is right, but it is from before the rotation and will end\n"),
            (false, _) => format!("{user}: refused: {}\n", reply.reason),
        };
        output::text(&words)?;
        reply.warnings.iter().for_each(|warning| output::note(&format!("warning  {warning}")));
    }
    Ok(if reply.ok { Exit::Done } else { Exit::No })
}

async fn credentials(client: &mut Client) -> Result<ListCredentialsReply, Failure> {
    client.read(rpc::ListCredentials, &ListRequest::default()).await
}

/// All credentials with their last use on every node.
async fn with_usage(client: &mut Client) -> Result<ListCredentialsReply, Failure> {
    client.read(rpc::ListCredentials, &ListRequest { with_usage: true, ..Default::default() }).await
}

async fn names(client: &mut Client) -> Result<Vec<String>, Failure> {
    Ok(credentials(client).await?.credentials.into_iter().map(|credential| credential.user).collect())
}

async fn put(
    console: &Console,
    request: PutCredentialRequest,
    write: &WriteFlags,
    (schema, done): (&'static str, &'static str),
) -> Result<Exit, Failure> {
    let user = request.credential.as_ref().map(|credential| credential.user.clone()).unwrap_or_default();
    let mut client = console.client().await?;
    if console.asks() && !request.create && !write.dry_run {
        // The change itself reports a refusal.
        let tried = client.write(rpc::PutCredential, &effects::trial(console, &request)).await.unwrap_or_default();
        effects::confirm(console, &tried.write.unwrap_or_default(), &format!("changing credential \"{user}\""))?;
    }
    let reply = client.write(rpc::PutCredential, &request).await;
    let PutCredentialReply { write: written, generated_password } = match reply {
        Ok(reply) => reply,
        Err(failure) => return Err(suggest(CREDENTIAL, failure, &user, names(&mut client)).await),
    };
    let mut deed = Deed::new(schema, CREDENTIAL.name, &user, done);
    deed.extra.insert("user".to_owned(), Value::String(user.clone()));
    if !generated_password.is_empty() && !write.dry_run {
        if console.out.format == Format::Name {
            let again = command!("posthousectl credential set", user, "--generate");
            output::note(&format!("warning  -o name does not show the password; for a new one: {again}"));
        }
        deed.more = format!("password  {generated_password}\nIt is shown once; the cluster stores only its hash.\n");
        deed.extra.insert("password".to_owned(), Value::String(generated_password));
    }
    finish(console, &mut client, write, written.unwrap_or_default(), deed).await
}

async fn switch(args: NamedArgs, console: &Console, enabled: bool) -> Result<Exit, Failure> {
    let credential = Credential { user: args.user, enabled: Some(enabled), ..Credential::default() };
    let words = if enabled { ("credential-enable", "enabled") } else { ("credential-disable", "disabled") };
    let request = request(credential, Password::Kept, &SecretFlags::default(), &args.write);
    put(console, request, &args.write, words).await
}

async fn delete(args: NamedArgs, console: &Console) -> Result<Exit, Failure> {
    let NamedArgs { user, write } = args;
    let mut client = console.client().await?;
    let request = NameRequest { name: user.clone(), options: Some(write.options(false)) };
    if console.asks() {
        let what = format!("deleting credential \"{user}\"");
        effects::ask_first(console, &mut client, rpc::DeleteCredential, &request, &what).await?;
    }
    match client.write(rpc::DeleteCredential, &request).await {
        Ok(reply) => {
            let deed = Deed::new("credential-delete", CREDENTIAL.name, &user, "deleted");
            finish(console, &mut client, &write, reply, deed).await
        }
        Err(failure) => Err(suggest(CREDENTIAL, failure, &user, names(&mut client)).await),
    }
}

/// One credential: its settings, then a line for each valid password.
fn show(console: &Console, found: &Credential) -> Result<(), Failure> {
    if console.out.format.is_json() || console.out.format == Format::Name {
        console.out.show("credential-show", found, "user")?;
        return Ok(());
    }
    console.out.show("credential-show", &Credential { secrets: Vec::new(), ..found.clone() }, "user")?;
    let newest = found.secrets.iter().map(|secret| secret.id).max();
    for secret in &found.secrets {
        let until = match secret.expires_at.as_str() {
            "" if Some(secret.id) != newest => ", works until rotate --finish".to_owned(),
            "" => String::new(),
            at => format!(", works until {}", short_time(at)),
        };
        let age = if Some(secret.id) == newest { "" } else { ", the old one" };
        let scram = if secret.scram { ", with SCRAM-SHA-256 keys" } else { "" };
        output::text(&format!("password {}  set {}{age}{until}{scram}\n", secret.id, short_time(&secret.created_at)))?;
    }
    Ok(())
}

fn list(console: &Console, reply: &ListCredentialsReply) -> Result<Exit, Failure> {
    console.out.list("credential-list", reply, "credentials", "user", || {
        let mut rows = Rows::new(&[
            "USER",
            "SENDERS",
            "FROM",
            "EXPIRES",
            "LAST SEEN",
            "STATE",
            "+CONNECTORS",
            "+>LOGINS",
            "+FIRST SEEN",
            "+OWNER",
            "+NOTE",
            "+>REVISION",
        ]);
        for credential in &reply.credentials {
            rows.push([
                credential.user.as_str().into(),
                words(&Some(StringList { values: posthouse_client::words::senders(credential) }), "none"),
                words(&credential.source_ranges, "any"),
                due(credential.expires_at.as_deref().unwrap_or_default()).into(),
                seen(&credential.last_seen).into(),
                match (credential.enabled, credential.expired) {
                    (Some(false), _) => Cell::toned(Tone::Warning, "disabled"),
                    (_, true) => Cell::toned(Tone::Warning, "expired"),
                    _ if !credential.group().is_empty() => {
                        Cell::toned(Tone::Good, format!("group {}", credential.group()))
                    }
                    _ if credential.secrets.len() > 1 => Cell::toned(Tone::Good, "rotating"),
                    _ => Cell::toned(Tone::Good, "enabled"),
                },
                words(&credential.connectors, "all"),
                parse::grouped(credential.count).into(),
                seen(&credential.first_seen).into(),
                or_dash(credential.owner.as_deref().unwrap_or_default()).into(),
                or_dash(credential.note.as_deref().unwrap_or_default()).into(),
                credential.revision.to_string().into(),
            ]);
        }
        rows
    })?;
    note_missing(console, reply.usage.as_ref());
    Ok(Exit::Done)
}

/// The values, or the first and how many more where the terminal is narrow.
fn words(list: &Option<StringList>, none: &str) -> Cell {
    match list.as_ref().map(|list| list.values.as_slice()) {
        None | Some([]) => none.into(),
        Some(values) => Cell::with_short(values.join(", "), recipients(values)),
    }
}
