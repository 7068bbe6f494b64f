//! `status`: the cluster on one screen, or the next step on a machine that belongs to no cluster yet.

use clap::Args;
use posthouse_client::parse::grouped;
use posthouse_client::status::{copies, node_state, site_verdict, taking_over};
use posthouse_client::words::ago;
use posthouse_proto::v1::{CertificateExpiry, ClusterStatusReply, LocalStatusRequest, Member};
use posthouse_proto::words::{CertificateKind, LocalState, MailVerdict, ProcessKind};

use super::front;
use super::shared::{local, risks};
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{Cell, Format, Out, Page, Rows, Tone, due, or_dash};
use crate::watch::WatchFlags;

/// Flags of `status`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl status
  posthousectl status -w
  posthousectl status --strict   # for monitoring
  sudo posthousectl --socket /run/posthouse/node.sock status -o json")]
#[command(
    after_help = "Exits 1 when mail is refused or waits, or when the cluster is not healthy: it has no leader, or a node does \
                  not answer, is not ready, or is a voter that does not vote. A script that waits only for the nodes, \
                  as in an installation or an upgrade, asks posthousectl cluster status."
)]
pub(crate) struct StatusArgs {
    /// Also exit with 1 if mail is at risk, such as a message without its second copy
    #[arg(long)]
    strict: bool,
    /// Show the steps of the first day instead; exit with 1 while a step is open
    #[arg(long, conflicts_with = "strict")]
    setup: bool,
    #[command(flatten)]
    watch: WatchFlags,
}

/// Prints the screen.
///
/// # Errors
/// When no endpoint answers.
pub(crate) async fn run(args: StatusArgs, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    if client.is_local() {
        let request = LocalStatusRequest {};
        let timeout = console.global.timeout;
        let mut process = client.local().await?;
        // If the process does not answer, the call for the cluster's status reports that.
        if let Ok(Ok(reply)) = tokio::time::timeout(timeout, process.local_status(request)).await {
            let reply = reply.into_inner();
            if reply.kind() == ProcessKind::Front || reply.state() != LocalState::Member {
                return local::print_status(console, &reply);
            }
        }
    }
    let headers = console.out.headers;
    args.watch
        .run(console.out.format, async |format| {
            if args.setup {
                return super::shared::setup::status(Out { format, headers }, &mut client).await;
            }
            let reply = client.cluster_status().await?;
            print(Out { format, headers }, &reply)?;
            Ok(exit_code(&reply, args.strict))
        })
        .await
}

/// Agrees with the first line of the screen.
fn exit_code(reply: &ClusterStatusReply, is_strict: bool) -> Exit {
    let is_mail_well = match reply.verdict() {
        MailVerdict::Refused | MailVerdict::Waits => false,
        MailVerdict::AtRisk => !is_strict,
        _ => true,
    };
    if reply.healthy && is_mail_well { Exit::Done } else { Exit::No }
}

fn print(out: Out, reply: &ClusterStatusReply) -> Result<(), Failure> {
    match out.format {
        Format::Json | Format::Jsonl => out.json("status", reply)?,
        Format::Name | Format::Csv => out.list("status", reply, "members", "name", Rows::default)?,
        Format::Table | Format::Wide => {
            let mut page = out.page();
            headline(&mut page, reply);
            for held in &reply.virtual_addresses {
                let fronts = if held.fronts.is_empty() { "no front".to_owned() } else { held.fronts.join(" and ") };
                page.line(&format!("{} is on {fronts}", held.address));
            }
            reply.sites.iter().for_each(|site| page.line(&site_verdict(site)));
            evidence(reply).iter().for_each(|line| page.line(line));
            page.line("");
            page.table(&nodes(&reply.members), "");
            reply.takeovers.iter().for_each(|takeover| page.line(&taking_over(takeover)));
            if !reply.fronts.is_empty() {
                page.line("");
                page.table(&front::table(&reply.fronts), "");
            }
            if let Some((newest, older)) = reply.queue_rules.split_first() {
                let more = if older.is_empty() { String::new() } else { format!(", and {} more", older.len()) };
                page.line(&format!("\nqueue rules: {newest}{more}   posthousectl queue rules list"));
            }
            certificates(&mut page, out.format == Format::Wide, &reply.certificates);
            warnings(&mut page, reply);
            page.print()?;
        }
    }
    Ok(())
}

