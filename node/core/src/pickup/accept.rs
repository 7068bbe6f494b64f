//! Accepts the message in a file: with the rights of its connector, a repaired header, and a durable write. The limits
//! of the connector for messages apply, those for connections and rates do not.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use posthouse_policy::address::ALIAS_RESULTS_MAX;
use posthouse_policy::connector::{
    Client, Decision, Reason, ReceiveConnector, Right, Standing, Verdict, address, decide_mail, sender_of,
    with_new_author,
};
use posthouse_policy::limits::QuotaAccount;
use posthouse_policy::route::RuledMessage;
use posthouse_policy::state::StateView;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_smtp::mail::header_fields::values_of;
use posthouse_smtp::mail::header_intake::HeaderIntake;
use posthouse_smtp::mail::header_repair::{RepairedHeader, repair_start};
use posthouse_smtp::mail::reply::quota_rejects;
use posthouse_smtp::mail::rewrite::author_addresses;
use posthouse_smtp::mail::trace_header::{HeaderEnd, HeaderScan, date_rfc5322, note_earlier_hops};
use posthouse_smtp::mail::{BodyType, Envelope, Mailbox, ReversePath, TlsDemand};
use posthouse_storage::spool::{Append, CHUNK_BYTES, NewMessage, SpoolError};
use tokio::fs::File;
use tokio::io::AsyncReadExt;

use super::folder::{self, Taken, Version};
use super::text::{Text, TextError};
use super::{Pickup, envelope};
use crate::inbound::author;

/// The client of these messages in tracking and logs.
pub const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Its name.
const CLIENT_NAME: &str = "pickup";
/// Longest part of a file's name in tracking.
const NAME_CHARS_MAX: usize = 100;

/// Why a file was not accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// It never will be as it is.
    Refused(String),
    /// A program has written to it since it looked complete.
    Changed,
    /// Not now.
    Waits(String),
    /// The disk failed: it may have been accepted.
    Unclear(String),
}

impl From<SpoolError> for Failure {
    fn from(error: SpoolError) -> Self {
        Self::Waits(error.to_string())
    }
}

impl From<TextError> for Failure {
    fn from(error: TextError) -> Self {
        Self::Refused(error.to_string())
    }
}

fn refused<T>(reason: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Refused(reason.into()))
}

/// A file that is read in lines with CRLF.
struct Lines {
    file: File,
    text: Text,
    has_ended: bool,
    size: u64,
    is_ascii: bool,
}

impl Lines {
    /// Opens a regular file.
    async fn open(path: &Path, text: Text) -> Result<Self, Failure> {
        let unreadable = |error: std::io::Error| Failure::Refused(format!("the file cannot be read: {error}"));
        let path = path.to_owned();
        let file = File::from_std(run_blocking(move || folder::open(&path)).await.map_err(unreadable)?);
        if !file.metadata().await.map_err(unreadable)?.is_file() {
            return refused("it is not a regular file");
        }
        Ok(Self { file, text, has_ended: false, size: 0, is_ascii: true })
    }

    /// The next part of the file; `None` after the last.
    async fn next(&mut self, size_max: u64) -> Result<Option<Vec<u8>>, Failure> {
        if self.has_ended {
            return Ok(None);
        }
        let mut bytes = vec![0; CHUNK_BYTES / 2];
        let count = self.file.read(&mut bytes).await;
        let count = count.map_err(|error| Failure::Waits(format!("the file cannot be read: {error}")))?;
        self.has_ended = count == 0;
        let lines = if self.has_ended { self.text.finish()?.to_vec() } else { self.text.add(&bytes[..count])? };
        self.size += lines.len() as u64;
        self.is_ascii &= lines.is_ascii();
        if self.size > size_max {
            return refused(format!("the message is larger than max_message_size, {size_max} bytes"));
        }
        Ok(Some(lines))
    }
}

/// The header of a file, without the empty line that ends it, and what was read of the body.
struct Head {
    header: Vec<u8>,
    body: Vec<u8>,
    received: u32,
    subject: String,
}

async fn read_head(lines: &mut Lines, connector: &ReceiveConnector) -> Result<Head, Failure> {
    let (mut scan, mut read) = (HeaderScan::new(), Vec::new());
    while scan.facts().end.is_none() {
        match lines.next(connector.max_message_size).await? {
            Some(piece) => {
                scan.push(&piece);
                read.extend_from_slice(&piece);
            }
            None => scan.finish(),
        }
        let header_bytes = if scan.facts().end.is_some() { scan.facts().bytes } else { read.len() as u64 };
        if header_bytes > connector.max_header_size {
            return refused(format!("the header is longer than max_header_size, {} bytes", connector.max_header_size));
        }
    }
    let facts = scan.facts();
    let end = usize::try_from(facts.bytes).unwrap_or(read.len()).min(read.len());
    let body = read.split_off(end);
    if facts.end == Some(HeaderEnd::EmptyLine) {
        read.truncate(end.saturating_sub(2));
    }
    let subject = facts.subject.clone().unwrap_or_default();
    Ok(Head { header: read, body, received: facts.received, subject })
}

