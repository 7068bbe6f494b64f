//! Warnings and remedies as the API carries them: as fields, and as sentences.

use std::collections::BTreeMap;

use posthouse_policy::advice::{CommandLine, Remedy, Warning, WarningKind};
use posthouse_proto::v1;

pub fn remedy_out(remedy: &Remedy) -> v1::Remedy {
    let command = remedy.command.clone().unwrap_or_default();
    v1::Remedy {
        condition: remedy.condition.clone(),
        command: command.to_string(),
        arguments: command.arguments().into_iter().map(str::to_owned).collect(),
    }
}

/// The command of a remedy, unless it is only words.
pub fn command_of(remedy: &v1::Remedy) -> Option<CommandLine> {
    (!remedy.arguments.is_empty()).then(|| CommandLine::default().typed(&remedy.arguments))
}

/// `on n2: sudo systemctl start posthouse-node`.
pub fn remedy_words(v1::Remedy { condition, command, .. }: &v1::Remedy) -> String {
    let separator = if condition.is_empty() || command.is_empty() { "" } else { ": " };
    format!("{condition}{separator}{command}")
}

pub fn warning_out(warning: &Warning) -> v1::Warning {
    v1::Warning {
        kind: warning.kind.word().to_owned(),
        object: warning.path(),
        text: warning.text(),
        command: warning.remedies_in_words(),
        severity: warning.kind.severity().word().to_owned(),
        remedies: warning.remedies.iter().map(remedy_out).collect(),
    }
}

pub fn risk_out(risk: &Warning) -> v1::MailRisk {
    v1::MailRisk {
        kind: risk.kind.word().to_owned(),
        effect: risk.kind.severity().word().to_owned(),
        node: risk.name_of("node").unwrap_or_default().to_owned(),
        object: risk.path(),
        messages: risk.messages,
        summary: risk.summary.clone(),
        cause: risk.cause.clone(),
        remedies: risk.remedies.iter().map(remedy_out).collect(),
    }
}

/// Whether a warning has the word of this kind.
pub fn is(warning: &v1::Warning, kind: WarningKind) -> bool {
    warning.kind == kind.word()
}

/// Whether a warning names access that stems from an administrator, other than a session. No script needs a session.
pub fn is_lasting_access(warning: &v1::Warning) -> bool {
    is(warning, WarningKind::DerivedAccess) && warning.object.split_once('/').is_none_or(|(noun, _)| noun != "session")
}

/// A warning in one line.
pub fn sentence(warning: &v1::Warning) -> String {
    Warning::sentence(&warning.text, &warning.command)
}

/// The warnings about a change.
pub fn of_change(reply: &v1::WriteReply) -> Vec<v1::Warning> {
    with_details(&reply.warnings, &reply.warning_details)
}

pub fn of_route_test(reply: &v1::TestRouteReply) -> Vec<v1::Warning> {
    with_details(&reply.warnings, &reply.warning_details)
}

/// A sentence without fields, which a client has added, is a remark.
fn with_details(sentences: &[String], details: &[v1::Warning]) -> Vec<v1::Warning> {
    let by_sentence: BTreeMap<String, &v1::Warning> = details.iter().rev().map(|one| (sentence(one), one)).collect();
    let read = |words: &String| match by_sentence.get(words) {
        Some(&detail) => detail.clone(),
        None => warning_out(&Warning::of_sentence(words)),
    };
    sentences.iter().map(read).collect()
}

/// The sender with which an explained message goes on, and the rule behind it, if that is another sender.
pub fn new_sender(reply: &v1::ExplainIpReply) -> Option<String> {
    match (reply.new_sender.as_str(), reply.rewrite.as_str()) {
        ("", _) => None,
        (sender, "") => Some(sender.to_owned()),
        (sender, rewrite) => Some(format!("{sender}, by rewrite {rewrite}")),
    }
}

/// Replaces the warnings about a change.
pub fn set(reply: &mut v1::WriteReply, warnings: impl IntoIterator<Item = v1::Warning>) {
    reply.warning_details = warnings.into_iter().collect();
    reply.warnings = reply.warning_details.iter().map(sentence).collect();
}

#[cfg(test)]
mod tests {
    use posthouse_policy::advice::command;

    use super::*;

    #[test]
    fn a_kind_does_not_depend_on_the_wording() {
        let warning = Warning::new(WarningKind::NoAdmin, "in other words").remedy("as root", command!("posthousectl"));
        let mut reply = v1::WriteReply::default();
        set(&mut reply, [warning_out(&warning)]);
        assert_eq!(reply.warnings, [warning.to_string()]);
        let read = of_change(&reply);
        assert!(is(&read[0], WarningKind::NoAdmin));
        assert_eq!(command_of(&read[0].remedies[0]), warning.remedies[0].command);
    }
}
