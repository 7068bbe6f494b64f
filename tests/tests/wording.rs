//! Facts travel as fields, and become words last. These tests read the product's code for the two usual ways to break
//! that rule: a search for words, and a value that is formatted into a command.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use posthouse_tests::repository;
use posthouse_tests::sources::{code, files};
use regex::Regex;

/// The files that search for words, by their reason. A new decision needs a field, not an entry here.
const SEARCHES: &[(&str, &[&str])] = &[
    (
        "a stored text: this file writes and reads it, and tests the round trip and the released wordings",
        &[
            "node/policy/src/state/audit.rs",
            "node/smtp/src/smtp/client/failed_attempt.rs",
            "node/storage/src/spool/recovery/quarantine_reason.rs",
            "node/storage/src/spool/tracking/event_detail.rs",
        ],
    ),
    (
        "a name or mark: one constant serves its writer and its reader",
        &[
            "ctl/src/config_files/imported.rs",
            "node/admin/src/records/audit.rs",
            "node/outbound/src/tls_policy/secure_dns.rs",
            "node/policy/src/address/rule.rs",
            "node/policy/src/route/send.rs",
        ],
    ),
    ("files of versions before 0.4.0, which have no fields", &["node/core/src/records/journal/import.rs"]),
    (
        "the result is only another wording or layout of the same text",
        &[
            "node/console/src/ui/parts.rs",
            "node/core/src/queue/results/tls_report_mail.rs",
            "node/policy/src/advice/warning.rs",
        ],
    ),
    (
        "texts of providers, classified where they enter",
        &["node/outbound/src/oauth/answer.rs", "node/outbound/src/replies/mod.rs"],
    ),
    (
        "texts of RocksDB, clap, the TOML parser and the system, classified where they enter",
        &[
            "ctl/src/client.rs",
            "ctl/src/parser_error.rs",
            "node/outbound/src/connections/open.rs",
            "node/runtime/src/config_file.rs",
            "node/src/start_check.rs",
            "node/storage/src/disk/mod.rs",
            "node/storage/src/journal/mod.rs",
            "node/storage/src/spool/db/store.rs",
            "node/storage/src/spool/recovery/quarantine.rs",
            "node/storage/src/spool/write/large_body.rs",
        ],
    ),
    ("the status of ufw and firewalld", &["node/src/setup/firewall.rs"]),
    ("codes of Active Directory", &["node/core/src/directory/schema.rs"]),
    ("words of HTTP and PEM", &["node/import/src/pem_file.rs", "node/admin/src/rights.rs"]),
    (
        "logs and settings of other mail servers",
        &[
            "ctl/src/import/clients/files.rs",
            "ctl/src/import/clients/postfix.rs",
            "ctl/src/import/clients/protocol.rs",
            "ctl/src/import/clients/tracking.rs",
            "node/import/src/exports/exchange/rights.rs",
            "node/import/src/exports/iis/mod.rs",
            "node/import/src/exports/postfix/file.rs",
        ],
    ),
];

/// A string that has a small letter beside a space, or three spaces.
const WORDS: &str = r#""[^"\n]*(?:[a-z]:? | [a-z(]|   )[^"\n]*""#;

/// The files of the product whose code has this property.
fn files_with(property: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let all = ["node", "ctl/src", "proto/src"].iter().flat_map(|root| files(&repository().join(root)));
    let found = all.filter(|file| property(&code(file)));
    found.map(|file| file.strip_prefix(repository()).unwrap().display().to_string()).collect()
}

#[test]
fn only_listed_files_search_for_words() {
    let constant = Regex::new(&format!(r"const (\w+): &str =\s*{WORDS}")).unwrap();
    let methods = "contains|starts_with|ends_with|r?split|r?split_once|strip_prefix|strip_suffix|r?find|replacen?|trim_\\w+_matches";
    let search =
        Regex::new(&format!(r"(?:\.(?:{methods})\(\s*|[!=]= )(?:&?format!\()?(?:{WORDS}|([A-Z_]{{2,}})\b)")).unwrap();
    let arm = Regex::new(r#""[a-z]+ [a-z][^"\n]*"\)? =>"#).unwrap();
    let found = files_with(|code| {
        let has_words = |name: &str| constant.captures_iter(code).any(|found| &found[1] == name);
        arm.is_match(code)
            || search.captures_iter(code).any(|found| found.get(1).is_none_or(|name| has_words(name.as_str())))
    });
    let listed: BTreeSet<String> = SEARCHES.iter().flat_map(|(_, files)| *files).map(ToString::to_string).collect();
    let wrong: Vec<_> = found.symmetric_difference(&listed).collect();
    assert!(wrong.is_empty(), "these files search for words and are not listed, or the reverse: {wrong:#?}");
}

#[test]
fn no_value_is_formatted_into_a_command() {
    let continued = Regex::new(r"\\\n\s*").unwrap();
    let command =
        Regex::new(r"\b(?:posthousectl|sudo|openssl|keytool|systemctl|chmod|chown) (?:[\w.=/@*'-]+ )*[\w.=/@*'-]*\{")
            .unwrap();
    let found = files_with(|code| command.is_match(&continued.replace_all(code, "")));
    // It has only words of its own table of cmdlets.
    assert_eq!(Vec::from_iter(found), ["ctl/src/exchange_words.rs"], "make commands with advice::command!");
}
