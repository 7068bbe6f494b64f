//! Pickup folders that do not work, and files that are not sent. The program that wrote a file gets no reply, so only
//! `status` tells.

use std::collections::BTreeMap;

use posthouse_proto::v1::PickupFolder;

use super::risks::{MailRisk, RiskKind, Survey};

pub(super) fn risks(survey: &Survey<'_>) -> Vec<MailRisk> {
    // Nodes that share a folder report the same.
    let mut found = BTreeMap::<(String, String), (Vec<&str>, (&str, String))>::new();
    for (member, answer) in survey.answered() {
        for folder in answer.mail.iter().flat_map(|mail| &mail.pickup) {
            for (summary, cause, condition, command) in findings(folder) {
                found
                    .entry((summary, cause))
                    .or_insert_with(|| (Vec::new(), (condition, command)))
                    .0
                    .push(&member.name);
            }
        }
    }
    let risk = |((summary, cause), (nodes, (condition, command))): (_, (Vec<&str>, (&str, _)))| {
        let risk = MailRisk::new(RiskKind::Pickup, summary, cause);
        let risk = if let [only] = nodes.as_slice() { risk.on_node(only) } else { risk };
        risk.remedy(format!("on {}{condition}", nodes.join(" and ")), command)
    };
    found.into_iter().map(risk).collect()
}

/// Summary, cause, the purpose of a command, and the command.
fn findings(folder: &PickupFolder) -> Vec<(String, String, &'static str, String)> {
    let PickupFolder { directory, trouble, bad, staying, example } = folder;
    let files = |count: u64| if count == 1 { "1 file".to_owned() } else { format!("{count} files") };
    let quoted = posthouse_proto::words::quoted(directory);
    let list = format!("sudo ls -la {quoted}");
    let mut found = Vec::new();
    if !trouble.is_empty() {
        found.push((format!("files in the pickup folder {directory} wait"), trouble.clone(), "", list.clone()));
    }
    if *bad > 0 {
        found.push((
            format!("the pickup folder {directory} has refused {}", files(*bad)),
            "correct each file in bad and move it back, or delete it".to_owned(),
            ", to read the reasons",
            format!("sudo grep -r '' {quoted}/bad --include '*.txt'"),
        ));
    }
    if *staying > 0 {
        found.push((
            format!("the pickup folder {directory} does not take {}", files(*staying)),
            example.clone(),
            "",
            list,
        ));
    }
    found
}
