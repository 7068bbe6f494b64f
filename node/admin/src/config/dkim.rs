//! DKIM keys in the Admin API: made, replaced and deleted, and whether their DNS records are found. Private keys are
//! sealed here and never answered.

use std::sync::Arc;

use posthouse_policy::advice::{Warning, command};
use posthouse_policy::state::{Change, ClusterState, DkimDomain, DkimKey, SecretName, Versioned};
use posthouse_proto::problem::code;
use posthouse_proto::{rpc, v1};
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_runtime::shutdown::run_blocking;
use posthouse_smtp::mail::dkim_import::DkimImportError;
use posthouse_smtp::mail::dkim_key::{
    DkimAlgorithm, FoundRecord, NewDkimKey, quoted_strings, record_name, record_text,
};
use tonic::Status;

use crate::context::Context;
use crate::convert::bare;
use crate::peers::ask;
use crate::problem::{internal, invalid, not_found, reject};
use crate::rights::Actor;
use crate::write::{merged_write, write};

fn algorithm(word: &str) -> Result<DkimAlgorithm, Status> {
    let unknown =
        || reject("PH-DKIM-003", "the kind of the key is not valid", format!("\"{word}\" is not rsa or ed25519"));
    DkimAlgorithm::parse(word).ok_or_else(unknown)
}

fn missing(domain: &str) -> Status {
    reject(code::DKIM_NOT_FOUND, format!("{domain} has no DKIM key"), "messages from this domain are not signed")
}

/// The key that signs, and the newer one that waits to replace it.
fn pair(dkim: &DkimDomain, algorithm: DkimAlgorithm) -> (Option<&DkimKey>, Option<&DkimKey>) {
    let keys = || dkim.keys.iter().filter(|key| key.algorithm == algorithm);
    let signing = keys().find(|key| key.signs);
    let newest = keys().next_back().filter(|key| !key.signs);
    (signing, newest)
}

/// A selector that the domain does not use: the date, with a number if necessary.
fn new_selector(dkim: &DkimDomain, now_ms: i64) -> String {
    let date: String = rfc3339(now_ms).chars().take("2026-12-22".len()).filter(char::is_ascii_digit).collect();
    let names = std::iter::once(format!("ph{date}")).chain((2..).map(|number| format!("ph{date}-{number}")));
    let mut free = names.filter(|name| dkim.keys.iter().all(|key| key.selector != *name));
    free.next().unwrap_or_default()
}

/// Makes or imports a key: the first one of its kind, or with `rotate` the successor of the one that signs.
pub(crate) async fn add(
    context: &Context,
    actor: &Actor,
    request: v1::AddDkimKeyRequest,
) -> Result<v1::AddDkimKeyReply, Status> {
    let v1::AddDkimKeyRequest { domain, selector, algorithm: kind, rotate, options, private_key } = request;
    let (domain, now_ms) = (bare(&domain), now_ms());
    let (kind, made) = if private_key.is_empty() {
        let kind = algorithm(&kind)?;
        let made = run_blocking(move || NewDkimKey::generate(kind)).await;
        (kind, made.map_err(|error| internal("the DKIM key cannot be made", error))?)
    } else {
        let read = run_blocking(move || NewDkimKey::import(&private_key)).await;
        read.map_err(|error| unusable_key(error, &domain, rotate))?
    };
    let mut added;
    let written = merged_write!(context, actor, options, |view| {
        let found = view.state.dkim.get(&domain);
        let mut dkim = found.map_or_else(|| empty(&domain), |found| found.value.clone());
        match (rotate, pair(&dkim, kind)) {
            (false, (Some(signing), _)) => {
                let cause = format!("its {} key {} signs already", kind.as_str(), signing.selector);
                return Err(reject("PH-DKIM-002", format!("{domain} has such a DKIM key"), cause));
            }
            (true, (None, _)) => return Err(missing(&domain)),
            (true, (_, Some(waiting))) => {
                let cause = format!("the key {} waits for its DNS record", waiting.selector);
                return Err(reject("PH-DKIM-004", "a rotation has begun already", cause));
            }
            (false, (None, _)) | (true, (Some(_), None)) => {}
        }
        let selector = match selector.trim() {
            "" => new_selector(&dkim, now_ms),
            given => given.to_ascii_lowercase(),
        };
        let sealed = context
            .data_key
            .seal(&SecretName::DkimKey { domain: &domain, selector: &selector }.context(), &made.private_key);
        let key = DkimKey {
            selector,
            algorithm: kind,
            public_key: made.public_key.clone(),
            sealed_key: sealed.map_err(|error| internal("the DKIM key cannot be sealed", error))?,
            signs: !rotate,
            created_at_ms: now_ms,
        };
        added = key_out(&domain, &key, 0);
        dkim.keys.push(key);
        (Change::PutDkim { dkim }, Some(found.map_or(0, |found| found.revision)), vec![])
    })?;
    let key = v1::DkimKey { revision: written.revision, ..added };
    Ok(v1::AddDkimKeyReply { write: Some(written), key: Some(key) })
}

