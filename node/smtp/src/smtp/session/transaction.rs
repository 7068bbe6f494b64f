//! The mail transaction (RFC 5321 §3.3): `MAIL`, `RCPT`, and the driver's decision on each.

use std::time::Instant;

use super::transfer::Transfer;
use super::{Action, Awaiting, CloseReason, MessageLimit, Note, Session, Verdict};
use crate::mail::{BodyType, Envelope, EnvelopeRecipient, ForwardPath, Mailbox, Reply, TlsDemand, reply};
use crate::smtp::command::{MailCommand, RcptCommand};

/// Largest recipient list whose memory is kept for the next transaction.
const SPARE_RECIPIENTS_MAX: usize = 16;

/// A permitted sender and its permitted recipients.
#[derive(Debug)]
pub(super) struct Transaction {
    mail: MailCommand,
    pub(super) began: Instant,
    pub(super) recipients: Vec<EnvelopeRecipient>,
    /// The accepted `RCPT` commands, which an alias may turn into several recipients each.
    commands: usize,
    /// The unfinished message, between two `BDAT` chunks.
    pub(super) chunks: Option<Box<Transfer>>,
}

impl Transaction {
    pub(super) fn envelope(&self) -> Envelope {
        Envelope {
            reverse_path: self.mail.reverse_path.clone(),
            recipients: self.recipients.clone(),
            discarded: Vec::new(),
            body: self.body(),
            declared_size: self.mail.size,
            smtp_utf8: self.mail.smtp_utf8,
            ret: self.mail.ret,
            envid: self.mail.envid.clone(),
            tls_demand: self.mail.require_tls.then_some(TlsDemand::Required),
        }
    }

    pub(super) fn body(&self) -> BodyType {
        self.mail.body.unwrap_or_default()
    }

    pub(super) fn is_smtp_utf8(&self) -> bool {
        self.mail.smtp_utf8
    }
}

/// Senders and recipients.
impl Session {
    pub(super) fn handle_mail_command(&mut self, mail: MailCommand) {
        self.bypass_size_limit = false;
        let action = Action::CheckMail {
            reverse_path: mail.reverse_path.clone(),
            size: mail.size,
            body: mail.body.unwrap_or_default(),
        };
        self.ask(action, Awaiting::Mail(mail));
    }

    /// Lifts `max_message_size` for this transaction. Call it before [`Session::handle_mail`].
    pub fn bypass_size_limit(&mut self) {
        self.bypass_size_limit = true;
    }

    /// The driver's answer to [`Action::CheckMail`].
    pub fn handle_mail(&mut self, now: Instant, verdict: Verdict) {
        self.now = now;
        let mail = match self.awaiting.take() {
            Some(Awaiting::Mail(mail)) => mail,
            other => {
                self.awaiting = other;
                return;
            }
        };
        self.progress();
        match verdict {
            // RFC 1870 §6.1: refuse at `MAIL`, before mail data is sent.
            Verdict::Permit if mail.size.is_some_and(|size| self.is_oversize(size)) => {
                self.refuse_over(MessageLimit::MessageSize);
            }
            Verdict::Permit => {
                let recipients = std::mem::take(&mut self.spare_recipients);
                self.transaction = Some(Transaction { mail, began: self.now, recipients, commands: 0, chunks: None });
                self.send(&reply::sender_ok());
            }
            Verdict::Deny(reply) => self.send_verdict(&reply),
            Verdict::Close(reply) => self.refuse_and_close(&reply),
        }
    }

    pub(super) fn handle_rcpt_command(&mut self, rcpt: RcptCommand) {
        let accepted = self.transaction.as_ref().map_or(0, |transaction| transaction.commands);
        // RFC 5321 §4.5.3.1.10: reply 452; the message still goes to the recipients already accepted.
        if accepted >= usize::try_from(self.config.limits.max_recipients).unwrap_or(usize::MAX) {
            return self.refuse_over(MessageLimit::Recipients);
        }
        let action = Action::CheckRcpt { forward_path: rcpt.forward_path.clone() };
        self.ask(action, Awaiting::Rcpt(rcpt));
    }

    /// Replaces the recipient that is being checked. Call it before [`Session::handle_rcpt`].
    pub fn readdress(&mut self, forward_path: ForwardPath) {
        if let Some(Awaiting::Rcpt(rcpt)) = &mut self.awaiting {
            rcpt.forward_path = forward_path;
        }
    }

    /// Whether the client wrote the recipient that is being checked without a domain.
    #[must_use]
    pub fn is_recipient_completed(&self) -> bool {
        self.is_completed
    }

    /// Replaces the recipient that is being checked by the results of its alias. Call it before
    /// [`Session::handle_rcpt`].
    pub fn expand(&mut self, results: Vec<Mailbox>) {
        self.alias_results = results;
    }

    /// The driver's answer to [`Action::CheckRcpt`].
    pub fn handle_rcpt(&mut self, now: Instant, verdict: Verdict) {
        self.now = now;
        let results = std::mem::take(&mut self.alias_results);
        let RcptCommand { forward_path, notify, orcpt, .. } = match self.awaiting.take() {
            Some(Awaiting::Rcpt(rcpt)) => rcpt,
            other => {
                self.awaiting = other;
                return;
            }
        };
        self.progress();
        match verdict {
            Verdict::Permit => {
                if let Some(transaction) = &mut self.transaction {
                    let recipient = EnvelopeRecipient { notify, orcpt, ..forward_path.into() };
                    match results.is_empty() {
                        true => transaction.recipients.push(recipient),
                        false => transaction.recipients.extend(recipient.replaced_by(results)),
                    }
                    transaction.commands += 1;
                }
                self.send(&reply::recipient_ok());
            }
            Verdict::Deny(reply) => self.send_verdict(&reply),
            Verdict::Close(reply) => self.refuse_and_close(&reply),
        }
    }

    /// Ends the transaction; the driver discards an unfinished message.
    pub(super) fn abandon_transaction(&mut self) {
        if self.keeps_chunks() {
            self.act(Action::Abort);
        }
        if let Some(Transaction { mut recipients, .. }) = self.transaction.take()
            && recipients.capacity() <= SPARE_RECIPIENTS_MAX
        {
            recipients.clear();
            self.spare_recipients = recipients;
        }
    }

    pub(super) fn body(&self) -> BodyType {
        self.transaction.as_ref().map(Transaction::body).unwrap_or_default()
    }

    /// Whether the session is between two chunks of a message.
    pub(super) fn has_chunks(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.chunks.is_some())
    }

    /// Whether the driver holds a part of that message.
    pub(super) fn keeps_chunks(&self) -> bool {
        let chunks = self.transaction.as_ref().and_then(|transaction| transaction.chunks.as_ref());
        chunks.is_some_and(|transfer| transfer.is_kept())
    }

    /// Refuses a command that exceeds a limit.
    fn refuse_over(&mut self, limit: MessageLimit) {
        self.act(Action::Note(Note::Limit(limit)));
        self.send(&limit.reply());
    }

    fn refuse_and_close(&mut self, reply: &Reply) {
        self.send(reply);
        self.close(CloseReason::Refused);
    }
}
