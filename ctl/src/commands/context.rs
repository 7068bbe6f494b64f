//! `context`: clusters that this account can reach. Keys are never shown.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use posthouse_import::pem_file;
use posthouse_policy::advice::command;
use posthouse_runtime::text_file;
use serde_json::{Value, json};

use crate::client::{Client, Target};
use crate::console::Console;
use crate::context::{Context, Contexts};
use crate::error::{Exit, Failure, code};
use crate::output::{self, Rows, or_dash};
use crate::token_context;

/// `context …`.
#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Add a cluster with its endpoints, its CA and an administrator's certificate
    Add(AddArgs),
    /// Make a context the current one
    Use { name: String },
    /// List contexts
    List,
    /// Show one context
    Show {
        /// Name [default: the current context]
        name: Option<String>,
    },
    /// Remove a context and its private key
    #[command(visible_alias = "delete")]
    Remove { name: String },
}

/// Options of `context add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl context add mail --from-file anna.toml
  posthousectl context add mail --endpoint n1.corp.example:7180 --token-file admin.token
  posthousectl context add mail --endpoint n1.corp.example:7180 --endpoint n2.corp.example:7180 --ca-file ca.pem --cert-file admin.pem --key-file admin.key

The file for --from-file is what an administrator got from: posthousectl user add")]
pub(crate) struct AddArgs {
    name: String,
    /// File with the whole context, as written by `user add` and `api-token create`
    #[arg(long, value_name = "FILE", conflicts_with_all = ["ca_file", "cert_file", "key_file"])]
    from_file: Option<PathBuf>,
    /// File with a token, such as that of join.admin_token_file; a member proves that it has the token and sends its CA
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from_file", "ca_file", "cert_file", "key_file"])]
    token_file: Option<PathBuf>,
    /// CA certificate of the cluster (PEM)
    #[arg(long, value_name = "FILE", required_unless_present_any = ["from_file", "token_file"])]
    ca_file: Option<PathBuf>,
    /// Certificate of the administrator (PEM)
    #[arg(long, value_name = "FILE", required_unless_present_any = ["from_file", "token_file"])]
    cert_file: Option<PathBuf>,
    /// Private key of the administrator (PEM)
    #[arg(long, value_name = "FILE", required_unless_present_any = ["from_file", "token_file"])]
    key_file: Option<PathBuf>,
}

/// Larger than any context.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(crate) async fn run(command: ContextCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        ContextCommand::Add(args) => add(&args, console).await,
        ContextCommand::Use { name } => {
            console.contexts()?.update(|contexts| {
                contexts.choose(Some(&name))?;
                contexts.current = Some(name.clone());
                Ok(())
            })?;
            done(console, "context-use", &name, "is current")
        }
        ContextCommand::List => list(console),
        ContextCommand::Show { name } => show(name.as_deref(), console),
        ContextCommand::Remove { name } => {
            console.confirm(&format!("removing context \"{name}\""), "its private key is deleted")?;
            console.contexts()?.update(|contexts| {
                if contexts.contexts.remove(&name).is_none() {
                    return Err(contexts.not_found(&name));
                }
                contexts.current.take_if(|current| *current == name);
                Ok(())
            })?;
            done(console, "context-remove", &name, "removed")
        }
    }
}

fn done(console: &Console, schema: &str, name: &str, what: &str) -> Result<Exit, Failure> {
    if console.out.format.is_json() {
        console.out.json(schema, &json!({"name": name}))?;
    } else {
        output::text(&format!("context \"{name}\" {what}\n"))?;
    }
    Ok(Exit::Done)
}

/// The context in a file that `user add` wrote.
fn from_file(path: &Path) -> Result<Context, Failure> {
    let refused = |cause: String| {
        let message = format!("{} is not a context", path.display());
        Failure::new(Exit::Invalid, code::FILE, message, cause, "use the file that posthousectl user add wrote")
    };
    let text = text_file::read_toml(path, FILE_BYTES_MAX).map_err(|error| match error.raw_os_error() {
        Some(_) => Failure::unreadable(path, &error),
        None => refused(error.to_string()),
    })?;
    let contexts: Contexts = toml::from_str(&text).map_err(|error| refused(error.message().to_owned()))?;
    let count = contexts.contexts.len();
    match contexts.contexts.into_values().next() {
        Some(context) if count == 1 => Ok(context),
        Some(_) | None => Err(refused(format!("it has {count} contexts and should have one"))),
    }
}

