//! The addresses with which a stored message is sent again: another recipient that an administrator names, or what the
//! aliases and rewrites of today make of the client's addresses. Pure.

use std::collections::BTreeSet;

use posthouse_policy::address::LOCALHOST;
use posthouse_policy::connector::{Client, ReceiveConnector, expansion_of, rewrite_of, sender_of, with_new_author};
use posthouse_policy::state::StateView;
use posthouse_smtp::mail::header_fields::is_signed;
use posthouse_smtp::mail::rewrite::{author_addresses, rewrite_from};
use posthouse_smtp::mail::{Envelope, EnvelopeRecipient, ForwardPath, Mailbox, Notify};

use crate::spool::{MessageRecord, Recipient};

/// Who sends a message again, and where.
#[derive(Clone, Copy, Default)]
pub struct ResendOrder<'a> {
    /// The administrator and the reason, for tracking.
    pub by: &'a str,
    /// These addresses take the place of the recipients. No alias applies to them.
    pub deliver_to: &'a [Mailbox],
    /// The aliases and rewrites to follow.
    pub view: Option<&'a StateView>,
}

impl<'a> From<&'a str> for ResendOrder<'a> {
    fn from(by: &'a str) -> Self {
        Self { by, ..Self::default() }
    }
}

/// The addresses of the new message.
pub(super) struct Readdressed {
    pub(super) envelope: Envelope,
    /// See [`MessageRecord::earlier_recipients`]. In lower case.
    pub(super) earlier: BTreeSet<String>,
}

impl ResendOrder<'_> {
    pub(super) fn readdress(&self, record: &MessageRecord, is_meant: impl Fn(&Recipient) -> bool) -> Readdressed {
        let lower = |path: &ForwardPath| path.text().to_lowercase();
        let (meant, others): (Vec<_>, Vec<_>) = record.recipients.iter().partition(|one| is_meant(one));
        let mut earlier: BTreeSet<String> =
            others.iter().map(|one| lower(&one.path)).chain(record.earlier_recipients.iter().cloned()).collect();
        meant.iter().for_each(|one| _ = earlier.remove(&lower(&one.path)));
        let mut envelope = Envelope {
            body: record.body,
            smtp_utf8: record.smtp_utf8,
            ret: record.ret,
            envid: record.envid.clone(),
            tls_demand: record.tls_demand,
            ..Envelope::new(record.reverse_path.clone(), [])
        };
        let (today, mut followed) = (self.view.map(|view| Today::new(view, record)), BTreeSet::new());
        for recipient in meant {
            let is_archive = today.as_ref().is_some_and(|today| today.is_archive(recipient));
            match &today {
                _ if !self.deliver_to.is_empty() && !is_archive => {}
                Some(today) if !is_archive => today.follow(recipient, &mut followed, &mut envelope),
                _ => envelope.recipients.push(as_stored(recipient)),
            }
        }
        envelope.recipients.retain(|one| !earlier.contains(&lower(&one.path)));
        envelope.recipients.extend(self.deliver_to.iter().map(|to| ForwardPath::Mailbox(to.clone()).into()));
        envelope.remove_duplicates();
        if let Some(Today { view, connector: Some(connector), .. }) = today {
            envelope.reverse_path =
                sender_of(connector, record.original_sender.as_ref().unwrap_or(&record.reverse_path), view);
        }
        Readdressed { envelope, earlier }
    }
}

/// The header with the author that a rewrite with `from_line` gives it today, if that is another author.
#[must_use]
pub fn with_author_of_today(view: &StateView, record: &MessageRecord, header: &[u8]) -> Option<Vec<u8>> {
    let connector = Today::new(view, record).connector?;
    let sender = record.original_sender.as_ref().unwrap_or(&record.reverse_path);
    let author = author_addresses(header).into_iter().next();
    let was_rewritten = record.original_sender.is_some() && record.reverse_path.mailbox() == author.as_ref();
    if !was_rewritten {
        return with_new_author(connector, header, sender, view);
    }
    let new = rewrite_of(connector, sender.mailbox()?, view)?;
    (Some(&new.mailbox) != author.as_ref() && !is_signed(header)).then(|| rewrite_from(header, &new.mailbox, &[]))
}

fn as_stored(recipient: &Recipient) -> EnvelopeRecipient {
    let Recipient { path, notify, orcpt, originals, .. } = recipient.clone();
    EnvelopeRecipient { path, notify, orcpt, originals }
}

/// The rules of today for the client of one message.
struct Today<'a> {
    view: &'a StateView,
    record: &'a MessageRecord,
    /// `None` if it was deleted.
    connector: Option<&'a ReceiveConnector>,
}

impl<'a> Today<'a> {
    fn new(view: &'a StateView, record: &'a MessageRecord) -> Self {
        Self { view, record, connector: view.state.connectors.get(&record.connector).map(|found| &*found.value) }
    }

    /// Whether the recipient is the copy for an archive, which no alias changes.
    fn is_archive(&self, recipient: &Recipient) -> bool {
        let of_routes = self.view.state.routes.values().filter_map(|route| route.value.archive_to.as_ref());
        let mut archives =
            of_routes.chain(self.connector.and_then(|connector| connector.archive_to.as_ref()?.mailbox()));
        recipient.notify == Some(Notify::NEVER) && archives.any(|archive| recipient.path.mailbox() == Some(archive))
    }

    /// Adds what the aliases make of the addresses that the client gave for `recipient`. Where that would give the client
    /// a right that it lacks, the recipient stays as it is. `followed` has the addresses that were added already.
    fn follow(&self, recipient: &Recipient, followed: &mut BTreeSet<String>, envelope: &mut Envelope) {
        let is_ours =
            |name: &&String| !recipient.originals.is_empty() || self.record.original_recipients.contains(name);
        let mut named: Vec<Mailbox> =
            recipient.named_as().filter(is_ours).filter_map(|name| Mailbox::parse_utf8(name).ok()).collect();
        if named.is_empty() {
            let Some(own) = recipient.path.mailbox() else { return envelope.recipients.push(as_stored(recipient)) };
            named.push(own.clone());
        }
        for original in named {
            if followed.contains(&original.text()) {
                continue;
            }
            let asked = EnvelopeRecipient {
                path: ForwardPath::Mailbox(original.clone()),
                originals: Vec::new(),
                ..as_stored(recipient)
            };
            match expansion_of(&self.record.connector, &original, self.view) {
                Some(found) if found.results.iter().all(|one| self.may_reach(&one.mailbox, one.is_granted)) => {
                    followed.insert(original.text());
                    envelope.discarded.extend(found.dropped.iter().map(Mailbox::text));
                    envelope
                        .recipients
                        .extend(asked.replaced_by(found.results.into_iter().map(|one| one.mailbox).collect()));
                }
                None if original.domain().as_str() != LOCALHOST && self.may_reach(&original, false) => {
                    envelope.recipients.push(asked)
                }
                _ => envelope.recipients.push(as_stored(recipient)),
            }
        }
    }

    fn may_reach(&self, mailbox: &Mailbox, is_granted: bool) -> bool {
        // The rights of a login are not known here, so only those of its connector count.
        let may_relay = self.connector.is_some_and(ReceiveConnector::relays_anonymously);
        (is_granted || may_relay || self.view.state.accepted_domain(mailbox.domain()).is_some())
            && self.connector.is_none_or(|connector| Client::is_listed(connector, mailbox))
    }
}
