//! Clients that are deferred because their messages fill the disks or the queues.

use std::collections::BTreeMap;

use posthouse_client::parse::grouped;
use posthouse_client::words::size;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_proto::v1::LargeClient;

use super::risks::Survey;
use crate::quotas::words_for;
use crate::risk_words::mail_risk;

/// A risk for each such client.
pub(super) fn risks(survey: &Survey<'_>) -> Vec<Warning> {
    let mut places: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (member, answer) in survey.answered() {
        for one in answer.mail.iter().flat_map(|mail| &mail.large_clients) {
            places.entry(&one.client).or_default().push(place(&member.name, one));
        }
    }
    let risk = |(client, places): (&str, Vec<String>)| {
        let (name, noun, option, value) = words_for(client);
        let of_client = |words| command!("posthousectl").words(words).option(option, [value]);
        let cause = format!("it has more waiting than is left for other clients: {}", places.join("; "));
        mail_risk(WarningKind::LargeClient, format!("new messages of {name} are deferred"), cause)
            .about(noun, value)
            .remedy("to see what they wait for", of_client("queue list"))
            .remedy("if they are not wanted", of_client("queue delete"))
    };
    places.into_iter().map(risk).collect()
}

fn place(node: &str, LargeClient { counts_messages, share, left, .. }: &LargeClient) -> String {
    match counts_messages {
        true => format!("{} messages in the queue of {node}, which takes {} more", grouped(*share), grouped(*left)),
        false => format!("{} on the disk of {node}, which takes {} more", size(*share), size(*left)),
    }
}
