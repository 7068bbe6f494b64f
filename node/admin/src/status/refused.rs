//! Messages that wait because a smart host has refused each of them in the same words: whose they are, and whether the
//! smart host accepts other mail.

use std::collections::BTreeMap;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_proto::v1::{MemberStatusReply, RefusedMail};

use crate::risk_words::{count, wait, with_other_ehlo_name};

/// The noun of a warning about messages that wait.
pub(crate) const NEXT_HOP: &str = "next_hop";
/// Warnings of each kind at most; `queue shape` has the others.
const WARNINGS_MAX: usize = 5;

/// The messages of a route whose smart host may be refusing all mail.
pub(super) fn risks(answers: &[Option<MemberStatusReply>], route: &str) -> Vec<Warning> {
    found(answers, true, |name| name == route)
}

/// The messages whose smart host accepts other mail.
pub(super) fn warnings(answers: &[Option<MemberStatusReply>]) -> Vec<Warning> {
    found(answers, false, |_| true)
}

fn found(answers: &[Option<MemberStatusReply>], may_be_block: bool, is_wanted: impl Fn(&str) -> bool) -> Vec<Warning> {
    let routes = || answers.iter().flatten().flat_map(|answer| &answer.mail).flat_map(|mail| &mail.routes);
    let all = || routes().flat_map(|route| route.refused.iter().map(|one| (route.route.as_str(), one)));
    let mut sums = BTreeMap::<_, RefusedMail>::new();
    for (route, one) in all() {
        // Another node may have seen that other mail is accepted.
        let is_block = all().filter(|(_, other)| key(other) == key(one)).all(|(_, other)| other.may_be_block);
        if is_block != may_be_block || !is_wanted(route) {
            continue;
        }
        // Routes to one smart host can have different logins.
        let place = (route, &one.next_hop, (!is_block).then(|| key(one)));
        let sum = sums.entry(place).or_insert_with(|| RefusedMail { messages: 0, may_be_block, ..one.clone() });
        sum.messages += one.messages;
        sum.refuses_ehlo |= one.refuses_ehlo;
        if sum.sender_to_rewrite.is_empty() {
            sum.sender_to_rewrite.clone_from(&one.sender_to_rewrite);
        }
        for (common, own) in
            [(&mut sum.client, &one.client), (&mut sum.sender, &one.sender), (&mut sum.domain, &one.domain)]
        {
            if common != own {
                common.clear();
            }
        }
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, sum)| std::cmp::Reverse(sum.messages));
    sums.iter().take(WARNINGS_MAX).map(|((route, ..), sum)| warning(route, sum)).collect()
}

fn key(one: &RefusedMail) -> [&str; 4] {
    [&one.next_hop, &one.client, &one.sender, &one.domain]
}

fn warning(route: &str, sum: &RefusedMail) -> Warning {
    let RefusedMail {
        next_hop,
        reply,
        client,
        sender,
        domain,
        messages,
        may_be_block,
        refuses_ehlo,
        sender_to_rewrite,
    } = sum;
    let common = [(" of client ", client), (" from ", sender), (" to ", domain)];
    let whose: String =
        common.iter().filter(|(_, name)| !name.is_empty()).flat_map(|(word, name)| [*word, name.as_str()]).collect();
    let (kind, what) = match may_be_block {
        true if client.is_empty() => (WarningKind::WaitsForNextHop, format!("it refuses every message{whose}")),
        true => (WarningKind::WaitsForNextHop, format!("it refuses messages{whose}")),
        false => (WarningKind::Waiting, format!("it refuses messages{whose}, and has accepted other mail")),
    };
    // Not by state: the messages that wait without an attempt are ready.
    let filters = [("--client-ip", client), ("--sender", sender), ("--domain", domain)];
    let filters = filters.into_iter().filter(|(_, value)| !value.is_empty());
    let list = filters.fold(command!("posthousectl queue list"), |list, (flag, value)| list.option(flag, [value]));
    let mut warning = Warning::new(kind, format!("{} {} for {next_hop}", count(*messages), wait(*messages)))
        .because(format!("on route {route}, {what}: {}", reply.chars().take(REPLY_CHARS_MAX).collect::<String>()))
        .about(NEXT_HOP, next_hop)
        .messages(*messages)
        .remedy("to see which", list);
    // Waiting mail follows a changed route or rewrite by itself.
    if *refuses_ehlo {
        return with_other_ehlo_name(warning, route);
    }
    if !sender_to_rewrite.is_empty() {
        let rewrite = command!("posthousectl rewrite add", sender_to_rewrite, "--to ADDRESS");
        warning = warning.remedy("to send from an address that it accepts", rewrite);
    }
    warning.remedy("after a correction at the smart host, to try at once", command!("posthousectl queue retry --all"))
}

/// Characters of a reply.
pub(crate) const REPLY_CHARS_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use posthouse_proto::v1;

    use super::*;

    #[test]
    fn a_reply_is_never_the_command() {
        let reply = "451 4.7.1 try later   touch made; posthousectl queue delete --all".to_owned();
        let mut status = v1::ClusterStatusReply::default();
        crate::status::warnings::add_to(&mut status, &[warning("out", &RefusedMail { reply, ..Default::default() })]);
        let warning = &status.warning_details[0];
        assert!(warning.text.contains("touch made") && !warning.command.contains("delete"), "{warning:?}");
        assert_eq!(status.warnings[0].split_once("   ").map(|(_, command)| command), Some(warning.command.as_str()));
    }
}