fn unusable_key(error: DkimImportError, domain: &str, rotate: bool) -> Status {
    let what = "the private key cannot be used";
    if error != DkimImportError::Short {
        return reject("PH-DKIM-003", what, error);
    }
    let verb = if rotate { "rotate" } else { "add" };
    let fix = format!(
        "make a new key, and publish its DNS record beside the old one: {}",
        command!("posthousectl dkim", verb, domain)
    );
    invalid("PH-DKIM-003", what, error, &fix)
}

fn empty(domain: &str) -> DkimDomain {
    DkimDomain { domain: domain.to_owned(), keys: Vec::new() }
}

/// Signs with the newest key from now on. The old one stays, because its DNS record must stay too.
pub(crate) async fn finish_rotation(
    context: &Context,
    actor: &Actor,
    request: v1::FinishDkimRotationRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::FinishDkimRotationRequest { domain, algorithm: kind, force, options } = request;
    let (domain, kind) = (bare(&domain), algorithm(&kind)?);
    merged_write!(context, actor, options, |view| {
        let found = view.state.dkim.get(&domain).ok_or_else(|| missing(&domain))?;
        let mut dkim = found.value.clone();
        let (old, Some(new)) = pair(&found.value, kind) else {
            let cause = format!("no {} key of {domain} waits", kind.as_str());
            return Err(reject("PH-DKIM-004", "there is no rotation to finish", cause));
        };
        if !force {
            let (is_found, result) = look_up(context, &domain, new).await;
            if !is_found {
                let cause = format!("{}: {result}", record_name(&domain, &new.selector));
                return Err(reject("PH-DKIM-005", "the new key does not sign yet", cause));
            }
        }
        for key in &mut dkim.keys {
            key.signs = if key.algorithm == kind { key.selector == new.selector } else { key.signs };
        }
        let advice = old.map(|DkimKey { selector, .. }| {
            let text =
                format!("the DNS record of {selector} must stay until the last message signed with it has arrived");
            let delete = command!("posthousectl dkim delete", domain, "--selector", selector);
            Warning::remark(text).remedy("delete the key in two weeks", delete)
        });
        (Change::PutDkim { dkim }, Some(found.revision), Vec::from_iter(advice))
    })
}

/// Deletes one key of a domain, or all.
pub(crate) async fn delete(
    context: &Context,
    actor: &Actor,
    request: v1::DeleteDkimKeyRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::DeleteDkimKeyRequest { domain, selector, options } = request;
    let (domain, selector) = (bare(&domain), selector.trim().to_ascii_lowercase());
    if selector.is_empty() {
        return write(context, actor, options, Change::DeleteDkim { domain }, vec![]).await;
    }
    merged_write!(context, actor, options, |view| {
        let found = view.state.dkim.get(&domain).ok_or_else(|| missing(&domain))?;
        let mut dkim = found.value.clone();
        dkim.keys.retain(|key| key.selector != selector);
        if dkim.keys.len() == found.value.keys.len() {
            return Err(not_found(code::DKIM_NOT_FOUND, "DKIM key", &record_name(&domain, &selector)));
        }
        let change = match dkim.keys.is_empty() {
            true => Change::DeleteDkim { domain: domain.clone() },
            false => Change::PutDkim { dkim },
        };
        (change, Some(found.revision), vec![])
    })
}

fn key_out(domain: &str, key: &DkimKey, revision: u64) -> v1::DkimKey {
    let record = record_text(key.algorithm, &key.public_key);
    v1::DkimKey {
        domain: domain.to_owned(),
        selector: key.selector.clone(),
        algorithm: key.algorithm.as_str().to_owned(),
        signs: key.signs,
        record_name: record_name(domain, &key.selector),
        record_strings: quoted_strings(&record),
        record,
        created_at: rfc3339(key.created_at_ms),
        revision,
    }
}

