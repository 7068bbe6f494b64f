//! DKIM keys with their DNS records, and the check of these records.

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::list::{Cell, List};
use crate::ui::parts::{begin, changes, head, post_button};
use crate::ui::tested;
use crate::ui::text::{count, text};
use crate::visit::{Answer, Page, Visit};

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let keys = visit.ask(rpc::ListDkimKeys, &v1::ListRequest::default()).await?.keys;
    let row = |key: &v1::DkimKey| {
        let named = [("domain", key.domain.as_str()), ("selector", &key.selector)];
        let rotated = [("domain", key.domain.as_str()), ("algorithm", &key.algorithm), ("rotate", "true")];
        let follows = |new: &v1::DkimKey, old: &v1::DkimKey| {
            (&new.domain, &new.algorithm) == (&old.domain, &old.algorithm)
                && old.signs
                && old.created_at < new.created_at
        };
        let is_rival = |other: &v1::DkimKey| (&other.domain, &other.algorithm) == (&key.domain, &key.algorithm);
        let is_newest =
            keys.iter().rfind(|other| is_rival(other)).is_some_and(|newest| newest.selector == key.selector);
        let is_successor = is_newest && !key.signs;
        let is_replaceable = key.signs && !keys.iter().any(|other| follows(other, key));
        let buttons = [
            is_replaceable.then(|| begin("Replace", "/change/new-dkim-key", &rotated)),
            is_successor.then(|| begin("Sign with it", "/change/finish-dkim-rotation", &rotated)),
            Some(begin("Delete", "/change/delete-dkim-key", &named)),
        ];
        let buttons: Vec<_> = buttons.into_iter().flatten().collect();
        vec![
            Cell::text(&key.domain),
            if key.signs { Cell::badge(Tone::Good, "signs") } else { Cell::badge(Tone::Warning, "does not sign") },
            Cell::text(&key.record_name),
            Cell::new(&key.record, html! { details { summary { "Show" } (record(key)) } }),
            Cell::buttons(
                &html! { (post_button(visit, "Check", "/dkim/check", &key.domain)) (changes(visit, &key.record_name, &buttons)) },
            ),
        ]
    };
    let list = List {
        file: "dkim.csv",
        title: "Keys",
        headings: &["Domain", "State", "Name in DNS", "TXT record", "_Changes"],
        rows: keys.iter().map(row).collect(),
        empty: "There is no key, so Posthouse signs no message.",
    };
    let signing = count(keys.iter().filter(|key| key.signs).count() as u64, "key");
    let lead = format!(
        "Messages of logins and listed devices are signed with {signing}; other mail is not. Recipients can verify a signature only if its record is in DNS, which Check looks up."
    );
    let top = head(visit, "DKIM", &[begin("New key", "/change/new-dkim-key", &[])], &lead);
    list.answer(visit, |table| Page::new("DKIM", html! { (top) (table) (Command::new("dkim list")) }))
}

fn record(key: &v1::DkimKey) -> Html {
    html! { p.command { samp { (key.record) } button type="button" data-copy=(key.record) aria-label={ "Copy the record of " (key.record_name) } hidden { "Copy" } } }
}

/// For the result of a change: what to publish for the key with this name in DNS.
pub(crate) async fn to_publish(visit: &Visit, record_name: &str) -> Html {
    let keys = visit.ask(rpc::ListDkimKeys, &v1::ListRequest::default()).await.unwrap_or_default().keys;
    html! {
        p { "Publish a TXT record with the name " strong #record-name { (text(record_name)) } ". The page DKIM has its text too." }
        @if let Some(key) = keys.iter().find(|key| key.record_name == record_name) {
            (record(key))
            (post_button(visit, "Check", "/dkim/check", &key.domain))
        }
    }
}

pub(crate) async fn check_records(visit: &Visit) -> Result<Page, Failure> {
    let request = v1::CheckDkimKeysRequest { domain: visit.params.needed("name")?, this_node_only: false };
    let reply = visit.send(rpc::CheckDkimKeys, &request).await?;
    let result = |key: v1::CheckedDkimKey| v1::TestResult {
        node: key.node,
        server: format!("selector {}", key.selector),
        ok: key.found,
        detail: key.result,
        ..Default::default()
    };
    let reply = v1::TestReply {
        results: reply.keys.into_iter().map(result).collect(),
        unreachable: reply.unreachable,
        ..Default::default()
    };
    Ok(tested::page(visit, &reply, ["dkim check", "Every node finds the records in DNS.", "/dkim"]))
}