impl Pickup {
    /// Accepts the message in a file. `append` has the id under which the file was taken, and `version` is what
    /// looked complete.
    pub(super) async fn accept(&self, mut append: Append, taken: &Taken, version: Version) -> Result<(), Failure> {
        let view = Arc::clone(&self.options.view.borrow());
        let found = view.state.connectors.get(&self.connector).map(|found| Arc::clone(&found.value));
        let Some(connector) = found.filter(|connector| connector.enabled) else {
            return Err(Failure::Waits(format!("the cluster has no enabled connector \"{}\"", self.connector)));
        };
        let mut lines = Lines::open(&taken.path, Text::new(self.removes_doubled_dots)).await?;
        let Head { header, body, received, subject } = read_head(&mut lines, &connector).await?;
        if lines.size == 0 {
            return refused("the file is empty");
        }
        let (mut envelope, mut header) = envelope::split(&repair_start(header)).map_err(Failure::Refused)?;
        if lines.text.is_utf_16() && values_of(&header, "content-type").next().is_none() {
            // A second `MIME-Version` is dropped with other repeated fields.
            header.extend_from_slice(b"MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n");
        }
        let client = Client { connector: &connector, standing: Standing::Listed, tls: true, credential: None };
        let (original_recipients, caught) = permit(&view, &client, &mut envelope)?;
        let (quotas, quota, counted) =
            (&self.options.quotas, QuotaAccount::of(&connector, CLIENT, None), envelope.recipients.len());
        if let Some(Err((reply, cause))) = quota.as_ref().map(|quota| quotas.admit(&connector.name, quota)) {
            return Err(if reply == quota_rejects() { Failure::Refused(cause) } else { Failure::Waits(cause) });
        }
        let own_sender = envelope.reverse_path.clone();
        envelope.reverse_path = sender_of(&connector, &own_sender, &*view);
        view.routes.add_archives(&connector.name, &mut envelope);
        connector.add_archive(&mut envelope);
        let header = with_new_author(&connector, &header, &own_sender, &*view).unwrap_or(header);
        let mut header = self.header(&view, &client, header, received, (&envelope, &original_recipients), &append)?;
        header.added.push_str(&caught);
        envelope.tls_demand = TlsDemand::in_header(&header.header);
        let message_id = header.message_id.clone();
        let author = author_addresses(&header.header).into_iter().next();
        let author = author.filter(|author| envelope.reverse_path.mailbox() != Some(author));
        append.write([header.added.as_bytes(), &header.header, b"\r\n", &body].concat()).await?;
        while let Some(piece) = lines.next(connector.max_message_size).await? {
            append.write(piece).await?;
        }
        if lines.file.metadata().await.is_ok_and(|facts| folder::version(&facts) != version) {
            return Err(Failure::Changed);
        }
        if !lines.is_ascii {
            envelope.body = BodyType::EightBitMime;
        }
        let (id, recipients, size) = (append.id(), envelope.recipients.len(), lines.size);
        let name: String = taken.name.chars().filter(|c| !c.is_control()).take(NAME_CHARS_MAX).collect();
        let message = NewMessage {
            original_sender: (envelope.reverse_path != own_sender).then_some(own_sender),
            original_recipients,
            envelope,
            message_id,
            source_addr: CLIENT,
            front: None,
            connector: connector.name.clone(),
            session_id: name.clone(),
            helo: CLIENT_NAME.to_owned(),
            user: None,
            tls: None,
            subject,
            header_sender: author.as_ref().map(Mailbox::text).unwrap_or_default(),
            shadow: connector.shadow,
            held_by: quota.as_ref().and_then(|quota| quotas.hold(&connector.name, quota)),
            size,
            received_at_ms: now_ms(),
        };
        append.commit(message).await.map_err(|error| match error {
            SpoolError::NotCopied => Failure::Waits(error.to_string()),
            _ => Failure::Unclear(error.to_string()),
        })?;
        if let Some(quota) = quota {
            quotas.count(&quota, counted);
        }
        tracing::info!(
            message.id = %id,
            file = name,
            connector = %connector.name,
            recipients,
            size,
            "message accepted from a file"
        );
        Ok(())
    }

