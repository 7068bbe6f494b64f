//! One mail transaction of the client: the commands sent, their replies, and the outcome for each recipient.

use std::collections::VecDeque;

use super::Outcome;
use super::encoder::Encoder;
use crate::mail::Reply;

/// Most `RCPT` commands sent before their replies are read. The data in flight then fits into any socket buffer, so
/// neither side blocks (RFC 2920 §3.1).
const PIPELINED_RCPT_MAX: usize = 100;
/// Extra capacity for one more command, in octets.
const COMMAND_ROOM: usize = 64;

/// A message to deliver to a next hop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Without angle brackets; empty for the null reverse-path.
    pub reverse_path: String,
    /// Without angle brackets, at least one.
    pub recipients: Vec<String>,
    /// Bytes of the message.
    pub size: u64,
    /// Whether the message needs `BODY=8BITMIME`.
    pub eight_bit: bool,
    /// Whether to send it as `BODY=BINARYMIME` with `BDAT`. Requires
    /// [`Extensions::takes_binary`](super::Extensions::takes_binary).
    pub binary: bool,
    /// Whether the header contains UTF-8, so that SMTPUTF8 is declared if the next hop offers it (RFC 6531 §3.1).
    pub utf8_header: bool,
    /// Whether the next hop is asked for `REQUIRETLS`, if it offers that.
    pub require_tls: bool,
    /// The parameters `RET` and `ENVID` of `MAIL` (RFC 3461), such as ` RET=HDRS`, or empty.
    pub dsn_mail: String,
    /// The parameters `NOTIFY` and `ORCPT` of each `RCPT`, in the order of the recipients; missing ones are empty.
    pub dsn_recipients: Vec<String>,
}

impl Transaction {
    /// Whether an address or the header needs SMTPUTF8.
    #[must_use]
    pub fn needs_utf8(&self) -> bool {
        self.utf8_header || !self.reverse_path.is_ascii() || self.recipients.iter().any(|path| !path.is_ascii())
    }
}

/// The command that the next reply answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expect {
    Rset,
    Mail,
    Rcpt(usize),
    Data,
    /// A chunk that is not the last.
    Chunk,
    EndOfData,
}

/// How to send a transaction to this next hop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SendOptions {
    /// An earlier transaction is still open: send `RSET` first.
    pub(super) reset: bool,
    pub(super) pipelining: bool,
    /// Use `BDAT` instead of `DATA`.
    pub(super) chunking: bool,
    pub(super) dsn: bool,
    /// End with `RSET` in place of the message.
    pub(super) is_test: bool,
}

/// What to do after a reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Wait for the next reply.
    Wait,
    /// Send these commands.
    Send(Vec<u8>),
    /// Send the message.
    Body,
    /// Replies can no longer be matched to commands: close the connection. The next hop has not accepted the message.
    Lost,
    /// Every recipient has an outcome. `reset`: the next hop still has a transaction open.
    Finished { reset: bool },
}

/// A transaction in progress.
#[derive(Debug)]
pub(super) struct Progress {
    transaction: Transaction,
    outcomes: Vec<Option<Outcome>>,
    expected: VecDeque<Expect>,
    /// `MAIL`, held back until the reply to `RSET`, because there is no pipelining (RFC 2920 §3.1).
    waiting: Option<Vec<u8>>,
    accepted: usize,
    asked: usize,
    options: SendOptions,
    mail_accepted: bool,
    data_asked: bool,
    refused_chunk: bool,
    /// Whether the next hop has replied to this transaction, other than by closing the session.
    pub(super) answered: bool,
}

/// Appends one command, with capacity for the next.
fn put(out: &mut Vec<u8>, words: [&str; 5]) {
    out.reserve(words.iter().map(|word| word.len()).sum::<usize>() + COMMAND_ROOM);
    words.into_iter().for_each(|word| out.extend_from_slice(word.as_bytes()));
}

