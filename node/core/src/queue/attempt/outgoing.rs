//! Prepares a message for a next hop, in this order: the header that rewrites and the route require, the conversion for the next
//! hop's extensions, and DKIM signatures of the result. Signatures stand first, so the message is read for them before
//! it is sent.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_outbound::{Extensions, Transaction};
use posthouse_policy::route::{SendConnector, SmartHost};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::convert::{Plan, with_short_lines};
use posthouse_smtp::mail::dkim::Signer;
use posthouse_smtp::mail::dkim_key::SigningKey;
use posthouse_smtp::mail::header_fields::values_of;
use posthouse_smtp::mail::rewrite::{author_addresses, rewrite_from};
use posthouse_smtp::mail::{BodyType, Domain, EnhancedCode, Mailbox, Reply};
use posthouse_storage::spool::{MessageId, MessageRecord, with_author_of_today};
use tokio::time::timeout;

use super::body_conversion::{find_conversion, needs_no_conversion};
use super::forms::{Measured, SigningKeys};
use super::message_body::{BodyError, HeaderChange, MessageBody};
use crate::queue::results::dsn::is_own_report;
use crate::queue::shared::QueueShared;

/// Old authors that a new `Reply-To` has at most.
const REPLY_TO_MAX: usize = 5;
/// Time to find out whether replies reach the old authors. Delivery must not depend on it.
const REPLY_TO_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether a message is sent as it is stored, as far as that is certain without reading it.
pub(super) fn is_sent_unchanged(
    shared: &QueueShared,
    route: Option<&SendConnector>,
    record: &MessageRecord,
    body: &MessageBody,
    offers: &Extensions,
) -> bool {
    body.new_sender.is_none()
        && !route.is_some_and(changes_header)
        && needs_no_conversion(record, offers)
        && !may_sign(shared, record)
}

fn changes_header(route: &SendConnector) -> bool {
    route.rewrite_from.is_some() || !route.header_edits().is_empty()
}

/// Prepares `transaction` and `body`, which must not have begun, for a next hop with the extensions `offers`.
///
/// # Errors
/// The reply in place of the next hop's, if the message cannot be sent there. If it cannot be read, `body` has the
/// error.
pub(super) async fn prepare(
    shared: &QueueShared,
    route: &SendConnector,
    record: &MessageRecord,
    offers: &Extensions,
    transaction: &mut Transaction,
    body: &mut MessageBody,
) -> Result<(), Reply> {
    body.header = HeaderChange::default();
    body.convert(None);
    if is_sent_unchanged(shared, Some(route), record, body, offers) && body.work.sharing().is_none() {
        return Ok(());
    }
    // In a box, because it is large and plain messages do not need it.
    Box::pin(change(shared, route, record, offers, transaction, body)).await.map_err(|error| match error {
        // RFC 3463 §3.7: X.6.3, conversion required but not supported.
        BodyError::Inconvertible(error) => Reply::new(554, Some(EnhancedCode::new(5, 6, 3)), error.to_string()),
        BodyError::Unreadable(error) => {
            Reply::new(451, None, format!("message could not be read: {}", body.error.insert(error)))
        }
    })
}

async fn change(
    shared: &QueueShared,
    route: &SendConnector,
    record: &MessageRecord,
    offers: &Extensions,
    transaction: &mut Transaction,
    body: &mut MessageBody,
) -> Result<(), BodyError> {
    let (may_sign, mut header) = (may_sign(shared, record), Vec::new());
    let is_header_changed = changes_header(route) || body.new_sender.is_some();
    if may_sign || is_header_changed {
        header = body.again().into_header().await?;
        body.work.wait(header.len()).await;
    }
    let replaced = header.len();
    if let Some((stored, _)) = &body.new_sender {
        let view = Arc::clone(&shared.deps.view.borrow());
        if let Some(new) = with_author_of_today(&view, stored, &header) {
            header = with_short_lines(&new);
        }
    }
    if let Some(address) = &route.rewrite_from {
        // A provider that demands one sender also refuses a device without any. Our own reports stay without a sender
        // where the route has no login, so that they get no report in turn.
        if !(transaction.reverse_path.is_empty() && is_own_report(record)) {
            transaction.reverse_path = address.text();
        }
        header = with_short_lines(&rewrite_from(&header, address, &reachable_authors(shared, &header).await));
    }
    if is_header_changed {
        let view = Arc::clone(&shared.deps.view.borrow());
        let (edited, spared) = route.header_edits().apply(&header, |name| view.state.is_own_name(name));
        header = edited;
        body.header = HeaderChange::new(replaced, header.clone(), spared.into_iter().collect());
        transaction.size = (transaction.size + header.len() as u64).saturating_sub(replaced as u64);
    }
    let mut keys = if may_sign { signing_keys(shared, route, &header) } else { Vec::new() };
    let (plan, binary) = find_conversion(record, offers, body).await?;
    let was_binary = record.body == BodyType::BinaryMime;
    (transaction.binary, transaction.eight_bit) = (binary, transaction.eight_bit || was_binary);
    body.convert(plan);
    body.share(record).await?;

    // Binary content has no lines, which signatures need.
    if binary && was_binary {
        keys.clear();
    }
    if keys.is_empty() && body.plan().is_none() {
        return Ok(());
    }
    let form = (body.form(record.id, body.plan().map(Plan::transport)), SigningKeys(keys.clone()));
    let read = Box::pin(measure(record.id, body, keys, header.len()));
    let Measured { size, signatures } = body.work.forms().measured.find_or_make(form, read).await?;
    transaction.size = size;
    body.header.signatures = signatures;
    Ok(())
}

