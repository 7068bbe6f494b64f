//! `connector leniencies`: which devices need the compatibility exceptions of their connector, and which exceptions can
//! be switched off.

use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use posthouse_client::parse::{self, grouped};
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{Connector, LeniencySwitch, LeniencyUse, ListLenienciesRequest};
use serde_json::json;

use super::lookup::{CONNECTOR, connectors, names};
use super::words::values;
use crate::commands::shared::nodes::complete_records;
use crate::commands::shared::noun::suggest;
use crate::commands::shared::usage::{before, gaps_within, was_seen_since};
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Rows, ago};

/// An exception must have been on this long before it can count as one that no device needs.
const TRIED_MIN: Duration = Duration::from_secs(28 * 24 * 3600);

/// Flags of `connector leniencies`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl connector leniencies
  posthousectl connector leniencies printers --since 90d
  posthousectl connector set printers --leniencies space_after_colon")]
#[command(
    after_help = "old_tls and unchecked_login are the devices that have needed --old-tls or --auth unchecked. Another exception that was on for four weeks and that no device needed is listed with the command that \
                  switches it off. Exits 5 when a node does not answer."
)]
pub(crate) struct LenienciesArgs {
    /// Name of the connector [default: all]
    name: Option<String>,
    /// Only exceptions that were needed in this time
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    since: Option<Duration>,
}

/// An exception that no device needs.
#[derive(Debug, PartialEq, Eq, serde::Serialize)]
struct Unneeded {
    connector: String,
    leniency: String,
    fix: String,
}

/// Runs `connector leniencies`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was printed.
pub(crate) async fn run(args: LenienciesArgs, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let name = args.name.unwrap_or_default();
    let request = ListLenienciesRequest { connector: name.clone(), ..ListLenienciesRequest::default() };
    let mut reply = match client.read(rpc::ListLeniencies, &request).await {
        Ok(reply) => reply,
        Err(failure) => return Err(suggest(CONNECTOR, failure, &name, names(&mut client)).await),
    };
    let scope = reply.usage.take().unwrap_or_default();
    // A node that did not answer may have seen a device that needs it, and so may one before its records began.
    let tried_since = before(Some(&scope), args.since.unwrap_or_default().max(TRIED_MIN))
        .filter(|since| scope.unreachable.is_empty() && is_until(&scope.since, *since));
    let unneeded = match tried_since {
        Some(tried_since) => {
            let mut all = connectors(&mut client).await?.connectors;
            all.retain(|connector| name.is_empty() || connector.name == name);
            let later = args.since.and(Some(tried_since));
            let uses = reply.uses.iter().filter(|used| was_seen_since(&used.last_seen, later)).collect::<Vec<_>>();
            unneeded(&all, &uses, &reply.switched_on, tried_since)
        }
        None => Vec::new(),
    };
    let since = args.since.and_then(|ago| before(Some(&scope), ago));
    reply.uses.retain(|used| was_seen_since(&used.last_seen, since));
    let object = json!({"uses": reply.uses, "unneeded": unneeded, "usage": scope});
    console.out.list("connector-leniencies", &object, "uses", "device", || rows(&reply.uses))?;
    if !console.out.format.is_json() {
        let time = parse::age(args.since.unwrap_or_default().max(TRIED_MIN).as_secs());
        for Unneeded { connector, leniency, fix } in &unneeded {
            output::note(&format!(
                "! {connector} accepts {leniency}, which no device has needed for {time}\n    {fix}"
            ));
        }
    }
    complete_records(console, &gaps_within(&scope, args.since), &scope.unreachable)
}

fn rows(uses: &[LeniencyUse]) -> Rows {
    let mut rows = Rows::new(&["CONNECTOR", "DEVICE", "LENIENCY", "LAST SEEN", "+>USES", "+FIRST SEEN"]);
    for used in uses {
        rows.push([
            used.connector.clone(),
            used.device.clone(),
            used.leniency.clone(),
            ago(&used.last_seen),
            grouped(used.count),
            ago(&used.first_seen),
        ]);
    }
    rows
}