/// The context of the options.
fn from_options(args: &AddArgs, console: &Console) -> Result<Context, Failure> {
    if let Some(path) = &args.from_file {
        let mut context = from_file(path)?;
        if !console.global.endpoint.is_empty() {
            context.endpoints.clone_from(&console.global.endpoint);
        }
        return Ok(context);
    }
    type Reader = fn(&Path) -> Result<String, posthouse_client::InputError>;
    let pem = |path: &Option<PathBuf>, read: Reader| path.as_deref().map_or_else(|| Ok(String::new()), read);
    if console.global.endpoint.is_empty() {
        return Err(Failure::usage(
            "a context needs an endpoint",
            "it is the address of the cluster",
            "add --endpoint HOST:PORT for each member",
        ));
    }
    for text in &console.global.endpoint {
        Target::parse(text)?;
    }
    Ok(Context {
        cluster: String::new(),
        endpoints: console.global.endpoint.clone(),
        members: Vec::new(),
        ca: pem(&args.ca_file, pem_file::certificates)?,
        cert: pem(&args.cert_file, pem_file::certificates)?,
        key: pem(&args.key_file, pem_file::private_key)?,
        token: String::new(),
    })
}

async fn add(args: &AddArgs, console: &Console) -> Result<Exit, Failure> {
    let mut context = from_options(args, console)?;
    if let Some(file) = &args.token_file {
        context = token_context::complete(context, file, console.global.timeout).await?;
    }
    // Check the certificate and key now, not at the first call.
    Client::new(Vec::new(), Some(&context), console.global.timeout)?;
    console.contexts()?.update(|contexts| {
        // A script may repeat the command: the same token is no key that could be lost.
        if contexts.contexts.get(&args.name).is_some_and(|old| args.token_file.is_none() || old.token != context.token)
        {
            return Err(Failure::new(
                Exit::Conflict,
                code::CONTEXT_FILE,
                format!("context \"{}\" exists", args.name),
                "it may hold the only copy of a key",
                format!("choose another name, or first: {}", command!("posthousectl context remove", args.name)),
            ));
        }
        contexts.contexts.insert(args.name.clone(), context);
        contexts.current.get_or_insert_with(|| args.name.clone());
        Ok(())
    })?;
    done(console, "context-add", &args.name, "added")
}

/// A context as it may be shown.
fn shown(name: &str, context: &Context, current: bool) -> Value {
    json!({"name": name, "cluster": context.cluster, "endpoints": context.endpoints, "members": context.members,
           "current": current})
}

fn list(console: &Console) -> Result<Exit, Failure> {
    let contexts = console.contexts()?.load()?;
    let is_current = |name: &str| contexts.current.as_deref() == Some(name);
    let all: Vec<Value> =
        contexts.contexts.iter().map(|(name, context)| shown(name, context, is_current(name))).collect();
    console.out.list("context-list", &json!({"contexts": all}), "contexts", "name", || {
        let mut rows = Rows::new(&["", "NAME", "CLUSTER", "ENDPOINTS"]);
        for (name, context) in &contexts.contexts {
            rows.push(vec![
                if is_current(name) { "*" } else { "" }.to_owned(),
                name.clone(),
                or_dash(&context.cluster),
                or_dash(&context.endpoints.join(", ")),
            ]);
        }
        rows
    })?;
    Ok(Exit::Done)
}

fn show(name: Option<&str>, console: &Console) -> Result<Exit, Failure> {
    let contexts = console.contexts()?.load()?;
    let wanted = name.or(console.global.context.as_deref());
    let Some((name, context)) = contexts.choose(wanted)? else {
        return Err(Failure::new(
            Exit::NotFound,
            code::CONTEXT_MISSING,
            "no context is current",
            "none was selected",
            "posthousectl context use NAME",
        ));
    };
    let current = contexts.current.as_deref() == Some(name);
    console.out.show("context-show", &shown(name, context, current), "name")?;
    Ok(Exit::Done)
}
