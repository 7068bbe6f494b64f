//! Starts a mail transaction with the parameters that the next hop supports, or refuses the message before anything is
//! sent.

use std::fmt::Write as _;

use super::transaction::{Expect, Progress, SendOptions};
use super::{Action, Client, Outcome, State, Transaction, ours};
use crate::mail::{EnhancedCode, Reply};

impl Client {
    /// Starts a transaction. Call it only after [`Action::Ready`] or [`Action::Finished`], and not for a transaction
    /// already started with [`Client::begin_next`].
    pub fn begin(&mut self, transaction: Transaction) {
        self.start(transaction, false);
    }

    /// As [`Client::begin`], but only `MAIL`, `RCPT` and `RSET` are sent. A recipient that the next hop would take has
    /// the outcome [`Outcome::Delivered`].
    pub fn begin_test(&mut self, transaction: Transaction) {
        self.start(transaction, true);
    }

    fn start(&mut self, transaction: Transaction, is_test: bool) {
        if !matches!(self.state, State::Ready) {
            let outcomes = vec![
                Outcome::Deferred { reply: ours(4, 4, 2, "no connection to the next hop".to_owned()) };
                transaction.recipients.len()
            ];
            self.actions.push_back(Action::Finished { outcomes, unanswered: true });
            return;
        }
        match self.prepare(transaction, is_test) {
            Ok((progress, out)) => {
                self.state = State::Transaction(progress);
                self.send(out);
            }
            Err(outcomes) => self.actions.push_back(Action::Finished { outcomes, unanswered: false }),
        }
    }

    /// Starts the next transaction before the reply to the current message has arrived, which saves a round trip. RFC
    /// 2920 §3.1 allows commands directly after mail data. Returns `false` if that is not possible; then start it later
    /// with [`Client::begin`].
    pub fn begin_next(&mut self, transaction: Transaction) -> bool {
        // Not after chunks, because a refused chunk requires RSET first.
        let ends = matches!(&self.state, State::EndOfData(progress) if progress.awaiting() != Some(Expect::Chunk));
        if !ends || self.next.is_some() || !self.extensions.pipelining {
            return false;
        }
        let Ok((progress, out)) = self.prepare(transaction, false) else { return false };
        self.next = Some(progress);
        self.send(out);
        true
    }

    /// Returns the first commands, or the outcomes if the message is refused before anything is sent.
    fn prepare(&mut self, transaction: Transaction, is_test: bool) -> Result<(Box<Progress>, Vec<u8>), Vec<Outcome>> {
        if let Some(limit @ 1..) = self.extensions.size
            && transaction.size > limit
        {
            // RFC 1870 §5: too large for the next hop.
            let text =
                format!("message of {} bytes exceeds the {limit} bytes that the next hop takes", transaction.size);
            let reply = Reply::new(552, Some(EnhancedCode::new(5, 3, 4)), text);
            return Err(vec![Outcome::Failed { reply, is_about_recipient: false }; transaction.recipients.len()]);
        }
        let outcomes = self.refused_for_utf8(&transaction);
        if outcomes.iter().all(Option::is_some) {
            return Err(outcomes.into_iter().flatten().collect());
        }
        let mut parameters = String::with_capacity(64);
        if self.extensions.size.is_some() {
            let _ = write!(parameters, " SIZE={}", transaction.size);
        }
        if transaction.binary {
            parameters.push_str(" BODY=BINARYMIME");
        } else if transaction.eight_bit && self.extensions.eight_bit_mime {
            parameters.push_str(" BODY=8BITMIME");
        }
        if transaction.needs_utf8() && self.extensions.smtp_utf8 {
            parameters.push_str(" SMTPUTF8");
        }
        if transaction.require_tls && self.extensions.require_tls {
            parameters.push_str(" REQUIRETLS");
        }
        if self.extensions.dsn {
            parameters.push_str(&transaction.dsn_mail);
        }
        let options = SendOptions {
            reset: std::mem::take(&mut self.reset),
            pipelining: self.extensions.pipelining,
            // Use BDAT only for messages that DATA cannot transfer. The 354 to DATA shows that the next hop will read a
            // message; one that offers CHUNKING but does not know BDAT would execute the lines of the message as
            // commands.
            chunking: transaction.binary && self.extensions.takes_binary(),
            dsn: self.extensions.dsn,
            is_test,
        };
        let (progress, out) = Progress::begin(transaction, &parameters, options, outcomes);
        Ok((Box::new(progress), out))
    }

    /// Outcomes of recipients that need SMTPUTF8 where the next hop does not offer it (RFC 6531 §3.1, RFC 6533 §3).
    fn refused_for_utf8(&self, transaction: &Transaction) -> Vec<Option<Outcome>> {
        let refuse = |detail, text: &str| {
            let reply = Reply::new(553, Some(EnhancedCode::new(5, 6, detail)), text.to_owned());
            Some(Outcome::Failed { reply, is_about_recipient: false })
        };
        let for_all = if self.extensions.smtp_utf8 {
            None
        } else if !transaction.reverse_path.is_ascii() {
            refuse(7, "the sender's address is not ASCII and the next hop does not offer SMTPUTF8")
        } else {
            None
        };
        let for_one = |path: &String| match path.is_ascii() || self.extensions.smtp_utf8 {
            true => None,
            false => refuse(7, "the recipient's address is not ASCII and the next hop does not offer SMTPUTF8"),
        };
        transaction.recipients.iter().map(|path| for_all.clone().or_else(|| for_one(path))).collect()
    }
}
