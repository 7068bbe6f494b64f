//! `import`: the configuration of Exchange, Postfix or IIS as files for `diff -f` and `apply -f`. It reads what these
//! programs export, and asks no cluster. `clients` reads their logs instead.

mod clients;
mod report;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use posthouse_import::exports::{self, Export, Product, Source};

use self::report::Report;
use crate::config_files::imported::write_files;
use crate::console::Console;
use crate::error::{Exit, Failure};

/// `import …`.
#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Receive connectors of Exchange, with the rights of their clients
    Exchange(ExchangeArgs),
    /// Networks, domains, routes and aliases of Postfix
    Postfix(PostfixArgs),
    /// The SMTP service of IIS 6, which Windows Server had until 2022
    IisSmtp(IisArgs),
    /// List who uses the old server, from the logs of Exchange or Postfix
    Clients(clients::ClientsArgs),
}

/// Options of `import exchange`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl import exchange connectors.xml rights.xml domains.xml
  posthousectl import exchange *.xml --prefer EX01 --out relay.d/

To export these files, in Exchange's shell:
  Get-ReceiveConnector | Export-Clixml connectors.xml
  Get-ReceiveConnector | Get-ADPermission | Where-Object ExtendedRights |
    Export-Clixml rights.xml
  Get-AcceptedDomain | Export-Clixml domains.xml
  Get-SendConnector | Export-Clixml sending.xml

JSON, CSV and lists on the screen are read too. Without the rights, no connector relays for clients without a login.")]
pub(crate) struct ExchangeArgs {
    /// Exported files, of any number of servers
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Another exported file, with the rights of the connectors
    #[arg(long, value_name = "FILE")]
    permissions: Vec<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Options of `import postfix`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl import postfix mx1/postconf.txt --out relay.d/
  posthousectl import postfix mx1/main.cf mx2/main.cf --prefer mx1 --out relay.d/

To export the parameters, on the server:
  postconf -nx > postconf.txt
  postconf -x myhostname mydomain mynetworks >> postconf.txt

Copy the tables that the file names, such as transport, into its directory: the text files, not .db or .lmdb.")]
pub(crate) struct PostfixArgs {
    /// Output of postconf -nx, or main.cf; one for each server
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Directory of the tables [default: that of the file]
    #[arg(long, value_name = "DIR")]
    tables: Option<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Options of `import iis-smtp`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl import iis-smtp MetaBase.xml --out relay.d/
  posthousectl import iis-smtp web1/MetaBase.xml web2/MetaBase.xml --prefer WEB1

The file is in the folder System32/inetsrv of Windows. An export of the WMI classes IIsSmtpServerSetting and IIsIPSecuritySetting is read too. The output of adsutil.vbs is not, because it lacks the relay list.")]
pub(crate) struct IisArgs {
    /// MetaBase.xml, or an export from WMI; one for each server
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Options of every import.
#[derive(Debug, Args)]
struct OutputFlags {
    /// Write the files into this directory; those of an earlier import are replaced
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Where the servers differ, use what this one has; all: keep the connectors and ranges of every server
    #[arg(long, value_name = "SERVER", value_delimiter = ',')]
    prefer: Vec<String>,
}

/// Runs `import`.
///
/// # Errors
/// When a file cannot be read for certain, or the directory cannot be written.
pub(crate) async fn run(command: ImportCommand, console: &Console) -> Result<Exit, Failure> {
    let (product, files, tables, output) = match command {
        ImportCommand::Clients(args) => return clients::run(args, console).await,
        ImportCommand::Exchange(ExchangeArgs { files, permissions, output }) => {
            (Product::Exchange, [files, permissions].concat(), None, output)
        }
        ImportCommand::Postfix(PostfixArgs { files, tables, output }) => (Product::Postfix, files, tables, output),
        ImportCommand::IisSmtp(IisArgs { files, output }) => (Product::Iis, files, None, output),
    };
    let (found, objects) = exports::read(&Export { product, source: Source::Disk, files, tables }, &output.prefer)?;
    let mut report = Report { found, files: Vec::new(), directory: None };
    if let Some(directory) = output.out.filter(|_| report.found.decided) {
        report.files = write_files(&directory, &objects, report.markdown())?;
        report.directory = Some(directory);
    }
    report.print(console)?;
    Ok(if report.found.decided { Exit::Done } else { Exit::No })
}