    /// The header as it is stored, with our `Received` line before it.
    fn header(
        &self,
        view: &StateView,
        client: &Client<'_>,
        header: Vec<u8>,
        received: u32,
        (envelope, original_recipients): (&Envelope, &[String]),
        append: &Append,
    ) -> Result<RepairedHeader, Failure> {
        let connector = client.connector;
        let by = connector.fqdn.as_deref().unwrap_or(&self.options.fqdn);
        let (id, date) = (append.id().to_string(), date_rfc5322(now_ms()));
        let intake = HeaderIntake {
            received,
            max_hop_count: connector.max_hop_count,
            max_local_hop_count: connector.max_local_hop_count,
            keeps_routing: client.rights().contains(Right::AcceptHeadersRouting),
            by_fqdn: by,
            node_fqdn: &self.options.fqdn,
            id: &id,
            date: &date,
            envelope,
            original_recipients,
            default_domain: view.state.default_domain(connector),
        };
        let may_send_as = |sender: &ReversePath| decide_mail(client, sender, view).is_permitted();
        let is_foreign =
            |header: &[u8]| client.has_sender_list() && author::is_foreign(header, &envelope.reverse_path, may_send_as);
        let taken = intake.take_in(header, |name| view.state.is_own_name(name), is_foreign);
        let (repaired, stripped) = taken.map_err(|refusal| Failure::Refused(refusal.reply().to_string()))?;
        let mut received = format!("Received: by {by} (pickup folder)");
        note_earlier_hops(&mut received, stripped.hops);
        let added = format!("{received}\r\n\tid {id}; {date}\r\n{}", repaired.added);
        Ok(RepairedHeader { added, ..repaired })
    }
}

/// Checks the sender and every recipient. All or none are accepted, because a file cannot be answered in part.
/// Returns the recipients that aliases have replaced, and the header fields that name those which `*` has caught.
fn permit(view: &StateView, client: &Client<'_>, envelope: &mut Envelope) -> Result<(Vec<String>, String), Failure> {
    let connector = client.connector;
    if envelope.recipients.len() as u64 > u64::from(connector.max_recipients_per_message) {
        let most = connector.max_recipients_per_message;
        return refused(format!("it has more than {most} recipients, the limit of connector \"{}\"", connector.name));
    }
    let sender = envelope.reverse_path.clone();
    check(&sender.to_string(), decide_mail(client, &sender, view))?;
    let (mut originals, mut caught, mut results) = (Vec::new(), String::new(), 0);
    for mut recipient in std::mem::take(&mut envelope.recipients) {
        let addressed = address(client, &sender, &recipient.path, view);
        if let Some(error) = &addressed.error {
            return refused(format!("{}: {error}", recipient.path));
        }
        check(&addressed.path.to_string(), addressed.decision.clone())?;
        recipient.path = addressed.path.clone();
        let Some(expansion) = &addressed.expansion else {
            envelope.recipients.push(recipient);
            continue;
        };
        results += expansion.results.len() + expansion.dropped.len();
        envelope.discarded.extend(expansion.dropped.iter().map(Mailbox::text));
        if results > ALIAS_RESULTS_MAX {
            return refused(format!("its aliases give more than {ALIAS_RESULTS_MAX} addresses"));
        }
        originals.push(recipient.path.text());
        caught.extend(expansion.is_caught.then(|| format!("X-Original-To: {}\r\n", recipient.path.text())));
        envelope.recipients.extend(recipient.replaced_by(addressed.results().cloned().collect()));
    }
    if !originals.is_empty() {
        envelope.remove_duplicates();
    }
    for (path, domain) in envelope.forward_paths().filter_map(|path| Some((path, path.domain()?))) {
        let (name, user) = (connector.name.as_str(), None);
        let message =
            RuledMessage { domain, sender: &sender, original_sender: None, connector: name, source: CLIENT, user };
        if let Some(rule) = view.refusing_rule(&message, now_ms()) {
            return refused(format!("queue rule {} refuses {path}", rule.id));
        }
    }
    Ok((originals, caught))
}

fn check(address: &str, decision: Decision) -> Result<(), Failure> {
    let reason = decision.reason().map(|reason| reason.to_string()).unwrap_or_default();
    match decision.verdict {
        Verdict::Permit => Ok(()),
        Verdict::Deny(_) if decision.reason() == Some(Reason::Unconfigured) => Err(Failure::Waits(reason)),
        Verdict::Deny(reply) => refused(format!("{address}: {reply} ({reason})")),
    }
}