impl Progress {
    /// Starts the transaction. `parameters` follow the reverse-path; recipients that already have an outcome are left
    /// out.
    pub(super) fn begin(
        transaction: Transaction,
        parameters: &str,
        options: SendOptions,
        outcomes: Vec<Option<Outcome>>,
    ) -> (Self, Vec<u8>) {
        let mut out = Vec::with_capacity(512);
        put(&mut out, ["MAIL FROM:<", &transaction.reverse_path, ">", parameters, "\r\n"]);
        // Room for RSET, MAIL, one RCPT and DATA.
        let (mut expected, mut waiting) = (VecDeque::with_capacity(4), None);
        expected.push_back(Expect::Mail);
        if options.reset {
            expected.push_front(Expect::Rset);
            let mail = std::mem::replace(&mut out, b"RSET\r\n".to_vec());
            if options.pipelining {
                out.extend_from_slice(&mail);
            } else {
                waiting = Some(mail);
            }
        }
        let mut progress = Self {
            transaction,
            outcomes,
            expected,
            waiting,
            accepted: 0,
            asked: 0,
            options,
            mail_accepted: false,
            data_asked: false,
            refused_chunk: false,
            answered: false,
        };
        if options.pipelining {
            progress.ask_more(&mut out);
        }
        (progress, out)
    }

    /// The command that the next reply belongs to.
    pub(super) fn awaiting(&self) -> Option<Expect> {
        self.expected.front().copied()
    }

    /// Handles one reply.
    pub(super) fn handle_reply(&mut self, reply: &Reply) -> Step {
        let Some(expected) = self.expected.pop_front() else { return Step::Wait };
        match expected {
            Expect::Rset => {
                if let Some(mail) = self.waiting.take() {
                    return Step::Send(mail);
                }
            }
            Expect::Mail if reply.code.is_positive() => self.mail_accepted = true,
            Expect::Mail => self.settle_rest(reply),
            Expect::Rcpt(index) => self.handle_rcpt(index, reply),
            Expect::Data if reply.code.0 == 354 => {
                self.expected.push_back(Expect::EndOfData);
                if self.accepted > 0 {
                    return Step::Body;
                }
                // RFC 2920 §3.1: a server may reply 354 although it refused all recipients. Send only the final dot.
                return Step::Send(b".\r\n".to_vec());
            }
            Expect::Data if reply.code.is_transient() || reply.code.is_permanent() => {
                self.settle_rest(reply);
                return Step::Finished { reset: self.mail_accepted };
            }
            // Neither success nor refusal: replies and commands are out of step.
            Expect::Data => return Step::Lost,
            // RFC 5321 §4.2.4: the next hop does not know BDAT. It reads the message as commands, and its replies to
            // these would be taken for replies to ours.
            Expect::Chunk | Expect::EndOfData
                if self.options.chunking && !self.refused_chunk && matches!(reply.code.0, 500..=504) =>
            {
                self.settle_rest(reply);
                return Step::Lost;
            }
            Expect::Chunk if reply.code.is_positive() => return Step::Wait,
            Expect::Chunk => {
                // RFC 3030 §4.1: chunks already sent are refused too, and the last one ends the message; §2 requires
                // RSET afterwards.
                self.settle_rest(reply);
                self.refused_chunk = true;
                return Step::Wait;
            }
            Expect::EndOfData => {
                self.settle_rest(reply);
                return Step::Finished { reset: self.refused_chunk };
            }
        }
        if self.expected.is_empty() { self.go_on() } else { Step::Wait }
    }