pub(crate) fn list(state: &ClusterState, revision: u64) -> v1::ListDkimKeysReply {
    let keys_of = |found: &Versioned<DkimDomain>| {
        let dkim = &found.value;
        dkim.keys.iter().map(|key| key_out(&dkim.domain, key, found.revision)).collect::<Vec<_>>()
    };
    v1::ListDkimKeysReply { keys: state.dkim.values().flat_map(keys_of).collect(), revision }
}

/// Looks up the DNS records, on all nodes because they may use different name servers.
pub(crate) async fn check(
    context: &Arc<Context>,
    request: v1::CheckDkimKeysRequest,
) -> Result<v1::CheckDkimKeysReply, Status> {
    let domain = bare(&request.domain);
    let view = context.view();
    let wanted = view.state.dkim.values().map(|found| &found.value);
    let wanted: Vec<&DkimDomain> = wanted.filter(|dkim| domain.is_empty() || dkim.domain == domain).collect();
    if wanted.is_empty() && !domain.is_empty() {
        return Err(missing(&domain));
    }
    let here = async {
        let keys = wanted.iter().flat_map(|dkim| dkim.keys.iter().map(move |key| (*dkim, key)));
        futures_util::future::join_all(keys.map(|(dkim, key)| async move {
            let (found, result) = look_up(context, &dkim.domain, key).await;
            let (_, next) = pair(dkim, key.algorithm);
            let is_next = next.is_some_and(|next| next.selector == key.selector);
            let (node, selector) = (context.node_name.clone(), key.selector.clone());
            v1::CheckedDkimKey { node, domain: dkim.domain.clone(), selector, found, signs: key.signs, is_next, result }
        }))
        .await
    };
    let others = async {
        if request.this_node_only {
            return (Vec::new(), Vec::new());
        }
        let asked = v1::CheckDkimKeysRequest { this_node_only: true, ..request.clone() };
        ask(context, "", rpc::CheckDkimKeys, &asked).await
    };
    let (mut keys, (came, unreachable)) = tokio::join!(here, others);
    keys.extend(came.into_iter().flat_map(|other| other.keys));
    keys.sort_by(|a, b| (&a.domain, &a.selector, &a.node).cmp(&(&b.domain, &b.selector, &b.node)));
    Ok(v1::CheckDkimKeysReply { keys, unreachable })
}

/// Whether verifiers that ask the name servers of this node find the key, and the result in words.
async fn look_up(context: &Context, domain: &str, key: &DkimKey) -> (bool, String) {
    let found = context.queue.find_dkim_record(domain, key).await;
    let result = match &found {
        Ok(FoundRecord::Matches) => "found".to_owned(),
        Ok(FoundRecord::OtherKey) => "the record has another key".to_owned(),
        Ok(FoundRecord::Revoked) => "the record is empty, which revokes the key".to_owned(),
        Ok(FoundRecord::Foreign) => "the text there is not a DKIM record".to_owned(),
        Err(error) => error.to_string(),
    };
    (found == Ok(FoundRecord::Matches), result)
}

#[cfg(test)]
mod tests {
    use posthouse_policy::state::SealedSecret;

    use super::*;

    fn key(selector: &str, signs: bool) -> DkimKey {
        DkimKey {
            selector: selector.to_owned(),
            algorithm: DkimAlgorithm::Rsa,
            public_key: String::new(),
            sealed_key: SealedSecret(String::new()),
            signs,
            created_at_ms: 0,
        }
    }

    #[test]
    fn only_a_newer_key_waits_for_a_rotation() {
        let found = |keys: &[(&str, bool)]| {
            let keys = keys.iter().map(|(selector, signs)| key(selector, *signs)).collect();
            let dkim = DkimDomain { domain: "corp.example".to_owned(), keys };
            let (signing, waiting) = pair(&dkim, DkimAlgorithm::Rsa);
            [signing, waiting].map(|key| key.map_or("", |key| &key.selector).to_owned())
        };
        assert_eq!(found(&[("a", true)]), ["a", ""]);
        assert_eq!(found(&[("a", true), ("b", false)]), ["a", "b"]);
        assert_eq!(found(&[("a", false), ("b", true)]), ["b", ""]);
        assert_eq!(found(&[("b", false)]), ["", "b"]);
    }

    #[test]
    fn selectors_are_dates_and_unique() {
        let mut dkim = empty("corp.example");
        for expected in ["ph20261222", "ph20261222-2", "ph20261222-3"] {
            let selector = new_selector(&dkim, 1_797_900_000_000);
            assert_eq!(selector, expected);
            dkim.keys.push(key(&selector, false));
        }
    }
}
