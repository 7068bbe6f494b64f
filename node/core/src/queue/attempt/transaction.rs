//! The SMTP transaction for a message: what the next hop is sent as sender, recipients and DSN parameters.

use posthouse_outbound::{Transaction, no_route};
use posthouse_smtp::mail::dsn_parameters::xtext_encode;
use posthouse_smtp::mail::{BARE_POSTMASTER, BodyType, Domain, EnhancedCode, ForwardPath, Mailbox, Reply, TlsDemand};
use posthouse_storage::spool::{MessageRecord, Recipient};

use crate::queue::index::Job;
use crate::queue::results::dsn::reverse_path;
use crate::queue::results::outcomes::RecipientIndexes;
use crate::queue::shared::QueueShared;

/// Why a message to the bare postmaster waits.
const NO_POSTMASTER: &str = "no postmaster address is set: posthousectl settings set postmaster=ADDRESS";

/// The transaction for the recipients at `indexes`.
pub(in crate::queue) fn transaction(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
) -> Transaction {
    let postmaster = postmaster(shared);
    let sender = reverse_path(record, job.route.as_deref(), postmaster.as_ref());
    let recipients = || indexes.iter().filter_map(|&index| record.recipients.get(index));
    Transaction {
        reverse_path: sender.map(Mailbox::text).unwrap_or_default(),
        recipients: recipients()
            .map(|recipient| match (&recipient.path, &postmaster) {
                (ForwardPath::Postmaster, Some(target)) => target.text(),
                (path, _) => path.text(),
            })
            .collect(),
        size: record.length,
        eight_bit: record.body == BodyType::EightBitMime,
        binary: record.body == BodyType::BinaryMime,
        utf8_header: record.smtp_utf8,
        dsn_mail: mail_dsn_parameters(record),
        dsn_recipients: recipients().map(rcpt_dsn_parameters).collect(),
        require_tls: record.tls_demand == Some(TlsDemand::Required),
    }
}

/// `RET` and `ENVID` for `MAIL`, as the client gave them (RFC 3461 §4.3, §4.4).
fn mail_dsn_parameters(record: &MessageRecord) -> String {
    let ret = record.ret.map(|ret| format!(" RET={ret}")).unwrap_or_default();
    let envid = record.envid.as_deref().map(|envid| format!(" ENVID={}", xtext_encode(envid))).unwrap_or_default();
    ret + &envid
}

/// `NOTIFY` and `ORCPT` for `RCPT` (RFC 3461 §4.1, §4.2).
fn rcpt_dsn_parameters(recipient: &Recipient) -> String {
    let notify = recipient.notify.map(|notify| format!(" NOTIFY={notify}")).unwrap_or_default();
    let orcpt = recipient.orcpt.as_ref().map(|orcpt| format!(" ORCPT={}", orcpt.to_parameter())).unwrap_or_default();
    notify + &orcpt
}

/// The address that receives mail to the bare `postmaster`.
fn postmaster(shared: &QueueShared) -> Option<Mailbox> {
    shared.deps.view.borrow().state.postmaster().cloned()
}

/// The domain whose MX records are used, on routes that deliver by MX. For the bare postmaster it is that of the
/// configured address.
pub(in crate::queue) fn mx_domain(shared: &QueueShared, job: &Job) -> Option<Domain> {
    let domain = job.mx_domain.as_ref()?;
    if *domain == BARE_POSTMASTER {
        return postmaster(shared).map(|target| target.domain().clone());
    }
    Some(domain.clone())
}

/// Why a recipient has no route. Temporary: the message is delivered once an administrator adds the route or the
/// postmaster address.
pub(super) fn no_route_reply(shared: &QueueShared, path: &ForwardPath) -> Reply {
    match (path.domain(), postmaster(shared)) {
        (Some(domain), _) => no_route(domain.as_str()),
        (None, Some(target)) => no_route(target.domain().as_str()),
        (None, None) => Reply::new(451, Some(EnhancedCode::new(4, 3, 5)), NO_POSTMASTER),
    }
}
