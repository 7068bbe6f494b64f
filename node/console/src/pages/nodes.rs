//! Nodes, fronts, virtual IPs and certificates, and when a drained node may be switched off.

use maud::{Html, html};
use posthouse_client::parse::grouped;
use posthouse_client::status::{Left, copies, front_state, front_trouble, node_state, taking_over};
use posthouse_client::virtual_ips::outside_test;
use posthouse_client::words::Tone;
use posthouse_policy::advice::command;
use posthouse_policy::state::Member as StoredMember;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, ClusterStatusReply, Front, Member};
use posthouse_proto::words::{CertificateKind, NodeState};

use super::overview::verdict;
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::parts::{Table, answer, badge, begin, changes, problem, script};
use crate::ui::text::{capital, count, local, sentence, text};
use crate::visit::{Page, Visit};

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let status = visit.status().await?;
    let (tone, first, more) = verdict(&status);
    let certificate = |one: &v1::CertificateExpiry| {
        let of = match one.kind() {
            CertificateKind::Server => "SMTP and the console",
            CertificateKind::Ca => "The cluster's CA",
            CertificateKind::Route => "Secret of a route",
            _ => &one.kind,
        };
        html! { th scope="row" { (text(&one.name)) } td { (capital(of)) } td { time datetime=(one.expires_at) { (local(&one.expires_at, "%F")) } } }
    };
    let watched = visit.params.text("node");
    let of_watched = switch_off(visit, &status, watched).await;
    let mut of_others = Vec::new();
    for member in status.members.iter().filter(|member| member.state() == NodeState::Draining && member.name != watched)
    {
        of_others.push(switch_off(visit, &status, &member.name).await);
    }
    let content = html! {
        div.row { h1 { "Nodes and fronts" } div.row.end { (changes(visit, "", &[begin("Add a virtual IP", "/change/add-virtual-ip", &[]), begin("Add a machine", "/change/add-machine", &[])])) } }
        @if !watched.is_empty() { (region(of_watched)) }
        div.stack #nodes data-live {
            (answer(tone, &sentence(&first), &more))
            @for answer in of_others { (answer) }
            @for takeover in &status.takeovers { (answer(Tone::Warning, &sentence(&taking_over(takeover)), "")) }
            (Table::new("Nodes", &["Node", "State", "Sessions", "Queue", "Copies on", "Role", "Version", "_Changes"], status.members.iter().map(|member| node(visit, member))))
            (Table { empty: "There is no front: devices connect to the nodes.", ..Table::new("Fronts", &["Front", "State", "Sessions", "Has the address", "Version", "_Changes"], status.fronts.iter().map(|one| front(visit, one))) })
            @if !status.virtual_addresses.is_empty() {
                (Table::new("Virtual IPs", &["Address", "Holder", "From outside", "_Changes"], status.virtual_addresses.iter().map(|one| virtual_ip(visit, one))))
            }
            (Table::new("Certificates", &["Name", "For", "Ends"], status.certificates.iter().map(certificate)))
        }
        (Command::new("status").option("output", "wide"))
    };
    Ok(Page::new("Nodes and fronts", content).live(visit))
}

/// For the result of a drain.
pub(crate) async fn drained(visit: &Visit, name: &str) -> Html {
    let content = match visit.ask(rpc::ClusterStatus, &v1::ClusterStatusRequest::default()).await {
        Ok(status) => switch_off(visit, &status, name).await,
        Err(failure) => problem(&failure),
    };
    html! {
        (region(content))
        p.muted.small { a href=(url("/nodes", &[("node", name)])) { "Look again" } }
    }
}

/// For the result of "Add a machine" and "Replace".
pub(crate) fn join_line(token: &str, replaced: Option<&str>) -> Html {
    let line = command!("sudo posthouse setup --join").option("--replaces", replaced);
    html! {
        (script("Install the packages on the new machine, then run", &line.to_string()))
        (script("It asks for this token", token))
        p { "The token works once, within an hour. It is not shown again." }
        p.muted.small { "In a shell, this command makes such a token:" }
    }
}

