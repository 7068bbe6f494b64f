//! Prints the clients as a table, CSV or JSON, with the time that the logs cover and with what the list may lack.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use jiff::Timestamp;
use posthouse_client::parse::grouped;
use posthouse_policy::advice::CommandLine;
use posthouse_runtime::durable_file;
use serde::Serialize;
use serde_json::Value;

use super::bounds::Bound;
use super::check::{Finding, Findings, Verdict};
use super::client::Client;
use super::inventory::{LogKind, Period, Summary};
use super::message::Access;
use crate::commands::shared::usage::short_period;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output::{self, Format, Page, Rows, Tone, ago, or_dash, short_time};

const SENDERS_SHOWN: usize = 5;
const SERVERS_SHOWN: usize = 8;
/// Days without a line from which a file seems to be missing.
const GAP_DAYS_MIN: i64 = 7;

#[derive(Serialize)]
pub(super) struct Report {
    clients: Vec<Row>,
    periods: Vec<Covered>,
    notes: Vec<String>,
    /// Nothing was left out that can have a client.
    is_complete: bool,
    /// Clients were left out for lack of memory.
    #[serde(skip)]
    is_cut: bool,
    /// With `--check`: the commands for all clients, in their order, each once.
    #[serde(skip_serializing_if = "Option::is_none")]
    commands: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    findings: Option<Findings>,
}

#[derive(Serialize)]
struct Row {
    address: IpAddr,
    name: String,
    ehlo_names: usize,
    is_likely_balancer: bool,
    /// `none` for sessions without a login. Empty, like the next three, if the logs do not show it.
    logins: BTreeSet<String>,
    mechanisms: BTreeSet<String>,
    ports: BTreeSet<u16>,
    tls: BTreeSet<&'static str>,
    connectors: BTreeSet<String>,
    first_used: String,
    last_used: String,
    messages: u64,
    recipients: u64,
    /// This and the next are absent without domains.
    recipients_inside: Option<u64>,
    recipients_outside: Option<u64>,
    busiest_hour_messages: u32,
    busiest_day_messages: u32,
    largest_message_bytes: u64,
    senders: Vec<String>,
    #[serde(flatten)]
    check: Option<Checked>,
}

#[derive(Serialize)]
struct Checked {
    verdict: Verdict,
    why: String,
    commands: String,
}

#[derive(Serialize)]
struct Covered {
    log: &'static str,
    first: String,
    last: String,
    days_with_lines: usize,
}

impl Report {
    pub(super) fn new(summary: &Summary, findings: Option<Findings>, mut notes: Vec<String>, has_gaps: bool) -> Self {
        let rows = summary.clients.iter().map(|(address, client)| {
            let found = findings.as_ref().map(|all| all.get(address).map(Vec::as_slice).unwrap_or_default());
            Row::new(*address, client, !summary.scope.domains.0.is_empty(), found)
        });
        let clients: Vec<Row> = rows.collect();
        let periods = summary.periods.iter().map(|(kind, period)| Covered {
            log: log_name(*kind),
            first: period.first.to_string(),
            last: period.last.to_string(),
            days_with_lines: period.days.len(),
        });
        notes
            .extend(summary.periods.iter().flat_map(|(kind, period)| period_notes(*kind, period, summary.scope.since)));
        // Which domains are checked matters only to a check.
        let reached = summary.reached.iter().filter(|bound| findings.is_some() || **bound != Bound::Domains);
        notes.extend(reached.map(|bound| bound.words()));
        notes.extend(client_notes(summary, &clients, findings.is_some()));
        let is_cut = summary.reached.iter().any(|bound| bound.hides_clients());
        Self {
            clients,
            periods: periods.collect(),
            notes,
            is_complete: !is_cut && !has_gaps && summary.unexplained.is_empty(),
            is_cut,
            commands: findings.as_ref().map(|all| commands(all.values().flatten())),
            findings,
        }
    }

    pub(super) fn is_fine(&self, accepts_gaps: bool) -> bool {
        (self.is_complete || accepts_gaps && !self.is_cut)
            && self.count(Verdict::Refused) + self.count(Verdict::Unknown) == 0
    }

    fn count(&self, verdict: Verdict) -> u64 {
        self.clients.iter().filter(|row| row.check.as_ref().is_some_and(|check| check.verdict == verdict)).count()
            as u64
    }

    pub(super) fn write_csv(&self, path: &Path) -> Result<(), Failure> {
        let items: Vec<Value> = self.clients.iter().map(output::flattened).collect();
        let text = output::csv::for_file(output::csv::of_items("import-clients", &items, "address", true)?);
        output::file::replace(path, durable_file::Access::Umask, text.as_bytes()).map_err(|error| {
            let message = format!("\"{}\" cannot be written", path.display());
            Failure::new(
                Exit::Other,
                code::FILE,
                message,
                error.to_string(),
                "name a file in a folder that you may write to",
            )
        })
    }

