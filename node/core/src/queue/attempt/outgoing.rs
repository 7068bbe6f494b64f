//! Prepares a message for a next hop: the author that the route requires, 7-bit text where 8BITMIME is missing, and
//! DKIM signatures. These come last, of the message as its receiver gets it. They stand first, so the message is read
//! twice.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_outbound::{BodySource, Downgrade, Extensions, Transaction, WireForm};
use posthouse_policy::route::{SendConnector, SmartHost};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::dkim::Signer;
use posthouse_smtp::mail::header_fields::values_of;
use posthouse_smtp::mail::rewrite::{author_addresses, rewrite_from};
use posthouse_smtp::mail::{BodyType, Domain, Mailbox, Reply};
use posthouse_storage::spool::{MessageRecord, SpoolError};
use tokio::time::timeout;

use super::body_conversion::{Conversion, find_conversion, needs_no_conversion};
use super::message_body::{HeaderChange, MessageBody};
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
    offers: &Extensions,
) -> bool {
    let is_rewritten = route.is_some_and(|route| route.rewrite_from.is_some());
    !is_rewritten && needs_no_conversion(record, offers) && !may_sign(shared, record)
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
    let prepared = match find_conversion(shared, record, offers).await {
        Ok(Conversion::Impossible(reply)) => return Err(reply),
        Ok(Conversion::None) => {
            body.downgrade = None;
            change_header(shared, route, record, transaction, body).await
        }
        Ok(Conversion::SevenBit { size }) => {
            (transaction.size, transaction.eight_bit) = (size, false);
            body.downgrade = Some(Downgrade::default());
            change_header(shared, route, record, transaction, body).await
        }
        Err(error) => Err(error),
    };
    prepared.map_err(|error| {
        let reply = Reply::new(451, None, format!("message could not be read: {error}"));
        body.error = Some(error);
        reply
    })
}

/// Rewrites the author and signs, where the route and the keys require it.
async fn change_header(
    shared: &QueueShared,
    route: &SendConnector,
    record: &MessageRecord,
    transaction: &mut Transaction,
    body: &mut MessageBody,
) -> Result<(), SpoolError> {
    body.header = HeaderChange::default();
    let is_signed = may_sign(shared, record);
    if route.rewrite_from.is_none() && !is_signed {
        return Ok(());
    }
    let reader = match body.share() {
        Some(reader) => reader,
        None => match shared.spool.open_message(record.id).await? {
            Some(message) => message.body,
            // It was deleted meanwhile: `body` finds out.
            None => return Ok(()),
        },
    };
    let mut copy = MessageBody::new(reader);
    let mut header = copy.read_header().await?;
    if let Some(address) = &route.rewrite_from {
        // A provider that demands one sender also refuses a device without any. Our own reports stay without a sender
        // where the route has no login, so that they get no report in turn.
        if !(transaction.reverse_path.is_empty() && is_own_report(record)) {
            transaction.reverse_path = address.text();
        }
        let rewritten = rewrite_from(&header, address, &reachable_authors(shared, &header).await);
        body.header = HeaderChange { replaced: header.len(), header: rewritten.clone(), signatures: String::new() };
        transaction.size = (transaction.size + rewritten.len() as u64).saturating_sub(header.len() as u64);
        header = rewritten;
    }
    // Amazon SES refuses a second signature for good: "Duplicate header 'DKIM-Signature'".
    let takes_one = route.smart_hosts.iter().any(SmartHost::is_amazon_ses);
    let has_room = !takes_one || values_of(&header, "dkim-signature").next().is_none();
    if is_signed
        && has_room
        && let Some(author) = author_addresses(&header).first()
    {
        copy.header = body.header.clone();
        copy.downgrade = body.downgrade.as_ref().map(|_| Downgrade::default());
        body.header.signatures = signatures(shared, author.domain(), takes_one, copy).await?;
        transaction.size += body.header.signatures.len() as u64;
    }
    Ok(())
}

/// Signs a message for the domain of its author; empty if there are no keys. With `takes_one`, RSA comes first.
async fn signatures(
    shared: &QueueShared,
    domain: &Domain,
    takes_one: bool,
    mut message: MessageBody,
) -> Result<String, SpoolError> {
    let view = Arc::clone(&shared.deps.view.borrow());
    let mut keys = shared.deps.dkim_keys.of(&view.state, domain);
    if takes_one {
        keys = keys.into_iter().min_by_key(|key| key.algorithm()).into_iter().collect();
    }
    if keys.is_empty() {
        return Ok(String::new());
    }
    let (mut form, mut signer) = (WireForm::default(), Signer::default());
    loop {
        match message.next_piece().await {
            Ok(Some(piece)) => signer.add(&form.add(piece)),
            Ok(None) => break,
            // Without an error of the spool the conversion failed, which was tried before.
            Err(_) => return message.error.take().map_or_else(|| Ok(String::new()), Err),
        }
    }
    signer.add(&form.finish());
    let signed = signer.sign(keys.iter().map(AsRef::as_ref), now_ms() / 1000);
    Ok(signed.unwrap_or_else(|error| {
        tracing::error!(%domain, %error, "a message leaves unsigned");
        String::new()
    }))
}

/// Whether a message may have signatures of this cluster: only those of clients that may relay, because any other
/// client can write any author. `BODY=BINARYMIME` has no lines, which signatures need.
fn may_sign(shared: &QueueShared, record: &MessageRecord) -> bool {
    let has_keys = !shared.deps.view.borrow().state.dkim.is_empty();
    has_keys && record.body != BodyType::BinaryMime && shared.is_from_trusted_client(record)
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
