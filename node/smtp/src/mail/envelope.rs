//! The envelope of a message (RFC 5321 §2.3.1): reverse-path, recipients, and the parameters of `MAIL` and `RCPT`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::address::Mailbox;
use super::dsn_parameters::ORCPT_MAX;
use super::dsn_parameters::{Notify, OriginalRecipient, Ret};
use super::{ForwardPath, ReversePath, TlsDemand};

/// What `BODY=` declared (RFC 6152 §2, RFC 3030 §3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BodyType {
    /// `7BIT`, or no `BODY` parameter.
    #[default]
    SevenBit,
    /// `8BITMIME`.
    EightBitMime,
    /// `BINARYMIME`: the body does not consist of lines.
    BinaryMime,
}

/// A message's sender, recipients and transaction parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// Receives non-delivery reports; null for reports themselves.
    pub reverse_path: ReversePath,
    /// The accepted recipients in the order given; none if all are discarded.
    pub recipients: Vec<EnvelopeRecipient>,
    /// Accepted recipients that aliases discard. Only tracking has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discarded: Vec<String>,
    /// The declared body type.
    pub body: BodyType,
    /// The declared `SIZE=` in bytes (RFC 1870 §6).
    pub declared_size: Option<u64>,
    /// Whether the client requested `SMTPUTF8` (RFC 6531 §3.4) and the header needs it. Non-ASCII addresses are
    /// checked separately.
    pub smtp_utf8: bool,
    /// `RET=`.
    pub ret: Option<Ret>,
    /// `ENVID=`, decoded.
    pub envid: Option<String>,
    /// `REQUIRETLS`, or the header's `TLS-Required`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_demand: Option<TlsDemand>,
}

impl Envelope {
    /// An envelope without parameters.
    #[must_use]
    pub fn new(reverse_path: ReversePath, recipients: impl IntoIterator<Item = ForwardPath>) -> Self {
        Self {
            reverse_path,
            recipients: recipients.into_iter().map(EnvelopeRecipient::from).collect(),
            discarded: Vec::new(),
            body: BodyType::default(),
            declared_size: None,
            smtp_utf8: false,
            ret: None,
            envid: None,
            tls_demand: None,
        }
    }

    /// Keeps the first of the recipients that differ only in case, with the reports that any of them asks for.
    pub fn remove_duplicates(&mut self) {
        let (mut places, mut kept) = (BTreeMap::new(), Vec::<EnvelopeRecipient>::new());
        for recipient in self.recipients.drain(..) {
            let place = *places.entry(recipient.path.text().to_lowercase()).or_insert(kept.len());
            let Some(first) = kept.get_mut(place) else {
                kept.push(recipient);
                continue;
            };
            if first.originals != recipient.originals {
                // An address that the client has also named itself is its own original.
                let is_named = first.originals.is_empty() || recipient.originals.is_empty();
                first.originals.extend(recipient.originals.into_iter().chain(is_named.then(|| first.path.text())));
            }
            if first.notify != recipient.notify {
                let any = |wants: fn(Option<Notify>) -> bool| wants(first.notify) || wants(recipient.notify);
                let (success, failure) = (any(Notify::wants_success), any(Notify::wants_failure));
                first.notify = Some(Notify { success, failure, delay: any(Notify::wants_delay) });
            }
        }
        self.recipients = kept;
    }

    pub fn forward_paths(&self) -> impl Iterator<Item = &ForwardPath> {
        self.recipients.iter().map(|recipient| &recipient.path)
    }
}

/// A recipient and its DSN parameters (RFC 3461).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvelopeRecipient {
    pub path: ForwardPath,
    /// `NOTIFY=`.
    pub notify: Option<Notify>,
    /// `ORCPT=`.
    pub orcpt: Option<OriginalRecipient>,
    /// The recipients of the client that aliases have replaced by this address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub originals: Vec<String>,
}

impl EnvelopeRecipient {
    /// The recipients that replace this one by an alias. They carry its address as `ORCPT`, and only the first reports
    /// a success (RFC 3461 §5.2.7.3).
    pub fn replaced_by(self, results: Vec<Mailbox>) -> impl Iterator<Item = Self> {
        let Self { path, notify, orcpt, .. } = self;
        let address_type = if path.mailbox().is_none_or(Mailbox::is_ascii) { "rfc822" } else { "utf-8" };
        let own = || OriginalRecipient { address_type: address_type.to_owned(), address: path.text() };
        let orcpt = orcpt.or_else(|| Some(own()).filter(|own| own.to_parameter().len() <= ORCPT_MAX));
        results.into_iter().enumerate().map(move |(index, mailbox)| Self {
            path: ForwardPath::Mailbox(mailbox),
            notify: notify.map(|notify| Notify { success: notify.success && index == 0, ..notify }),
            orcpt: orcpt.clone(),
            originals: vec![path.text()],
        })
    }
}

impl From<ForwardPath> for EnvelopeRecipient {
    fn from(path: ForwardPath) -> Self {
        Self { path, notify: None, orcpt: None, originals: Vec::new() }
    }
}
