//! The results of a test that each node has run.

use std::collections::BTreeSet;

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_proto::v1;
use posthouse_proto::words::TestStage;

use super::command::Command;
use super::parts::{answer, check, gap, post_button};
use super::text::{capital, sentence, text};
use crate::visit::{Page, Visit};

/// Whether the test has passed. That needs a result of every node.
pub(crate) fn verdict(reply: &v1::TestReply, passed: &str) -> Html {
    match reply.results.iter().find(|result| !result.ok) {
        Some(first) => {
            let failed = reply.results.iter().filter(|result| !result.ok);
            let nodes = Vec::from_iter(failed.map(|result| result.node.as_str()).collect::<BTreeSet<_>>());
            answer(Tone::Bad, &format!("The test failed on {}.", nodes.join(", ")), &sentence(&first.detail))
        }
        None if reply.results.is_empty() => answer(Tone::Warning, "Nothing was tested.", ""),
        None if reply.unreachable.is_empty() => answer(Tone::Good, passed, ""),
        None => gap(&reply.unreachable, "The test passed on the other nodes."),
    }
}

/// What becomes of messages on a route whose test has failed.
pub(crate) fn fate_of_mail(reply: &v1::TestReply) -> &'static str {
    let has_other_host =
        |failed: &v1::TestResult| reply.results.iter().any(|other| other.ok && other.node == failed.node);
    let mut failures = reply.results.iter().filter(|result| !result.ok);
    let has_passed = |node: &String| reply.results.iter().all(|result| result.ok || result.node != *node);
    let has_working_node = reply.results.iter().any(|result| has_passed(&result.node));
    if has_working_node && failures.clone().all(|failed| failed.failed_at() != TestStage::Login) {
        "Messages would take a detour through a node that has passed."
    } else if failures.clone().any(|failed| failed.is_returned) {
        "The cluster would accept this change, but such messages would fail, also those that wait now. \
         If only the recipient of the test is refused, go back and name another recipient."
    } else if failures.all(has_other_host) {
        "Messages would take the smart hosts that have passed."
    } else {
        "The cluster would accept this change, but messages would wait."
    }
}

/// Lines of a list of checks.
pub(crate) fn checks(reply: &v1::TestReply) -> Html {
    html! {
        @for result in &reply.results {
            @let server = if result.detail.contains(&result.server) { String::new() } else { format!(", {}", result.server) };
            (check(if result.ok { Tone::Good } else { Tone::Bad }, &format!("{}{server}: {}", result.node, result.detail)))
        }
        @for node in &reply.unreachable { (check(Tone::Warning, &format!("{node} was not tested."))) }
        @for warning in &reply.warnings { (check(Tone::Warning, &capital(warning))) }
    }
}

/// The page about the object in the field `name`. `words` are those of the command, and `back` is the object's list.
pub(crate) fn page(visit: &Visit, reply: &v1::TestReply, [words, passed, back]: [&str; 3]) -> Page {
    let name = visit.params.text("name");
    let content = html! {
        h1 { "Test of " (text(name)) }
        div.stack.narrow {
            (verdict(reply, passed))
            ul.checks { (checks(reply)) }
            (Command::new(words).argument(name))
            div.row { a.button.primary href=(back) { "Continue" } (post_button(visit, "Test again", &visit.path, name)) }
        }
    };
    Page { address: Some(back.to_owned()), ..Page::new(format!("Test of {name}"), content) }
}