fn region(content: Html) -> Html {
    html! { div #switch-off data-live role="status" { (content) } }
}

/// How far a drain has come. When the node is empty, the service says whether its machine may stop.
async fn switch_off(visit: &Visit, status: &ClusterStatusReply, name: &str) -> Html {
    let Some(member) = status.members.iter().find(|member| member.name == name) else { return Html::default() };
    let not_yet = |why: &str| answer(Tone::Warning, &format!("Do not switch {name} off yet."), why);
    let (left, label) = (Left::of(member, status), member.labels.get(StoredMember::MOVE_QUEUE).map(String::as_str));
    // A takeover that the node has applied may be unknown to the node that answers.
    let is_empty =
        left == Left::default() && status.revision >= member.applied && label != Some(StoredMember::QUEUE_MOVES);
    match member {
        _ if member.state() != NodeState::Draining => not_yet("It is not drained."),
        _ if !member.reachable && label == Some(StoredMember::QUEUE_MOVED) => answer(
            Tone::Good,
            &format!("{name} is drained and does not answer."),
            "It had no messages left. Resume it when it is back.",
        ),
        _ if !member.reachable => {
            answer(Tone::Bad, &format!("{name} does not answer."), "It is not known whether it still has messages.")
        }
        _ if !is_empty => not_yet(&sentence(&left.words(name))),
        _ => {
            let request = v1::CheckNodeRequest { node: name.to_owned(), destroy: false, whole_machine: Some(true) };
            visit
                .ask(rpc::CheckNode, &request)
                .await
                .map_or_else(|failure| problem(&failure), |reply| checked(member, &reply))
        }
    }
}

fn checked(Member { name, quarantined, .. }: &Member, reply: &v1::CheckNodeReply) -> Html {
    let sentences = |all: &[v1::Warning]| all.iter().map(|one| sentence(&one.text)).collect::<Vec<_>>().join(" ");
    if !reply.is_safe {
        let title = format!("{name} has no messages left, but do not switch it off yet.");
        return answer(Tone::Warning, &title, &sentences(&reply.obstacles));
    }
    let left = match quarantined {
        0 => "It has no sessions and no messages left.".to_owned(),
        messages => format!("It keeps {} in quarantine.", count(*messages, "message")),
    };
    let tone = if reply.warnings.is_empty() { Tone::Good } else { Tone::Warning };
    answer(tone, &format!("{name} can be switched off."), format!("{left} {}", sentences(&reply.warnings)).trim_end())
}

fn drain_or_resume(visit: &Visit, path: &str, name: &str, state: NodeState) -> Html {
    let (label, verb) = if state == NodeState::Active { ("Drain", "drain") } else { ("Resume", "resume") };
    changes(visit, name, &[begin(label, path, &[("name", name), ("verb", verb)])])
}

fn node(visit: &Visit, member: &Member) -> Html {
    let (tone, state) = node_state(member);
    let known = |number: u64| if member.reachable { grouped(number) } else { "-".to_owned() };
    html! {
        th scope="row" { (member.name) p.muted.plain { (member.address) } }
        td { (badge(tone, state)) @if !member.ready && member.state() == NodeState::Active { p.muted { (text(&member.reason)) } } }
        td { (known(member.sessions)) } td { (known(member.queued)) } td { (copies(member).0) } td { (member.role) } td { (text(&member.version)) }
        td { div.row {
            (drain_or_resume(visit, "/change/node", &member.name, member.state()))
            @if !member.reachable { (changes(visit, &member.name, &[begin("Replace", "/change/add-machine", &[("replaces", &member.name)])])) }
        } }
    }
}

fn front(visit: &Visit, front: &Front) -> Html {
    let ((tone, state), report) = (front_state(front), front.report.clone().unwrap_or_default());
    html! {
        th scope="row" { (front.name) }
        td { (badge(tone, state)) @if let Some(trouble) = front_trouble(front) { p.muted { (text(&trouble)) } } }
        td { (grouped(report.sessions)) } td { (report.virtual_addresses.join(", ")) } td { (text(&report.version)) }
        td { div.row { (drain_or_resume(visit, "/change/front", &front.name, front.state())) } }
    }
}

fn virtual_ip(visit: &Visit, one: &v1::VirtualAddress) -> Html {
    html! {
        th scope="row" { (one.address) } td { (one.fronts.join(", ")) } td { (outside_test(one)) }
        td { div.row { (changes(visit, &one.address, &[begin("Remove", "/change/remove-virtual-ip", &[("address", &one.address)])])) } }
    }
}