    pub(super) fn print(&self, console: &Console) -> Result<(), Failure> {
        let is_for_people = matches!(console.out.format, Format::Table | Format::Wide);
        match self.findings.as_ref().filter(|_| is_for_people) {
            Some(findings) => self.print_findings(console.out.page(), findings)?,
            None => console.out.list("import-clients", self, "clients", "address", || self.rows())?,
        }
        if console.out.format != Format::Json {
            for Covered { log, first, last, days_with_lines } in &self.periods {
                let (first, last) = (short_time(first), short_time(last));
                output::note(&format!("{log}: {first} to {last}; days with lines: {days_with_lines}"));
            }
            self.notes.iter().for_each(|note| output::note(&format!("! {note}")));
            if !self.is_complete {
                output::note("! The list is incomplete.");
            }
        }
        Ok(())
    }

    fn rows(&self) -> Rows {
        let mut rows = Rows::new(&[
            "ADDRESS",
            "NAME",
            "!LOGIN",
            "!TLS",
            "!>MESSAGES",
            ">OUTSIDE",
            "LAST USE",
            "+>PER HOUR",
            "+>PER DAY",
            "+>LARGEST",
            "+PORT",
            "+MECHANISM",
            "+FIRST USE",
            "+CONNECTOR",
            "+SENDERS",
        ]);
        let shown = |text: String| if text.is_empty() { "?".to_owned() } else { text };
        for row in &self.clients {
            rows.push([
                row.address.to_string(),
                if row.is_likely_balancer { "(many names)".to_owned() } else { or_dash(&row.name) },
                shown(joined(&row.logins)),
                shown(joined(&row.tls)),
                grouped(row.messages),
                shown(row.recipients_outside.map(grouped).unwrap_or_default()),
                ago(&row.last_used),
                grouped(row.busiest_hour_messages.into()),
                grouped(row.busiest_day_messages.into()),
                shown(Some(row.largest_message_bytes).filter(|size| *size > 0).map(output::size).unwrap_or_default()),
                shown(joined(&row.ports)),
                or_dash(&joined(&row.mechanisms)),
                ago(&row.first_used),
                or_dash(&joined(&row.connectors)),
                or_dash(&joined(&row.senders)),
            ]);
        }
        rows
    }

    fn print_findings(&self, mut page: Page, all: &Findings) -> std::io::Result<()> {
        let mut printed: BTreeMap<&CommandLine, IpAddr> = BTreeMap::new();
        for (row, findings) in self.clients.iter().filter_map(|row| Some((row, all.get(&row.address)?))) {
            match verdict(findings) {
                Verdict::Refused => page.paint(Tone::Bad, "REFUSED"),
                Verdict::Unknown => page.paint(Tone::Warning, "UNKNOWN"),
                Verdict::Settled => page.paint(Tone::Warning, "SETTLED"),
                Verdict::Accepted => page.paint(Tone::Warning, "ACCEPTED"),
            }
            let (name, messages) = (or_dash(&row.name), grouped(row.messages));
            page.line(&format!("  {}  {name}  messages: {messages}  last use: {}", row.address, ago(&row.last_used)));
            for Finding { reply, why, advice, .. } in findings {
                page.line(&format!("Why  {why}{}{reply}", if reply.is_empty() { "" } else { "\n     " }));
                for (index, step) in advice.iter().enumerate() {
                    let label = if index == 0 { "Fix  " } else { "     " };
                    let text = if step.text.is_empty() { "run" } else { &step.text };
                    let Some(command) = &step.command else {
                        page.line(&format!("{label}{text}"));
                        continue;
                    };
                    if let Some(first) = printed.get(command) {
                        page.line(&format!("{label}{text}: the same command as for {first}"));
                    } else {
                        printed.insert(command, row.address);
                        page.line(&format!("{label}{text}:"));
                        // Never broken, because it is pasted.
                        page.push(&format!("       {command}\n"));
                        command.gap().iter().for_each(|gap| page.line(&format!("     {gap}")));
                    }
                }
            }
            page.line("");
        }
        let [accepted, refused, unknown] =
            [Verdict::Accepted, Verdict::Refused, Verdict::Unknown].map(|verdict| grouped(self.count(verdict)));
        page.line(&format!("Clients: {accepted} accepted, {refused} refused, {unknown} unknown. Nothing was changed."));
        if !printed.is_empty() {
            page.line(
                "Run the commands that you agree with, in this order, and check again: one refusal can hide another.",
            );
        }
        page.print()
    }
}