    fn handle_rcpt(&mut self, index: usize, reply: &Reply) {
        if reply.code.is_positive() && self.mail_accepted {
            self.accepted += 1;
            if let Some(place) = self.outcomes.get_mut(index).filter(|_| self.options.is_test) {
                *place = Some(Outcome::of(reply));
            }
        } else if let Some(place @ None) = self.outcomes.get_mut(index) {
            *place = Some(match (reply.code.0, reply.enhanced.map(|code| (code.subject, code.detail))) {
                // RFC 3463 §3.3, §3.4: a mailbox problem, such as a full mailbox, or a message that is too large.
                (552, Some((2, _) | (3, 4))) => Outcome::refused(reply),
                // RFC 5321 §4.5.3.1.10: any other 552 to RCPT means too many recipients and is treated as 452.
                (552, _) => Outcome::deferred(reply),
                _ => Outcome::refused_recipient(reply),
            });
        }
    }

    /// All commands have replies: sends the next ones, or ends.
    fn go_on(&mut self) -> Step {
        if !self.mail_accepted {
            return Step::Finished { reset: false };
        }
        if self.asked == self.transaction.recipients.len() && self.options.is_test {
            self.mail_accepted = false;
            self.expected.push_back(Expect::Rset);
            return Step::Send(b"RSET\r\n".to_vec());
        }
        if self.asked == self.transaction.recipients.len() && self.accepted == 0 {
            return Step::Finished { reset: true };
        }
        let mut out = Vec::new();
        self.ask_more(&mut out);
        if out.is_empty() { Step::Body } else { Step::Send(out) }
    }

    /// Notes that `chunks` chunks were sent, not including the last.
    pub(super) fn note_chunks(&mut self, chunks: usize) {
        self.expected.extend(std::iter::repeat_n(Expect::Chunk, chunks));
    }

    /// Notes that the end of the message was sent. The reply to the final dot is expected since `DATA`.
    pub(super) fn note_end(&mut self) {
        if self.options.chunking {
            self.expected.push_back(Expect::EndOfData);
        }
    }

    /// The encoder for the message.
    pub(super) fn encoder(&self) -> Encoder {
        if self.options.chunking { Encoder::chunks() } else { Encoder::dots() }
    }

    fn ask_more(&mut self, out: &mut Vec<u8>) {
        let window = if self.options.pipelining { PIPELINED_RCPT_MAX } else { 1 };
        let mut more = 0;
        while self.asked < self.transaction.recipients.len() && more < window {
            let index = self.asked;
            self.asked += 1;
            if self.outcomes[index].is_some() {
                continue;
            }
            more += 1;
            let parameters = self.transaction.dsn_recipients.get(index).filter(|_| self.options.dsn);
            let parameters = parameters.map_or("", String::as_str);
            let path = &self.transaction.recipients[index];
            put(out, ["RCPT TO:<", path, ">", parameters, "\r\n"]);
            self.expected.push_back(Expect::Rcpt(index));
        }
        // With pipelining, DATA is the last command of the last group (RFC 2920 §3.1). BDAT must wait for the replies,
        // because it would send the message even if all recipients were refused.
        let all = self.asked == self.transaction.recipients.len();
        let last = all && (self.options.pipelining || more == 0);
        if last && !self.options.chunking && !self.options.is_test && !self.data_asked {
            out.extend_from_slice(b"DATA\r\n");
            self.expected.push_back(Expect::Data);
            self.data_asked = true;
        }
    }

    /// Whether the end of mail data was sent but not answered, so that the next hop may have the message.
    pub(super) fn is_doubtful(&self, end_sent: bool) -> bool {
        end_sent && self.accepted > 0 && self.expected.back() == Some(&Expect::EndOfData)
    }

    /// Sets the outcome of `reply` for all recipients without one.
    pub(super) fn settle_rest(&mut self, reply: &Reply) {
        for place in &mut self.outcomes {
            if place.is_none() {
                *place = Some(Outcome::of(reply));
            }
        }
    }

    /// The outcomes of all recipients, in order.
    pub(super) fn into_outcomes(self, otherwise: &Reply) -> Vec<Outcome> {
        let deferred = || Outcome::deferred(otherwise);
        self.outcomes.into_iter().map(|outcome| outcome.unwrap_or_else(deferred)).collect()
    }
}