/// `mail-prod  healthy  leader n2  3/3 nodes vote  tolerates 1 more node failure`, and the mail risks.
pub(super) fn headline(page: &mut Page, reply: &ClusterStatusReply) {
    page.push(&format!("{}  ", reply.cluster));
    let mail = risks::headline(&reply.mail_risks);
    if !mail.is_empty() {
        page.paint(Tone::Bad, &mail);
        page.push("  ");
    }
    match reply.healthy {
        true if !mail.is_empty() => page.push("nodes healthy"),
        true => page.paint(Tone::Good, "healthy"),
        false => page.paint(Tone::Bad, "NOT HEALTHY"),
    }
    let leader = reply.leader.as_ref().map_or_else(|| "no leader".to_owned(), |leader| format!("leader {leader}"));
    let alive =
        reply.members.iter().filter(|member| member.voter && member.reachable && !member.raft_has_stopped).count();
    let tolerates = match reply.may_lose {
        0 => "no node failure".to_owned(),
        1 => "1 more node failure".to_owned(),
        more => format!("{more} more node failures"),
    };
    page.line(&format!("  {leader}  {alive}/{} nodes vote  tolerates {tolerates}", reply.voters));
    risks::add(page, &reply.mail_risks);
}

/// `last message accepted 3s ago, last delivery 2s ago`; nothing from a version that does not tell.
fn evidence(reply: &ClusterStatusReply) -> Option<String> {
    let last = |time: &str| if time.is_empty() { "not known".to_owned() } else { ago(time) };
    let (accepted, delivered) = (last(&reply.last_accepted_at), last(&reply.last_delivered_at));
    (!reply.verdict.is_empty()).then(|| format!("last message accepted {accepted}, last delivery {delivered}"))
}

pub(super) fn warnings(page: &mut Page, reply: &ClusterStatusReply) {
    for (index, warning) in reply.warning_details.iter().enumerate() {
        if index == 0 {
            page.line("");
        }
        page.warning_with_remedies(warning);
    }
}

/// When certificates end: the first one of each kind, or with `-o wide` all of them.
fn certificates(page: &mut Page, is_wide: bool, all: &[CertificateExpiry]) {
    if all.is_empty() {
        return;
    }
    page.line("");
    if !is_wide {
        page.line(&first_ends(all));
        return;
    }
    let mut rows = Rows::new(&["CERTIFICATE OF", "NAME", "EXPIRES"]);
    for one in all {
        let of = match one.kind() {
            CertificateKind::Server => "SMTP",
            CertificateKind::Admin => "administrator",
            CertificateKind::Ca => "CA",
            _ => &one.kind,
        };
        rows.push([of.to_owned(), one.name.clone(), due(&one.expires_at)]);
    }
    page.table(&rows, "");
}

/// `certificates expire: SMTP 2029-03-20, identities 2036-12-18, CA 2046-12-16`.
fn first_ends(all: &[CertificateExpiry]) -> String {
    let kinds: [(&str, &[&str]); 3] =
        [("SMTP", &["server"]), ("identities", &["node", "front", "admin"]), ("CA", &["ca"])];
    let ends = kinds.iter().filter_map(|(word, kinds)| {
        // They are sorted by their ends.
        let first = all.iter().find(|one| kinds.contains(&one.kind.as_str()))?;
        Some(format!("{word} {}", first.expires_at.get(..10)?))
    });
    format!("certificates expire: {}", ends.collect::<Vec<_>>().join(", "))
}

/// The table of nodes.
pub(super) fn nodes(members: &[Member]) -> Rows {
    let has_copies = members.iter().any(|member| !member.shadow.is_empty());
    let mut headings = vec!["NODE", "STATE", ">SESSIONS", ">QUEUE", "VERSION", "+ROLE", "+>WEIGHT", "+ADDRESS"];
    if has_copies {
        headings.insert(COPIES_AT, "COPIES ON");
    }
    let mut rows = Rows::new(&headings);
    for member in members {
        let known = |number: u64| if member.reachable { grouped(number) } else { "-".to_owned() };
        let mut row: Vec<Cell> = vec![
            member.name.as_str().into(),
            serving(member),
            known(member.sessions).into(),
            known(member.queued).into(),
            or_dash(&member.version).into(),
            member.role.as_str().into(),
            member.weight.to_string().into(),
            or_dash(&member.address).into(),
        ];
        if has_copies {
            let (text, is_complete) = copies(member);
            row.insert(COPIES_AT, if is_complete { text.into() } else { Cell::toned(Tone::Warning, text) });
        }
        rows.push(row);
    }
    rows
}

/// The place of the column with the node that has the copies.
const COPIES_AT: usize = 4;

pub(super) fn serving(member: &Member) -> Cell {
    let (tone, word) = node_state(member);
    Cell::toned(tone, word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_certificate_of_each_kind_to_end_is_named() {
        let expiry = |kind: &str, day: &str| CertificateExpiry {
            kind: kind.to_owned(),
            name: "x".to_owned(),
            expires_at: format!("{day}T10:00:00.000Z"),
        };
        let all = [
            expiry("server", "2029-03-20"),
            expiry("front", "2036-12-18"),
            expiry("node", "2036-12-19"),
            expiry("ca", "2046-12-16"),
        ];
        assert_eq!(first_ends(&all), "certificates expire: SMTP 2029-03-20, identities 2036-12-18, CA 2046-12-16");
        assert_eq!(first_ends(&all[3..]), "certificates expire: CA 2046-12-16");
    }
}
