//! `directory`: Active Directory and other LDAP servers, whose accounts log in with their own passwords.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use posthouse_client::setting_flags::Given;
use posthouse_policy::credential::Directory as StoredDirectory;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    Directory, DirectoryAccount, DirectoryAccountsRequest, ListRequest, NameRequest, PutDirectoryRequest,
    TestChangeRequest, TestRequest,
};

use crate::commands::route::authorities_in;
use crate::commands::shared::messages::recipients;
use crate::commands::shared::noun::Noun;
use crate::commands::shared::tested;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{Cell, Rows, Tone, ago, due, or_dash};
use crate::secret_files::password_file::secret_in;

const DIRECTORY: Noun = Noun { name: "directory", missing: "PH-DIR-001", list: "directory list" };
/// More time for a call in which a node asks servers that may be silent.
pub(crate) const SERVERS_TIME: Duration = Duration::from_secs(25);

/// `directory …`.
#[derive(Debug, Subcommand)]
pub(crate) enum DirectoryCommand {
    /// List directories
    List,
    /// Show one directory, without its password
    Show { name: String },
    /// Add a directory; it is asked before it is stored
    #[command(
        visible_alias = "create",
        mut_arg("servers", |arg| arg.required(true)),
        mut_arg("user", |arg| arg.required(true)),
        mut_arg("password_file", |arg| arg.required(true)),
        mut_arg("offline_for_secs", |arg| arg.required(true)),
        before_help = "Examples:
  posthousectl directory add corp --server ldaps://dc1.corp.example --tls-ca-file corp-ca.pem --user svc-posthouse@corp.example --password-file secret --offline-for 72h
  posthousectl credential create printers --directory corp --group SMTP-Relay --own-addresses

With --offline-for, the cluster stores hashes of the passwords of accounts that have logged in. 72h lasts over a weekend."
    )]
    Add(PutArgs),
    /// Change a directory; other settings stay as they are
    Set(PutArgs),
    /// Try every server from every node, and read all cached accounts anew
    Test { name: String },
    /// List the accounts that have logged in
    Accounts { name: String },
    /// Remove accounts from the cache; each needs the directory for its next login
    Forget {
        name: String,
        /// User name of the account [default: all]
        #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
        account: String,
        #[command(flatten)]
        write: WriteFlags,
    },
    /// Remove a directory that no credential names
    #[command(visible_alias = "delete")]
    Remove {
        name: String,
        #[command(flatten)]
        write: WriteFlags,
    },
}

/// Options of `directory add` and `directory set`.
#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    name: String,
    #[command(flatten)]
    settings: Given<StoredDirectory>,
    /// File with the password of --user; - is standard input
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Authorities of the servers' certificates [default: those of the nodes' machines]
    #[arg(long, value_name = "FILE")]
    tls_ca_file: Option<OsString>,
    /// Try it from every node, and save nothing
    #[arg(long, conflicts_with = "dry_run")]
    test: bool,
    #[command(flatten)]
    write: WriteFlags,
}

pub(crate) async fn run(command: DirectoryCommand, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    client.set_timeout(console.global.timeout + SERVERS_TIME);
    let (write, reply, deed) = match command {
        DirectoryCommand::List | DirectoryCommand::Show { .. } => {
            let reply = client.read(rpc::ListDirectories, &ListRequest::default()).await?;
            match command {
                DirectoryCommand::Show { name } => {
                    console.out.show(
                        "directory-show",
                        &DIRECTORY.find(reply.directories, &name, |one| &one.name)?,
                        "name",
                    )?;
                }
                _ => console.out.list("directory-list", &reply, "directories", "name", || rows(&reply.directories))?,
            }
            return Ok(Exit::Done);
        }
        DirectoryCommand::Test { name } => {
            let request = TestRequest { name, this_node_only: false };
            let reply = client.write(rpc::TestDirectory, &request).await?;
            return tested::print(console, "directory-test", &reply);
        }
        DirectoryCommand::Accounts { name } => {
            let request = DirectoryAccountsRequest { directory: name, ..Default::default() };
            let reply = client.read(rpc::ListDirectoryAccounts, &request).await?;
            console.out.list("directory-accounts", &reply, "accounts", "user", || account_rows(&reply.accounts))?;
            return Ok(Exit::Done);
        }
        DirectoryCommand::Add(ref args) | DirectoryCommand::Set(ref args) => {
            let create = matches!(command, DirectoryCommand::Add(_));
            let tls_ca = args.tls_ca_file.as_ref().map(|file| authorities_in(file.as_ref())).transpose()?;
            let directory = Some(Directory { name: args.name.clone(), tls_ca, ..args.settings.message()? });
            let password = args.password_file.as_deref().map(secret_in).transpose()?;
            let request = PutDirectoryRequest { directory, create, password, options: Some(args.write.options(false)) };
            if args.test {
                return tested::unsaved(
                    console,
                    &mut client,
                    TestChangeRequest { directory: Some(request), ..Default::default() },
                )
                .await;
            }
            let reply = client.write(rpc::PutDirectory, &request).await?;
            let (schema, done) = if create { ("directory-add", "added") } else { ("directory-set", "changed") };
            (args.write.clone(), reply, Deed::new(schema, DIRECTORY.name, &args.name, done))
        }
        DirectoryCommand::Forget { name, account, write } => {
            if account.is_empty() && !write.dry_run {
                console.confirm(
                    "forgetting all accounts",
                    "no device of this directory logs in while its servers are away",
                )?;
            }
            let mut deed = Deed::new("directory-forget", "account", &account, "forgotten");
            if account.is_empty() {
                deed.object = format!("the accounts of directory \"{name}\"");
            }
            let request = DirectoryAccountsRequest { directory: name, account, options: Some(write.options(false)) };
            (write, client.write(rpc::ForgetDirectoryAccounts, &request).await?, deed)
        }
        DirectoryCommand::Remove { name, write } => {
            let request = NameRequest { name, options: Some(write.options(false)) };
            let reply = client.write(rpc::DeleteDirectory, &request).await?;
            (write, reply, Deed::new("directory-remove", DIRECTORY.name, &request.name, "removed"))
        }
    };
    finish(console, &mut client, &write, reply, deed).await
}

fn rows(directories: &[Directory]) -> Rows {
    let mut rows = Rows::new(&["NAME", "DOMAIN", "SERVERS", "OFFLINE FOR", ">ACCOUNTS", "+USER", "+>REVISION"]);
    for one in directories {
        let servers = one.servers.clone().unwrap_or_default().values;
        rows.push([
            one.name.as_str().into(),
            one.domain.as_str().into(),
            Cell::with_short(servers.join(", "), recipients(&servers)),
            humantime::format_duration(Duration::from_secs(one.offline_for_secs())).to_string().into(),
            one.accounts.to_string().into(),
            one.user().into(),
            one.revision.to_string().into(),
        ]);
    }
    rows
}

fn account_rows(accounts: &[DirectoryAccount]) -> Rows {
    let mut rows = Rows::new(&["ACCOUNT", "CREDENTIAL", "CONFIRMED", "CACHE ENDS", "+LOGGED IN", "+ADDRESSES"]);
    for one in accounts {
        rows.push([
            one.user.as_str().into(),
            or_dash(&one.credentials.join(", ")).into(),
            ago(&one.confirmed_at).into(),
            match one.offline_until.as_str() {
                "" => Cell::toned(Tone::Warning, "no password"),
                until => due(until).into(),
            },
            ago(&one.last_login).into(),
            or_dash(&one.addresses.join(", ")).into(),
        ]);
    }
    rows
}
