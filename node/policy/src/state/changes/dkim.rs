//! The DKIM keys of domains. A rollback does not restore them: an old key may be one that was replaced for a reason.

use std::collections::BTreeSet;

use posthouse_smtp::mail::Domain;
use posthouse_smtp::mail::dkim_key::DkimAlgorithm;
use serde::{Deserialize, Serialize};

use crate::advice::Warning;
use crate::state::apply::{Done, check_revision, delete as delete_object, one, put as put_object};
use crate::state::refusals::invalid;
use crate::state::{ClusterState, Command, ObjectKey, Refusal, SealedSecret};

/// Most domains with keys.
const DKIM_DOMAINS_MAX: usize = 1_000;
/// Most keys of one domain: one of each kind that signs, and those that begin or end.
const DKIM_KEYS_MAX: usize = 8;
/// RFC 1035 §2.3.4: a name has 255 octets, and the selector is a part of it.
const RECORD_NAME_MAX: usize = 253;

/// The keys that sign messages whose author is in a domain, or in a subdomain without keys of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DkimDomain {
    /// In lower case.
    pub domain: String,
    /// The newest last.
    pub keys: Vec<DkimKey>,
}

/// A DKIM key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DkimKey {
    /// Names the DNS record with the public key.
    pub selector: String,
    pub algorithm: DkimAlgorithm,
    /// The `p=` of the DNS record.
    pub public_key: String,
    /// The private key (PKCS#8, DER), sealed.
    pub sealed_key: SealedSecret,
    /// Whether messages are signed with it. A new key waits for its DNS record, an old one for its last message.
    pub signs: bool,
    /// When, in unix milliseconds.
    pub created_at_ms: i64,
}

fn check(dkim: &DkimDomain) -> Result<(), String> {
    let is_domain =
        |name: &str| Domain::parse(name).is_ok_and(|parsed| parsed.as_str() == name && !parsed.is_literal());
    if !is_domain(&dkim.domain) {
        return Err(format!("\"{}\" is not a domain name", dkim.domain));
    }
    if !(1..=DKIM_KEYS_MAX).contains(&dkim.keys.len()) {
        return Err(format!("a domain has 1 to {DKIM_KEYS_MAX} keys"));
    }
    let mut selectors = BTreeSet::new();
    for key in &dkim.keys {
        let selector = &key.selector;
        if !is_selector(selector) || selector.len() + dkim.domain.len() + "._domainkey.".len() > RECORD_NAME_MAX {
            return Err(format!("\"{selector}\" is not a selector: it has lower-case letters, digits and hyphens"));
        }
        if !selectors.insert(selector) {
            return Err(format!("the selector {selector} is in use already"));
        }
    }
    let signing: Vec<DkimAlgorithm> = dkim.keys.iter().filter(|key| key.signs).map(|key| key.algorithm).collect();
    if signing.len() != signing.iter().collect::<BTreeSet<_>>().len() {
        return Err("only one key of each kind can sign".to_owned());
    }
    Ok(())
}

/// RFC 6376 §3.1: labels of a domain name. `2026` is one too.
fn is_selector(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    text.split('.').all(|label| {
        (1..=63).contains(&label.len())
            && label.bytes().all(is_allowed)
            && !label.starts_with('-')
            && !label.ends_with('-')
    })
}

pub(in crate::state) fn put(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    dkim: &DkimDomain,
) -> Result<Done, Refusal> {
    let name = &dkim.domain;
    let found = state.dkim.get(name);
    check_revision(found, command, "domain with DKIM keys", name)?;
    check(dkim).map_err(|cause| {
        let fix = "correct the domain or the selector; for the keys there are: posthousectl dkim list";
        invalid("PH-DKIM-003", format!("the DKIM keys of {name} are not valid"), cause, fix)
    })?;
    if found.is_none() && state.dkim.len() >= DKIM_DOMAINS_MAX {
        let cause = format!("a cluster has keys for at most {DKIM_DOMAINS_MAX} domains");
        return Err(invalid("PH-DKIM-003", "too many domains", cause, "delete one: posthousectl dkim delete DOMAIN"));
    }
    if found.is_some_and(|found| found.value == *dkim) {
        return Ok(Done::default());
    }
    let in_words = |key: &DkimKey| format!("{}{}", key.selector, if key.signs { " signs" } else { "" });
    let keys: Vec<String> = dkim.keys.iter().map(in_words).collect();
    let what = format!("changed the DKIM keys of {name}: {}", keys.join(", "));
    put_object(&mut state.dkim, revision, name.clone(), dkim.clone());
    let mut done = one(ObjectKey::Dkim(name.clone()), what);
    if !dkim.keys.iter().any(|key| key.signs) {
        done.warnings.push(unsigned(name));
    }
    Ok(done)
}

pub(in crate::state) fn delete(state: &mut ClusterState, command: &Command, name: &str) -> Result<Done, Refusal> {
    delete_object(&mut state.dkim, command, name, "domain with DKIM keys", "PH-DKIM-001", "dkim list")?;
    let done = one(ObjectKey::Dkim(name.to_owned()), format!("deleted the DKIM keys of {name}"));
    Ok(Done { warnings: vec![unsigned(name)], ..done })
}

fn unsigned(name: &str) -> Warning {
    Warning::remark(format!("messages from {name} are no longer signed"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::tests::{init, refusal, run, through_a_snapshot};
    use crate::state::{Change, Outcome};

    fn key(selector: &str, signs: bool) -> DkimKey {
        DkimKey {
            selector: selector.to_owned(),
            algorithm: DkimAlgorithm::Rsa,
            public_key: "QUJD".to_owned(),
            sealed_key: SealedSecret("sealed".to_owned()),
            signs,
            created_at_ms: 1,
        }
    }

    fn put(domain: &str, keys: &[DkimKey]) -> Change {
        Change::PutDkim { dkim: DkimDomain { domain: domain.to_owned(), keys: keys.to_vec() } }
    }

    #[test]
    fn keys_are_stored_and_deleted() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        let change = put("corp.example", &[key("s1", true), key("s2", false)]);
        assert_eq!(change.level(), 2);
        assert!(matches!(run(&mut state, 2, change.clone()), Outcome::Applied { changed: true, .. }));
        assert!(matches!(run(&mut state, 3, change), Outcome::Applied { changed: false, .. }));
        assert_eq!(through_a_snapshot(&state), state);
        assert!(!state.audit[&2].what.contains("sealed"), "{:?}", state.audit[&2]);
        let deleted = run(&mut state, 4, Change::DeleteDkim { domain: "corp.example".to_owned() });
        assert!(matches!(deleted, Outcome::Applied { warnings, .. } if warnings[0].contains("no longer signed")));
        let again = run(&mut state, 5, Change::DeleteDkim { domain: "corp.example".to_owned() });
        assert_eq!(refusal(again).code, "PH-DKIM-001");
    }

    #[test]
    fn unusable_keys_are_refused() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        for (domain, keys) in [
            ("Corp.example", vec![key("s1", true)]),
            ("[192.0.2.1]", vec![key("s1", true)]),
            ("corp.example", vec![]),
            ("corp.example", vec![key("s 1", true)]),
            ("corp.example", vec![key("s1", true), key("s1", false)]),
            ("corp.example", vec![key("s1", true), key("s2", true)]),
            ("corp.example", (0..=DKIM_KEYS_MAX).map(|n| key(&format!("s{n}"), false)).collect()),
        ] {
            assert_eq!(refusal(run(&mut state, 2, put(domain, &keys))).code, "PH-DKIM-003", "{domain} {keys:?}");
        }
        assert!(state.dkim.is_empty());
    }
}