/// Whether `time` is at or before `limit`.
fn is_until(time: &str, limit: Timestamp) -> bool {
    time.parse::<Timestamp>().is_ok_and(|time| time <= limit)
}

/// The exceptions that were on since `tried_since` and are not in `uses`.
fn unneeded(
    connectors: &[Connector],
    uses: &[&LeniencyUse],
    switched_on: &[LeniencySwitch],
    tried_since: Timestamp,
) -> Vec<Unneeded> {
    let mut found = Vec::new();
    for connector in connectors {
        let forgiven = values(&connector.leniencies);
        let is_needed =
            |leniency: &str| uses.iter().any(|used| used.connector == connector.name && used.leniency == leniency);
        let is_new = |leniency: &str| {
            let mut switches =
                switched_on.iter().filter(|on| on.connector == connector.name && on.leniency == leniency);
            switches.any(|on| !is_until(&on.time, tried_since))
        };
        // Other connectors accept these errors without naming them.
        let is_strict = connector.strict_syntax == Some(true);
        let is_idle = |leniency: &str| is_strict && !is_needed(leniency) && !is_new(leniency);
        for leniency in forgiven.iter().filter(|leniency| is_idle(leniency)) {
            let rest: Vec<&str> = forgiven.iter().filter(|other| !is_idle(other)).map(String::as_str).collect();
            let fix =
                command!("posthousectl connector set", connector.name, "--leniencies", rest.join(",")).to_string();
            found.push(Unneeded { connector: connector.name.clone(), leniency: leniency.clone(), fix });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use posthouse_proto::v1::StringList;

    use super::*;

    fn time(text: &str) -> Timestamp {
        text.parse().unwrap_or_default()
    }

    fn printers(is_strict: bool) -> Connector {
        let values = ["space_after_colon", "helo_without_domain"].map(str::to_owned).to_vec();
        Connector {
            name: "printers".into(),
            leniencies: Some(StringList { values }),
            strict_syntax: Some(is_strict),
            ..Connector::default()
        }
    }

    fn used(connector: &str) -> LeniencyUse {
        LeniencyUse {
            connector: connector.into(),
            leniency: "space_after_colon".into(),
            device: "10.0.0.7".into(),
            ..LeniencyUse::default()
        }
    }

    #[test]
    fn exceptions_that_no_device_needs_are_found() {
        let tried_since = time("2026-11-01T00:00:00Z");
        let found = unneeded(&[printers(true)], &[&used("printers")], &[], tried_since);
        let fix = "posthousectl connector set printers --leniencies space_after_colon".to_owned();
        let expected = Unneeded { connector: "printers".into(), leniency: "helo_without_domain".into(), fix };
        assert_eq!(found, [expected]);
        assert_eq!(unneeded(&[printers(true)], &[&used("other")], &[], tried_since).len(), 2);
        assert!(unneeded(&[printers(false)], &[], &[], tried_since).is_empty(), "it accepts them anyway");
    }

    #[test]
    fn a_new_exception_is_not_called_unneeded() {
        let on = |time: &str| LeniencySwitch {
            connector: "printers".into(),
            leniency: "helo_without_domain".into(),
            time: time.into(),
        };
        let found = |on| {
            let found = unneeded(&[printers(true)], &[], &[on], time("2026-11-01T00:00:00Z"));
            found.into_iter().map(|one| (one.leniency, one.fix)).collect::<Vec<_>>()
        };
        let fix = "posthousectl connector set printers --leniencies helo_without_domain".to_owned();
        assert_eq!(found(on("2026-11-20T00:00:00Z")), [("space_after_colon".to_owned(), fix)]);
        assert_eq!(found(on("2026-10-20T00:00:00Z")).len(), 2);
    }
}
