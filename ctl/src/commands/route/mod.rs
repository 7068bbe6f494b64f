//! `route`: send connectors, which decide where messages go.

pub(crate) mod login;
pub(crate) mod lookup;
mod preset;
mod refused;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use posthouse_proto::v1::{
    ListRoutesReply, NameRequest, PutRouteRequest, Route, StringList, TestRouteReply, TestRouteRequest,
};

use super::shared::messages::recipients;
use super::shared::noun::suggest;
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Cell, Rows, Tone, or_dash};
use crate::parse;
use crate::secret_files::pem_file;
use login::{LoginFlags, Secrets};
use lookup::{ROUTE, named, names, routes};
use preset::PresetFlags;
use refused::{ForgetArgs, RefusedArgs};

/// `route …`.
#[derive(Debug, Subcommand)]
pub(crate) enum RouteCommand {
    /// List routes
    List,
    /// Show one route
    Show {
        /// Name; * is default, and *.corp.example is corp.example
        route: String,
    },
    /// Add a route
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// Change a route; other settings stay as they are
    Set(SetArgs),
    /// Remove a route; messages without another route stay queued until they expire
    #[command(visible_alias = "delete")]
    Remove(RemoveArgs),
    /// Show the next hop of an address; --connect also logs in
    Test(TestArgs),
    /// Show what smart hosts refuse, so that clients are refused at once
    Refused(RefusedArgs),
    /// Forget what smart hosts refuse
    Forget(ForgetArgs),
}

/// TLS to the next hop.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum RouteTls {
    /// never
    Off,
    /// if the next hop offers it
    Opportunistic,
    /// always, with any certificate
    Required,
    /// always, with a valid certificate for the next hop's name
    Verified,
}

impl RouteTls {
    fn word(self) -> String {
        match self {
            Self::Off => "off",
            Self::Opportunistic => "opportunistic",
            Self::Required => "required",
            Self::Verified => "verified",
        }
        .to_owned()
    }
}

/// Settings of a route beside its address spaces and next hops.
#[derive(Debug, Args)]
pub(crate) struct RouteFlags {
    /// TLS to the next hop; if it fails, messages stay queued
    #[arg(long, value_enum)]
    tls: Option<RouteTls>,
    /// Whether TLS begins before the greeting: yes or no; empty: only on ports 465 and 2465
    #[arg(long, value_name = "BOOL", value_parser = on_connect)]
    tls_on_connect: Option<String>,
    #[command(flatten)]
    login: LoginFlags,
    /// Only for messages of these senders: ADDRESS, @DOMAIN or '*'; empty: any
    #[arg(long, alias = "from", value_name = "PATTERN", value_delimiter = ',')]
    senders: Option<Vec<String>>,
    /// Only for messages of these receive connectors; empty: any
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    connectors: Option<Vec<String>>,
    /// Cost; of the routes for an address space, one with --senders or --connectors comes first, then the cheapest
    #[arg(long, value_name = "N")]
    cost: Option<u32>,
    /// With --tls verified: another name that the certificate may have; empty: none
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    tls_names: Option<Vec<String>>,
    /// With --tls verified: PEM file with the trusted CAs; empty: those of the machine
    // clap's own parser of paths refuses an empty one.
    #[arg(long, value_name = "FILE", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    tls_ca_file: Option<PathBuf>,
    /// Client certificate, by name or `<I>issuer<S>subject`; empty: none
    #[arg(long, alias = "cert", value_name = "NAME")]
    tls_certificate_name: Option<String>,
    /// Messages per minute to one destination and per node, or unlimited
    #[arg(long, visible_alias = "rate", value_name = "N", value_parser = parse::limit)]
    rate_per_minute: Option<u32>,
    /// Open connections to one destination, per node
    #[arg(long, value_name = "N")]
    max_connections: Option<u32>,
    /// Messages per connection
    #[arg(long, value_name = "N")]
    max_messages_per_connection: Option<u32>,
    /// Messages per minute to one destination from all nodes together, or unlimited
    #[arg(long, value_name = "N", value_parser = parse::limit)]
    rate_per_minute_total: Option<u32>,
    /// Messages per hour to one destination from all nodes together, or unlimited
    #[arg(long, value_name = "N", value_parser = parse::limit)]
    rate_per_hour_total: Option<u32>,
    /// Open connections to one destination from all nodes together, or unlimited
    #[arg(long, value_name = "N", value_parser = parse::limit)]
    max_connections_total: Option<u32>,
    /// Recipients per message, or unlimited; the others follow in another copy
    #[arg(long, value_name = "N", value_parser = parse::limit)]
    max_recipients_per_message: Option<u32>,
    /// Connect from this address; at most one IPv4 and one IPv6; empty: the machine decides. A single one restricts the
    /// route to its family
    #[arg(long, alias = "source-address", value_name = "IP", value_delimiter = ',')]
    source_addresses: Option<Vec<String>>,
    /// Name in EHLO; empty: the node's name
    #[arg(long, value_name = "NAME")]
    fqdn: Option<String>,
    /// Send as this address, for providers that compare From with the login; names and replies are kept; empty: no
    /// change
    #[arg(long, value_name = "ADDRESS")]
    rewrite_from: Option<String>,
    /// With --mx, whether the certificates that a domain names by DANE are checked: yes or no; empty: the setting dane
    #[arg(long, value_name = "BOOL", value_parser = on_connect)]
    dane: Option<String>,
    /// Mailbox that gets a copy of every message that is accepted for the route; empty: none
    #[arg(long, value_name = "ADDRESS")]
    archive_to: Option<String>,
    /// Interval of the first 4 retries; 0 uses the node file, as in the next options
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    glitch_retry_interval: Option<Duration>,
    /// Interval of the next 6 retries
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    transient_failure_retry_interval: Option<Duration>,
    /// Interval of all later retries
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    message_retry_interval: Option<Duration>,
    /// Interval of all later retries if no next hop can be reached
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    outbound_connection_failure_retry_interval: Option<Duration>,
    /// Time until an undelivered message is returned
    #[arg(long, alias = "expire", value_name = "TIME", value_parser = parse::duration)]
    message_expiration_timeout: Option<Duration>,
    /// Time until the sender is notified that a message is delayed
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    delay_notification_timeout: Option<Duration>,
    /// Comment
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Whether the route is used
    #[arg(long, value_name = "BOOL", value_parser = parse::boolean)]
    enabled: Option<bool>,
}

