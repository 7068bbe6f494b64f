//! Pickup folders that do not work, and files that are not sent. The program that wrote a file gets no reply, so only
//! `status` tells.

use std::collections::BTreeMap;

use posthouse_policy::advice::{CommandLine, Warning, WarningKind, command};
use posthouse_proto::v1::PickupFolder;

use super::risks::Survey;
use crate::risk_words::mail_risk;

pub(super) fn risks(survey: &Survey<'_>) -> Vec<Warning> {
    // Nodes that share a folder report the same.
    let mut found = BTreeMap::<Finding, Vec<&str>>::new();
    for (member, answer) in survey.answered() {
        for finding in answer.mail.iter().flat_map(|mail| &mail.pickup).flat_map(findings) {
            found.entry(finding).or_default().push(&member.name);
        }
    }
    let risk = |((summary, cause, purpose, command), nodes): (Finding, Vec<&str>)| {
        let risk = mail_risk(WarningKind::Pickup, summary, cause);
        let risk = if let [only] = nodes.as_slice() { risk.about("node", only) } else { risk };
        risk.remedy(format!("on {}{purpose}", nodes.join(" and ")), command)
    };
    found.into_iter().map(risk).collect()
}

/// Summary, cause, the purpose of a command, and the command.
type Finding = (String, String, &'static str, CommandLine);

fn findings(folder: &PickupFolder) -> Vec<Finding> {
    let PickupFolder { directory, trouble, bad, staying, example } = folder;
    let files = |count: u64| if count == 1 { "1 file".to_owned() } else { format!("{count} files") };
    let list = command!("sudo ls -la", directory);
    let mut found = Vec::new();
    if !trouble.is_empty() {
        found.push((format!("files in the pickup folder {directory} wait"), trouble.clone(), "", list.clone()));
    }
    if *bad > 0 {
        found.push((
            format!("the pickup folder {directory} has refused {}", files(*bad)),
            "correct each file in bad and move it back, or delete it".to_owned(),
            ", to read the reasons",
            command!("sudo grep -r").value("").value(&format!("{directory}/bad")).words("--include *.txt"),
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