/// Reads the message as its next hop gets it, and signs it with `keys`.
async fn measure(
    id: MessageId,
    body: &MessageBody,
    keys: Vec<Arc<SigningKey>>,
    header_bytes: usize,
) -> Result<Measured, BodyError> {
    let add = |(size, signer): &mut (u64, Option<Signer>), piece: &[u8]| {
        *size += piece.len() as u64;
        signer.iter_mut().for_each(|signer| signer.add(piece));
    };
    let (size, signer) = body.again().fold((0, (!keys.is_empty()).then(Signer::default)), add).await?;
    let Some(signer) = signer else { return Ok(Measured { size, signatures: String::new() }) };

    let at_secs = now_ms() / 1000;
    let signed = body.work.run(header_bytes, move || signer.sign(keys.iter().map(AsRef::as_ref), at_secs)).await;
    let signatures = signed.unwrap_or_else(|error| {
        tracing::error!(message.id = %id, %error, "a message leaves unsigned");
        String::new()
    });
    Ok(Measured { size: size + signatures.len() as u64, signatures })
}

/// The keys for the domain of the author.
fn signing_keys(shared: &QueueShared, route: &SendConnector, header: &[u8]) -> Vec<Arc<SigningKey>> {
    let Some(author) = author_addresses(header).into_iter().next() else { return Vec::new() };
    let view = Arc::clone(&shared.deps.view.borrow());
    let mut keys = shared.deps.dkim_keys.of(&view.state, author.domain());
    // Amazon SES refuses a second signature for good: "Duplicate header 'DKIM-Signature'". RSA comes first.
    if route.smart_hosts.iter().any(SmartHost::is_amazon_ses) {
        keys.sort_by_key(|key| key.algorithm());
        keys.truncate(usize::from(values_of(header, "dkim-signature").next().is_none()));
    }
    keys
}

/// Whether a message may have signatures of this cluster: only those of clients that may relay, because any other
/// client can write any author.
fn may_sign(shared: &QueueShared, record: &MessageRecord) -> bool {
    let has_keys = !shared.deps.view.borrow().state.dkim.is_empty();
    has_keys && shared.is_from_trusted_client(record)
}

/// The authors in `header` who can receive replies.
async fn reachable_authors(shared: &QueueShared, header: &[u8]) -> Vec<Mailbox> {
    let authors: Vec<Mailbox> = author_addresses(header).into_iter().take(REPLY_TO_MAX).collect();
    let reachable = join_all(authors.iter().map(|author| is_reachable(shared, author.domain()))).await;
    authors.into_iter().zip(reachable).filter_map(|(author, is_reachable)| is_reachable.then_some(author)).collect()
}

async fn is_reachable(shared: &QueueShared, domain: &Domain) -> bool {
    if shared.deps.view.borrow().state.accepted_domain(domain).is_some() {
        return true;
    }
    // RFC 6762 §3: `.local` is valid on one link only.
    if domain.is_literal() || domain.is_single_label() || domain.as_str().ends_with(".local") {
        return false;
    }
    // While DNS fails, a reply that comes back is better than one that its author never sees.
    timeout(REPLY_TO_TIMEOUT, shared.deps.outbound.dns.takes_mail(domain)).await.unwrap_or(true)
}