/// Options of `route add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl route add '*' --to smarthost.corp.example:25
  posthousectl route add '*' --to a.corp.example=3 --to b.corp.example=1 --to standby.corp.example
  posthousectl route add '*' --to mail.provider.example:587 --tls verified --auth-user relay --auth-password-file pw
  posthousectl route add '*' --preset sendgrid --auth-password-file key
  posthousectl route add partner.example --mx --tls required
  posthousectl route add '*' --name scanners --connectors scanners --to archive.corp.example")]
pub(crate) struct AddArgs {
    /// Address space: *, corp.example, or *.corp.example with all subdomains
    #[arg(required = true, value_name = "DOMAIN")]
    patterns: Vec<String>,
    /// Smart host, with =WEIGHT for its share; repeat it for several. Those without a weight are tried last, in this
    /// order
    #[arg(
        long,
        required_unless_present_any = ["mx", "preset"],
        value_name = "HOST:PORT",
        alias = "smart-hosts",
        value_delimiter = ','
    )]
    to: Vec<String>,
    /// Deliver to the mail servers of the recipient's domain (MX records)
    #[arg(long, conflicts_with_all = ["to", "preset"])]
    mx: bool,
    #[command(flatten)]
    provider: PresetFlags,
    /// Name of the route [default: the first address space; that of * is default]
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    flags: RouteFlags,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `route set`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl route set default --to smarthost2.corp.example:25
  posthousectl route set default --tls required --if-revision 41
  posthousectl route set default --preset sendgrid --auth-password-file key

