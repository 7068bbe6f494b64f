//! `route`: send connectors, which decide where messages go.

pub(crate) mod login;
pub(crate) mod lookup;
mod preset;
mod refused;
mod show;
mod test;

use std::path::{Path, PathBuf};

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, Subcommand};
use posthouse_client::preset::Provider;
use posthouse_client::setting_flags::Given;
use posthouse_import::pem_file;
use posthouse_policy::route::{LoginKind, SendConnector, SendTls, SmartHost};
use posthouse_policy::setting::Group;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListRoutesReply, NameRequest, PutRouteRequest, Route, StringList, TestChangeRequest};

use super::shared::messages::recipients;
use super::shared::noun::suggest;
use super::shared::{dropped, tested};
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{Cell, Rows, Tone, or_dash};
use login::LoginFlags;
use lookup::{ROUTE, named, names, routes};
use preset::PresetFlags;
use refused::{ForgetArgs, RefusedArgs};
use test::TestArgs;

/// `route …`.
#[derive(Debug, Subcommand)]
pub(crate) enum RouteCommand {
    /// List routes
    List,
    /// Show one route; -o wide has all settings
    Show {
        /// Name; * is default, and *.corp.example is corp.example
        route: String,
    },
    /// Add a route
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// Change a route; other settings stay as they are
    Set(SetArgs),
    /// Use a route again
    Enable(RemoveArgs),
    /// Stop using a route; its messages take the next route that fits
    Disable(RemoveArgs),
    /// Remove a route; messages without another route stay queued until they expire
    #[command(visible_alias = "delete")]
    Remove(RemoveArgs),
    /// Show the next hop of an address; --connect also logs in
    Test(TestArgs),
    /// Show the size limits of smart hosts, above which clients are refused at once
    Refused(RefusedArgs),
    /// Forget the size limits of smart hosts
    Forget(ForgetArgs),
}

/// Settings of a route beside its address spaces and next hops.
#[derive(Debug, Args)]
struct RouteFlags {
    #[command(flatten)]
    settings: Given<SendConnector>,
    #[command(flatten)]
    login: LoginFlags,
    /// With --tls verified: PEM file with the trusted CAs; empty: those of the machine and the cluster
    #[arg(help_heading = Group::Security.title(), long, value_name = "FILE")]
    // clap's own parser of paths refuses an empty one.
    #[arg(value_parser = OsStringValueParser::new().map(PathBuf::from))]
    tls_ca_file: Option<PathBuf>,
    /// Connect from every node, try the recipient ADDRESS, and save nothing; with --mx, a domain is enough
    #[arg(long, value_name = "ADDRESS", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    #[arg(conflicts_with = "dry_run")]
    test: Option<String>,
}

/// Options of `route add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl route add '*' --to smarthost.corp.example:25
  posthousectl route add '*' --to a.corp.example=3 --to b.corp.example=1 --to standby.corp.example
  posthousectl route add '*' --to mail.provider.example:587 --auth-user relay --auth-password-file pw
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
        aliases = ["smart-hosts", "smart-host"],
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

