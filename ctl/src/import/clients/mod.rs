//! `import clients`: who uses the old server, from its logs. `files` reads them line by line; `tracking`, `protocol`,
//! `iis` and `postfix` make messages of the lines; `inventory` sums these up by client address; `check` asks the cluster
//! about each client. Every table has a limit (`bounds`), so logs of any size need bounded memory.

mod advice;
mod bounds;
mod check;
mod client;
mod damage;
mod exchange_log;
mod files;
mod iis;
mod inventory;
mod message;
mod postfix;
mod protocol;
mod report;
mod syslog;
mod tracking;

use std::path::PathBuf;

use clap::Args;
use posthouse_client::{parse, range_list};
use posthouse_policy::connector::RemoteIpRange;

use self::check::Checker;
use self::inventory::{Inventory, Scope};
use self::message::OwnDomains;
use self::report::Report;
use crate::console::Console;
use crate::error::{Exit, Failure};

/// Options of `import clients`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl import clients ex01/ ex02/ --domain corp.example
  posthousectl import clients /var/log/mail.log* --out clients.csv
  posthousectl import clients MSGTRK*.LOG RECV*.LOG --check

It reads Exchange's message tracking (MSGTRK*.LOG) and receive protocol logs (RECV*.LOG), and the logs of IIS and Postfix, also as .gz or UTF-16. Give the logs of all servers, for 35 days or more. Of Exchange's logs, only the protocol log shows logins and TLS.

Nothing is changed, and only --check needs a cluster. Exits 1 if a client would be refused or is missing in the list.")]
pub(crate) struct ClientsArgs {
    /// Log files, or folders with them; - reads standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Show the clients that this cluster would refuse, and the command for each
    #[arg(long)]
    check: bool,
    /// A domain of your own, for counting recipients inside and outside; *.corp.example includes subdomains. --check
    /// adds the accepted domains
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',', value_parser = message::domain)]
    domain: Vec<String>,
    /// Only clients in these networks of yours
    #[arg(long, value_name = "RANGE", value_delimiter = ',', value_parser = range)]
    client_ip: Vec<RemoteIpRange>,
    /// Only use since this time: 7d, or 2026-12-21 in UTC
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Also write all clients, with all columns, to this CSV file
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// The connector that the commands of --check add clients to, so that they may relay [default: the only one that
    /// fits, or else a new one]
    #[arg(long, value_name = "NAME", requires = "check")]
    connector: Option<String>,
    /// Do not check these clients, because you have updated or removed them; the old logs do not show that
    #[arg(long, value_name = "RANGE", value_delimiter = ',', value_parser = range, requires = "check")]
    settled: Vec<RemoteIpRange>,
    /// Leave out damaged lines and count them, instead of stopping at the first; exit with 0 although lines or files
    /// were left out
    #[arg(long)]
    skip_damaged: bool,
}

fn range(text: &str) -> Result<RemoteIpRange, String> {
    range_list::range(text).map(|parsed| parsed.range)
}

pub(super) async fn run(args: ClientsArgs, console: &Console) -> Result<Exit, Failure> {
    // Not by the parser of the command line, which would ask a cluster for its time zone.
    let since = args.since.as_deref().map(parse::past).transpose();
    let since = since.map_err(|cause| Failure::usage("--since is not a time", cause, "--since 7d"))?;
    let mut domains = OwnDomains(args.domain);
    // First, because reading the logs can take minutes.
    let checker = match args.check {
        true => Some(Checker::connect(console, &mut domains, args.connector).await?),
        false => None,
    };
    let mut inventory = Inventory::new(Scope { domains, ranges: args.client_ip, since });
    let (notes, has_gaps) = files::read(&args.files, args.out.as_deref(), args.skip_damaged, &mut inventory)?;
    let summary = inventory.finish();
    let findings = match checker {
        Some(checker) => Some(checker.check(&summary, &args.settled).await?),
        None => None,
    };
    let report = Report::new(&summary, findings, notes, has_gaps);
    if let Some(path) = &args.out {
        report.write_csv(path)?;
    }
    report.print(console)?;
    Ok(if report.is_fine(args.skip_damaged) { Exit::Done } else { Exit::No })
}