Queued messages use the new settings at once, without queue retry.")]
pub(crate) struct SetArgs {
    /// Name; * is default, and *.corp.example is corp.example
    route: String,
    /// Replace the smart hosts
    #[arg(long, value_name = "HOST:PORT", alias = "smart-hosts", value_delimiter = ',')]
    to: Option<Vec<String>>,
    /// Deliver to the mail servers of the recipient's domain (MX records)
    #[arg(long, conflicts_with_all = ["to", "preset"])]
    mx: bool,
    #[command(flatten)]
    provider: PresetFlags,
    /// Replace the address spaces
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',')]
    address_spaces: Option<Vec<String>>,
    #[command(flatten)]
    flags: RouteFlags,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `route remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name; * is default, and *.corp.example is corp.example
    route: String,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `route test`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl route test a@partner.example
  posthousectl route test a@partner.example --sender scan@corp.example --connect")]
pub(crate) struct TestArgs {
    /// Recipient address
    address: String,
    /// Sender address
    #[arg(long, alias = "from", value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    sender: String,
    /// Receive connector that would accept the message
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    connector: String,
    /// Also connect to the first next hop, with TLS and login
    #[arg(long)]
    connect: bool,
}

pub(crate) async fn run(command: RouteCommand, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    match command {
        RouteCommand::List => list(console, &routes(&mut client).await?),
        RouteCommand::Show { route } => {
            let all = routes(&mut client).await?.routes;
            let found = ROUTE.find(all, &named(&route), |route| &route.name)?;
            console.out.show("route-show", &found, "name")?;
            Ok(Exit::Done)
        }
        RouteCommand::Add(args) => {
            let first = args.patterns.first().map(String::as_str).unwrap_or_default();
            let secrets = args.flags.login.secrets()?;
            let mut route = Route {
                name: args.name.clone().unwrap_or_else(|| named(first)),
                address_spaces: Some(StringList { values: args.patterns }),
                smart_hosts: Some(StringList { values: args.to }),
                mx: Some(args.mx),
                ..from_flags(args.flags)?
            };
            args.provider.complete(&mut route, &secrets)?;
            put(console, &mut client, route, secrets, true, &args.write).await
        }
        RouteCommand::Set(args) => {
            let secrets = args.flags.login.secrets()?;
            // --to and --mx replace each other.
            let smart_hosts = if args.mx { Some(Vec::new()) } else { args.to };
            let mut route = Route {
                name: named(&args.route),
                address_spaces: args.address_spaces.map(|values| StringList { values }),
                mx: smart_hosts.is_some().then_some(args.mx),
                smart_hosts: smart_hosts.map(|values| StringList { values }),
                ..from_flags(args.flags)?
            };
            args.provider.replace(&mut route, &secrets)?;
            put(console, &mut client, route, secrets, false, &args.write).await
        }
        RouteCommand::Remove(args) => remove(console, &mut client, &args).await,
        RouteCommand::Test(args) => test(console, &mut client, args).await,
        RouteCommand::Refused(args) => refused::list(console, &mut client, args).await,
        RouteCommand::Forget(args) => refused::forget(console, &mut client, args).await,
    }
}

/// The settings that the flags name.
///
/// # Errors
/// When the file with the CAs cannot be used.
pub(crate) fn from_flags(flags: RouteFlags) -> Result<Route, Failure> {
    // An empty value clears the list.
    let list = |values: Option<Vec<String>>| {
        values.map(|values| StringList { values: values.into_iter().filter(|value| !value.is_empty()).collect() })
    };
    let secs = |time: Option<Duration>| time.map(|time| time.as_secs());
    let tls_ca = match &flags.tls_ca_file {
        None => None,
        Some(path) if path.as_os_str().is_empty() => Some(String::new()),
        Some(path) => Some(pem_file::certificates(path)?),
    };
    let mut route = Route {
        tls: flags.tls.map(RouteTls::word),
        tls_on_connect: flags.tls_on_connect,
        tls_names: list(flags.tls_names),
        tls_ca,
        tls_certificate_name: flags.tls_certificate_name,
        senders: list(flags.senders),
        connectors: list(flags.connectors),
        cost: flags.cost,
        max_connections: flags.max_connections,
        max_messages_per_connection: flags.max_messages_per_connection,
        rate_per_minute: flags.rate_per_minute,
        rate_per_minute_total: flags.rate_per_minute_total,
        rate_per_hour_total: flags.rate_per_hour_total,
        max_connections_total: flags.max_connections_total,
        max_recipients_per_message: flags.max_recipients_per_message,
        source_addresses: list(flags.source_addresses),
        glitch_retry_interval_secs: secs(flags.glitch_retry_interval),
        transient_failure_retry_interval_secs: secs(flags.transient_failure_retry_interval),
        message_retry_interval_secs: secs(flags.message_retry_interval),
        outbound_connection_failure_retry_interval_secs: secs(flags.outbound_connection_failure_retry_interval),
        message_expiration_timeout_secs: secs(flags.message_expiration_timeout),
        delay_notification_timeout_secs: secs(flags.delay_notification_timeout),
        fqdn: flags.fqdn,
        rewrite_from: flags.rewrite_from,
        dane: flags.dane,
        archive_to: flags.archive_to,
        comment: flags.comment,
        enabled: flags.enabled,
        ..Route::default()
    };
    flags.login.fill(&mut route);
    Ok(route)
}

/// `yes` or `no`; empty for the port's default.
fn on_connect(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Ok(String::new());
    }
    let on_connect = parse::boolean(text).map_err(|_| "write yes or no".to_owned())?;
    Ok(if on_connect { "yes" } else { "no" }.to_owned())
}

async fn test(console: &Console, client: &mut Client, args: TestArgs) -> Result<Exit, Failure> {
    let request = TestRouteRequest {
        recipient: args.address,
        sender: args.sender,
        connector: args.connector,
        connect: args.connect,
    };
    let reply = client.read(async |mut admin| admin.test_route(request.clone()).await).await?;
    if console.out.format.is_json() {
        console.out.json("route-test", &reply)?;
    } else {
        output::text(&describe(&reply, console.out.headers))?;
    }
    Ok(if reply.deliverable { Exit::Done } else { Exit::No })
}

fn describe(reply: &TestRouteReply, headers: bool) -> String {
    let mut text = format!("{}\nchecked by {}; nothing was sent\n", reply.verdict, reply.node);
    if !reply.connected.is_empty() {
        text.push_str(&format!("connected to {}\n", reply.connected));
    }
    if !reply.hops.is_empty() {
        let mut rows = Rows::new(&["NEXT HOP", "ADDRESS", ">PREFERENCE", "STATE"]);
        for hop in &reply.hops {
            rows.push(vec![
                hop.host.clone(),
                hop.address.clone(),
                hop.preference.map_or_else(|| "-".to_owned(), |preference| preference.to_string()),
                if hop.passed_over { "failed recently, skipped" } else { "usable" }.to_owned(),
            ]);
        }
        text.push_str(&format!("\n{}", rows.render(headers, "")));
    }
    for hop in reply.hops.iter().filter(|hop| !hop.tls.is_empty()) {
        text.push_str(&format!("\n{} needs {}\n", hop.host, hop.tls));
    }
    if !reply.unusable.is_empty() {
        let mut rows = Rows::new(&["UNUSABLE", "REASON"]);
        for hop in &reply.unusable {
            rows.push(vec![hop.host.clone(), hop.reply.clone()]);
        }
        text.push_str(&format!("\n{}", rows.render(headers, "")));
    }
    text
}

fn list(console: &Console, reply: &ListRoutesReply) -> Result<Exit, Failure> {
    console.out.list("route-list", reply, "routes", "name", || {
        let mut rows = Rows::new(&[
            "NAME",
            "FOR",
            "NEXT HOP",
            "TLS",
            "STATE",
            "+SENDERS",
            "+CONNECTORS",
            "+>COST",
            "+>CONNECTIONS",
            "+COMMENT",
            "+>REVISION",
        ]);
        for route in &reply.routes {
            let words = |list: &Option<StringList>, none: &str| -> Cell {
                match list.as_ref().map(|list| list.values.as_slice()) {
                    None | Some([]) => none.into(),
                    Some(values) => Cell::with_short(values.join(", "), recipients(values)),
                }
            };
            let is_enabled = route.enabled != Some(false);
            rows.push([
                route.name.as_str().into(),
                words(&route.address_spaces, "-"),
                if route.mx == Some(true) { "MX".into() } else { words(&route.smart_hosts, "-") },
                or_dash(route.tls.as_deref().unwrap_or_default()).into(),
                if is_enabled { Cell::toned(Tone::Good, "enabled") } else { Cell::toned(Tone::Warning, "disabled") },
                words(&route.senders, "any"),
                words(&route.connectors, "any"),
                route.cost.unwrap_or_default().to_string().into(),
                route.max_connections.unwrap_or_default().to_string().into(),
                or_dash(route.comment.as_deref().unwrap_or_default()).into(),
                route.revision.to_string().into(),
            ]);
        }
        rows
    })?;
    Ok(Exit::Done)
}

async fn put(
    console: &Console,
    client: &mut Client,
    route: Route,
    secrets: Secrets,
    create: bool,
    write: &WriteFlags,
) -> Result<Exit, Failure> {
    let name = route.name.clone();
    let request = PutRouteRequest {
        route: Some(route),
        create,
        options: Some(write.options(false)),
        auth_password: secrets.password,
        oauth_secret: secrets.oauth,
    };
    match client.write(async |mut admin| admin.put_route(request.clone()).await).await {
        Ok(reply) => {
            let (schema, done) = if create { ("route-add", "added") } else { ("route-set", "changed") };
            finish(console, client, write, reply, Deed::new(schema, ROUTE.name, &name, done)).await
        }
        Err(failure) => Err(suggest(ROUTE, failure, &name, names(client)).await),
    }
}

async fn remove(console: &Console, client: &mut Client, args: &RemoveArgs) -> Result<Exit, Failure> {
    let name = named(&args.route);
    let request = NameRequest { name: name.clone(), options: Some(args.write.options(false)) };
    match client.write(async |mut admin| admin.delete_route(request.clone()).await).await {
        Ok(reply) => {
            finish(console, client, &args.write, reply, Deed::new("route-remove", ROUTE.name, &name, "removed")).await
        }
        Err(failure) => Err(suggest(ROUTE, failure, &name, names(client)).await),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_named_after_its_address_space() {
        assert_eq!(named("*"), "default");
        assert_eq!(named("*.corp.example"), "corp.example");
        assert_eq!(named("corp.example"), "corp.example");
        assert_eq!(named("default"), "default");
    }
}