A new smart host, token endpoint or proxy needs the password or secret again. Queued messages use the new settings at \
once, without queue retry.")]
pub(crate) struct SetArgs {
    /// Name; * is default, and *.corp.example is corp.example
    route: String,
    /// Replace the smart hosts
    #[arg(long, value_name = "HOST:PORT", aliases = ["smart-hosts", "smart-host"], value_delimiter = ',')]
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

pub(crate) async fn run(command: RouteCommand, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    match command {
        RouteCommand::List => list(console, &routes(&mut client).await?),
        RouteCommand::Show { route } => {
            let all = routes(&mut client).await?.routes;
            let found = ROUTE.find(all, &named(&route), |route| &route.name)?;
            show::show(console, &found)
        }
        RouteCommand::Add(args) => {
            let first = args.patterns.first().map(String::as_str).unwrap_or_default();
            let mut secrets = args.flags.login.secrets()?;
            let route = Route {
                name: args.name.clone().unwrap_or_else(|| named(first)),
                address_spaces: Some(StringList { values: args.patterns }),
                smart_hosts: Some(StringList { values: args.to }),
                mx: Some(args.mx),
                ..from_flags(&args.flags)?
            };
            let provider = Provider::from(args.provider);
            if !provider.has_oauth() && login::may_ask(&secrets, &route) {
                secrets.password = Some(login::ask(&route)?);
            }
            let mut request = provider.request(route, secrets, true)?;
            name_tls_mode(&mut request);
            put(console, &mut client, request, args.flags.test, &args.write).await
        }
        RouteCommand::Enable(ref args) | RouteCommand::Disable(ref args) => {
            let route = Route {
                name: named(&args.route),
                enabled: Some(matches!(command, RouteCommand::Enable(_))),
                ..Route::default()
            };
            put(console, &mut client, PutRouteRequest { route: Some(route), ..Default::default() }, None, &args.write)
                .await
        }
        RouteCommand::Set(args) => {
            let mut secrets = args.flags.login.secrets()?;
            // --to and --mx replace each other.
            let smart_hosts = if args.mx { Some(Vec::new()) } else { args.to };
            let route = Route {
                name: named(&args.route),
                address_spaces: args.address_spaces.map(|values| StringList { values }),
                mx: smart_hosts.is_some().then_some(args.mx),
                smart_hosts: smart_hosts.map(|values| StringList { values }),
                ..from_flags(&args.flags)?
            };
            if console.asks() && !args.write.dry_run && args.flags.test.is_none() {
                let now = ROUTE.find(routes(&mut client).await?.routes, &route.name, |route| &route.name)?;
                let lines = dropped::dropped::<SendConnector>(&route, &now);
                dropped::confirm(console, &format!("changing route \"{}\"", now.name), &lines)?;
            }
            let provider = Provider::from(args.provider);
            if !provider.has_oauth() && login::may_ask(&secrets, &route) {
                let known = ROUTE.find(routes(&mut client).await?.routes, &route.name, |route| &route.name)?;
                // The same user keeps its password, and the secret of an application serves any mailbox.
                if known.oauth_grant.is_empty() && known.auth_user != route.auth_user {
                    secrets.password = Some(login::ask(&route)?);
                }
            }
            put(console, &mut client, provider.request(route, secrets, false)?, args.flags.test, &args.write).await
        }
        RouteCommand::Remove(args) => remove(console, &mut client, &args).await,
        RouteCommand::Test(args) => test::test(console, &mut client, args).await,
        RouteCommand::Refused(args) => refused::list(console, &mut client, args).await,
        RouteCommand::Forget(args) => refused::forget(console, &mut client, args).await,
    }
}

/// Names the TLS mode that the service gives a new route. During an upgrade, a node of 0.5.0 would store a weaker mode.
fn name_tls_mode(request: &mut PutRouteRequest) {
    let login = match (&request.auth_password, &request.oauth_secret) {
        (_, Some(_)) => LoginKind::OAuth,
        (Some(_), None) => LoginKind::Password,
        (None, None) => LoginKind::None,
    };
    let Some(route) = &mut request.route else { return };
    let typed = route.smart_hosts.iter().flat_map(|hosts| &hosts.values);
    let hosts: Vec<SmartHost> = typed.filter_map(|host| host.parse().ok()).collect();

    let mode = SendTls::unless_named(&hosts, login, None);
    if route.tls.is_none() && mode != SendTls::default() {
        route.tls = Some(mode.to_string());
    }
}

/// The settings that the flags name.
fn from_flags(flags: &RouteFlags) -> Result<Route, Failure> {
    let tls_ca = flags.tls_ca_file.as_deref().map(authorities_in).transpose()?;
    Ok(Route { tls_ca, ..flags.settings.message()? })
}

/// The CAs in a PEM file; none if the path is empty.
///
/// # Errors
/// When the file cannot be used.
pub(crate) fn authorities_in(path: &Path) -> Result<String, Failure> {
    if path.as_os_str().is_empty() { Ok(String::new()) } else { Ok(pem_file::certificates(path)?) }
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
                mail_of(route),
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

/// The recipients of a route, and its senders and connectors if it is not for all.
fn mail_of(route: &Route) -> Cell {
    let parts = [("", &route.address_spaces), (" from ", &route.senders), (" via ", &route.connectors)];
    let in_words = |join: fn(&[String]) -> String| {
        let lists = parts.iter().filter_map(|(word, list)| Some((word, &list.as_ref()?.values)));
        let named = lists.filter(|(_, values)| !values.is_empty());
        or_dash(&named.map(|(word, values)| word.to_string() + &join(values)).collect::<String>())
    };
    Cell::with_short(in_words(|values| values.join(", ")), in_words(recipients))
}

async fn put(
    console: &Console,
    client: &mut Client,

    request: PutRouteRequest,
    test: Option<String>,
    write: &WriteFlags,
) -> Result<Exit, Failure> {
    if let Some(domain) = test {
        return tested::unsaved(
            console,
            client,
            TestChangeRequest { route: Some(request), domain, ..Default::default() },
        )
        .await;
    }
    let (name, create) = (request.route.as_ref().map(|route| route.name.clone()).unwrap_or_default(), request.create);
    let request = PutRouteRequest { options: Some(write.options(false)), ..request };
    match client.write(rpc::PutRoute, &request).await {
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
    match client.write(rpc::DeleteRoute, &request).await {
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
