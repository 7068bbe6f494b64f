//! Mail risks of single machines: disks, clones, messages in quarantine, and nodes or fronts that take no clients.

use posthouse_proto::v1;

use super::risks::{MailRisk, RiskKind, Survey, count};

pub(super) fn risks(survey: &Survey<'_>) -> Vec<MailRisk> {
    let mut risks: Vec<MailRisk> = no_node(survey).into_iter().collect();
    risks.extend(survey.status.virtual_addresses.iter().filter(|held| held.fronts.is_empty()).map(no_front));
    for (member, answer) in survey.answered() {
        risks.extend(disk(&member.name, answer));
        risks.extend(cloned(&member.name, answer));
        risks.extend(quarantined(member, answer));
    }
    risks
}

/// A node that is only not ready still accepts mail if no other one is better.
fn no_node(survey: &Survey<'_>) -> Option<MailRisk> {
    let refuses = |answer: &v1::MemberStatusReply| answer.mail.as_ref().map_or(!answer.ready, |mail| mail.refuses_mail);
    if !survey.answered().all(|(_, answer)| refuses(answer)) {
        return None;
    }
    let reasons: Vec<String> =
        survey.status.members.iter().map(|one| format!("{}: {}", one.name, one.reason)).collect();
    let risk = MailRisk::new(RiskKind::NoNode, "no node accepts mail", reasons.join("; "));
    Some(match survey.answered().find(|(member, _)| member.state == "draining") {
        Some((drained, _)) => risk.remedy("", format!("posthousectl node resume {}", drained.name)),
        None => risk.remedy("", "posthousectl log tail --level warn"),
    })
}

fn no_front(held: &v1::VirtualAddress) -> MailRisk {
    MailRisk::new(RiskKind::NoFront, format!("no front has {}", held.address), "devices cannot connect to it")
        .remedy("on the fronts", "systemctl status keepalived")
}

fn disk(name: &str, answer: &v1::MemberStatusReply) -> Option<MailRisk> {
    // Older versions only have it as the reason why they are not ready.
    let fault = answer
        .mail
        .as_ref()
        .map_or_else(|| answer.reason.strip_prefix("spool: "), |mail| Some(mail.disk_fault.as_str()));
    let fault = fault.filter(|fault| !fault.is_empty())?;
    let risk = MailRisk::new(RiskKind::Disk, format!("the disk of {name} hangs or has failed"), fault)
        .on_node(name)
        .messages(answer.queued)
        .remedy(format!("when the disk works again, on {name}"), "sudo systemctl restart posthouse-node")
        .remedy(
            "if it is lost, stop the node and run on a new machine",
            format!("sudo posthousectl node add --token TOKEN --replaces {name}"),
        );
    Some(risk)
}

fn cloned(name: &str, answer: &v1::MemberStatusReply) -> Option<MailRisk> {
    let v1::MemberStatusReply { address, clone, .. } = answer;
    (!clone.is_empty()).then(|| {
        let cause = format!("{address} serves, and {clone} refuses mail and keeps its messages");
        MailRisk::new(RiskKind::Cloned, format!("two machines run as {name}"), cause)
            .on_node(name)
            .remedy("on the one that refuses", "sudo systemctl disable --now posthouse-node")
    })
}

/// Messages that are damaged or beyond repair have risks of their own.
fn quarantined(member: &v1::Member, answer: &v1::MemberStatusReply) -> Option<MailRisk> {
    let damaged = answer.copies.as_ref().map_or(0, |copies| copies.beyond_repair_count + copies.damaged);
    let (name, quarantined) = (&member.name, &member.quarantined.saturating_sub(damaged));
    (*quarantined > 0).then(|| {
        let summary = format!("{name} has {} in quarantine", count(*quarantined));
        MailRisk::new(RiskKind::Quarantined, summary, "they are not delivered until an administrator releases them")
            .on_node(name)
            .messages(*quarantined)
            .remedy("", "posthousectl queue quarantine list")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarantine_counts_messages_without_another_risk() {
        let warning = |damaged, beyond_repair_count| {
            let member = v1::Member { name: "n1".to_owned(), quarantined: 5, ..v1::Member::default() };
            let copies = Some(v1::CopyStatus { damaged, beyond_repair_count, ..v1::CopyStatus::default() });
            let answer = v1::MemberStatusReply { copies, ..v1::MemberStatusReply::default() };
            quarantined(&member, &answer).map(|risk| risk.warning()).unwrap_or_default()
        };
        assert!(warning(0, 0).starts_with("n1 has 5 messages in quarantine"));
        assert!(warning(0, 0).ends_with("posthousectl queue quarantine list"));
        assert!(warning(1, 2).starts_with("n1 has 2 messages in quarantine"));
        assert_eq!(warning(3, 2), "");
    }
}