impl Row {
    fn new(address: IpAddr, client: &Client, has_domains: bool, findings: Option<&[Finding]>) -> Self {
        let (mut logins, mut mechanisms, mut ports) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for access in client.ways.keys() {
            if let Access::Known { login, mechanism, port } = access {
                logins.insert(if login.is_empty() { "none" } else { login }.to_owned());
                mechanisms.extend((!mechanism.is_empty()).then(|| mechanism.clone()));
                ports.insert(*port);
            } else if access.has_login() {
                logins.insert("unknown account".to_owned());
            }
        }
        let has_domains = has_domains && !client.lacks_recipients;
        let ways = || client.ways.values();
        let senders: BTreeSet<&str> =
            ways().flat_map(|way| &way.senders).map(|sender| if sender.is_empty() { "<>" } else { sender }).collect();
        let (first_used, last_used) =
            client.used.map(|(first, last)| (first.to_string(), last.to_string())).unwrap_or_default();
        Self {
            address,
            name: client.name().to_owned(),
            ehlo_names: client.helos.len(),
            is_likely_balancer: client.is_shared(),
            logins,
            mechanisms,
            ports,
            tls: ways().flat_map(|way| &way.tls).map(|tls| tls.word()).collect(),
            connectors: client.connectors.clone(),
            first_used,
            last_used,
            messages: client.messages,
            recipients: client.recipients_inside + client.recipients_outside,
            recipients_inside: has_domains.then_some(client.recipients_inside),
            recipients_outside: has_domains.then_some(client.recipients_outside),
            busiest_hour_messages: client.busiest_hour,
            busiest_day_messages: client.busiest_day,
            largest_message_bytes: ways().map(|way| way.largest_size).max().unwrap_or_default(),
            senders: senders.into_iter().take(SENDERS_SHOWN).map(str::to_owned).collect(),
            check: findings.map(|findings| Checked {
                verdict: verdict(findings),
                why: findings.iter().map(|finding| finding.why.as_str()).collect::<Vec<_>>().join("; "),
                commands: commands(findings.iter()).join("; "),
            }),
        }
    }
}

fn verdict(findings: &[Finding]) -> Verdict {
    findings.iter().map(|finding| finding.verdict).max().unwrap_or(Verdict::Accepted)
}

fn commands<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<String> {
    let mut known = BTreeSet::new();
    let all = findings.flat_map(|finding| &finding.advice).flat_map(|advice| &advice.command);
    all.filter(|command| known.insert(*command)).map(ToString::to_string).collect()
}

fn joined(values: impl IntoIterator<Item = impl ToString>) -> String {
    values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join(", ")
}

fn log_name(kind: LogKind) -> &'static str {
    match kind {
        LogKind::Tracking => "Tracking logs",
        LogKind::Protocol => "Protocol logs",
        LogKind::Postfix => "Postfix logs",
        LogKind::Iis => "IIS logs",
    }
}

fn period_notes(kind: LogKind, period: &Period, since: Option<Timestamp>) -> impl Iterator<Item = String> {
    let (name, first) = (log_name(kind), since.map_or(period.first, |since| since.max(period.first)));
    let short = match period.last < first {
        true => Some(format!("{name} end before --since.")),
        false if first > period.first => None,
        false => short_period(period.last.duration_since(first)).map(|short| format!("{name} cover {short}.")),
    };
    let gaps = period.days.iter().zip(period.days.iter().skip(1)).map(|(day, next)| (next - day - 1, day + 1));
    let gap = gaps.max().filter(|(days, _)| *days >= GAP_DAYS_MIN).and_then(|(days, first)| {
        let first = Timestamp::from_second(first * 24 * 3600).ok()?.strftime("%F");
        Some(format!("{name} have no line for {days} days from {first}: a file may be missing."))
    });
    short.into_iter().chain(gap)
}

fn client_notes(summary: &Summary, rows: &[Row], is_checked: bool) -> Vec<String> {
    let mut notes = Vec::new();
    let mut name = |what: &str, addresses: Vec<IpAddr>| {
        let more = addresses.len().saturating_sub(SERVERS_SHOWN);
        let more = if more > 0 { format!(" and {} more", grouped(more as u64)) } else { String::new() };
        if !addresses.is_empty() {
            notes.push(format!("{what}: {}{more}.", joined(addresses.iter().take(SERVERS_SHOWN))));
        }
    };
    let those = |is: fn(&Row) -> bool| rows.iter().filter(|row| is(row)).map(|row| row.address).collect();
    name("Not listed, because no line of qmgr follows their lines client=, are", summary.unexplained.clone());
    name("Left out, with the programs on them, are the old servers themselves", summary.servers.clone());
    name(
        "Many EHLO names, as of a load balancer or source NAT that hides devices",
        those(|row| row.is_likely_balancer),
    );
    let of_windows = those(|row| row.mechanisms.contains("NTLM") || row.mechanisms.contains("GSSAPI"));
    name(
        "The cluster has no NTLM or GSSAPI. Use basic authentication, or list the address in a connector, for",
        of_windows,
    );
    let unknown = if is_checked {
        "Checked as without login and TLS on port 25, because no protocol log shows them"
    } else {
        "No protocol log shows login and TLS of"
    };
    name(unknown, those(|row| row.logins.is_empty()));
    if summary.local_messages > 0 {
        notes.push(format!(
            "Messages that programs on the old servers gave to sendmail: {}.",
            grouped(summary.local_messages)
        ));
    }
    if summary.scope.domains.0.is_empty() {
        notes.push("To count the recipients outside, name your domains: --domain corp.example".to_owned());
    }
    notes
}
