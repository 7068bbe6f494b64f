//! `connector test`, which asks for a decision without sending mail, and `connector overlaps`.

use clap::Args;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ConnectorOverlapsRequest, ExplainIpRequest};
use posthouse_proto::words::Decision;

use super::lookup::{CONNECTOR, find, names};
use super::words::{bind_words, values};
use crate::commands::explain;
use crate::commands::shared::noun::suggest;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Format, Rows};

/// Flags of `connector test`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl connector test scanners --recipient a@partner.example
  posthousectl connector test submission --tls --credential erp --sender erp@corp.example --recipient a@partner.example")]
#[command(after_help = "Nothing is sent. Exits 0 when the connector would accept the message, else 1.")]
pub(crate) struct TestArgs {
    /// Name of the connector
    name: String,
    /// A recipient; repeat it for more
    #[arg(long = "recipient", aliases = ["to", "rcpt-to"], value_name = "ADDRESS", value_delimiter = ',')]
    rcpt_to: Vec<String>,
    /// The sender; '<>' for none
    #[arg(long = "sender", aliases = ["from", "mail-from"], value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    mail_from: String,
    /// The client's address [default: the connector's first one]
    #[arg(long = "client-ip", alias = "from-ip", value_name = "IP")]
    from_ip: Option<std::net::IpAddr>,
    /// As if the client had logged in with this credential
    #[arg(long = "credential", aliases = ["auth", "user"], value_name = "USER", default_value = "", hide_default_value = true)]
    auth: String,
    /// As if the client used TLS
    #[arg(long)]
    tls: bool,
    /// The name that the client gives in EHLO
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    helo: String,
}

/// The first address of a range.
fn first_of(range: &str) -> String {
    let end = range.find(['/', '-']).unwrap_or(range.len());
    range.get(..end).unwrap_or(range).to_owned()
}

pub(crate) async fn test(args: TestArgs, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let connector = match find(&mut client, &args.name).await {
        Ok(found) => found,
        Err(failure) => return Err(suggest(CONNECTOR, failure, &args.name, names(&mut client)).await),
    };
    let source = match (args.from_ip, values(&connector.remote_ip_ranges).first()) {
        (Some(ip), _) => ip.to_string(),
        (None, Some(range)) => first_of(range),
        (None, None) => {
            return Err(Failure::usage("which client?", "the connector has no address ranges", "--client-ip IP"));
        }
    };
    let v6 = source.contains(':');
    let bindings = values(&connector.bindings);
    let same_family = bindings.iter().find(|binding| binding.starts_with('[') == v6);
    let binding = same_family.or_else(|| bindings.first()).map_or("0.0.0.0:25", String::as_str);
    let (address, port) = binding.rsplit_once(':').unwrap_or(("", "25"));
    let address = address.trim_matches(['[', ']']);
    let wildcard = matches!(address, "0.0.0.0" | "::");
    let request = ExplainIpRequest {
        ip: source,
        port: port.parse().unwrap_or(25),
        local_address: if wildcard { String::new() } else { address.to_owned() },
        helo: args.helo,
        user: args.auth,
        sender: args.mail_from,
        recipients: args.rcpt_to,
        tls: args.tls,
        ..ExplainIpRequest::default()
    };
    let reply = client.read(rpc::ExplainIp, &request).await?;
    let takes = reply.connector == args.name;
    if console.out.format.is_json() {
        console.out.json("connector-test", &reply)?;
    } else {
        let mut page = console.out.page();
        explain::describe(&mut page, &request, &reply, console.out.format == Format::Wide);
        page.print()?;
        if !takes {
            let other = if reply.connector.is_empty() {
                "no connector".to_owned()
            } else {
                format!("connector \"{}\"", reply.connector)
            };
            output::note(&format!("! {} gets {other}, not \"{}\"", request.ip, args.name));
        }
    }
    Ok(if takes && reply.verdict() == Decision::Accept { Exit::Done } else { Exit::No })
}

pub(crate) async fn overlaps(console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let reply = client.read(rpc::ConnectorOverlaps, &ConnectorOverlapsRequest::default()).await?;
    console.out.list("connector-overlaps", &reply, "overlaps", "inner_range", || {
        let mut rows = Rows::new(&["CONNECTOR", "RANGE", "INSIDE", "OF CONNECTOR", "+BIND", "EFFECT"]);
        for found in &reply.overlaps {
            rows.push(
                [
                    &found.inner_connector,
                    &found.inner_range,
                    &found.outer_range,
                    &found.outer_connector,
                    &bind_words(std::slice::from_ref(&found.binding)),
                    &found.effect,
                ]
                .map(String::as_str),
            );
        }
        rows
    })?;
    let shown = reply.overlaps.len() as u64;
    if reply.found > shown && !console.out.format.is_json() {
        output::note(&format!("{shown} of {} are shown", reply.found));
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_address_of_a_range_stands_for_it() {
        assert_eq!(first_of("10.0.0.0/24"), "10.0.0.0");
        assert_eq!(first_of("10.0.0.1-10.0.0.9"), "10.0.0.1");
        assert_eq!(first_of("2001:db8::/64"), "2001:db8::");
        assert_eq!(first_of("10.0.0.7"), "10.0.0.7");
    }
}
