//! Receives a message: header fields, limits and the commit to the spool.

use std::sync::Arc;

use metrics::counter;
use posthouse_policy::connector::{Client, ShadowPolicy, Standing, sender_of, with_new_author};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::header_fields::values_of;
use posthouse_smtp::mail::header_intake::{HeaderIntake, HeaderRefusal};
use posthouse_smtp::mail::header_repair::RepairedHeader;
use posthouse_smtp::mail::trace_header::{HeaderFacts, ReceivedInfo, date_rfc5322, received};
use posthouse_smtp::mail::{Envelope, Reply, ReversePath, TlsDemand, reply};
use posthouse_smtp::smtp::session::{MessageLimit, Session};
use posthouse_storage::spool::{NewMessage, SpoolError};

use super::{Driver, Message};
use crate::inbound::author;
use crate::inbound::metrics_names::{LOCAL_HOPS, STRIPPED, count_limit};
use crate::inbound::policy::{self, Recheck};
use crate::records::devices::LastMessage;

/// Spare bytes behind the message. Delivery from memory appends the end of mail data and the next message's commands
/// there without copying the message.
const ROOM_BEHIND: usize = 256;
/// How often a session yields to deliveries before it accepts a message while the memory for queued messages is full.
const YIELDS_MAX: usize = 24;

impl Driver<'_> {
    /// Gives deliveries priority while messages arrive faster than they leave, because a message that is no longer in
    /// memory costs more to send. Postfix pauses for the same reason (`in_flow_delay`). Yielding has no effect while a
    /// CPU is idle, so devices do not wait for a slow next hop.
    pub(super) async fn yield_to_delivery(&self) {
        for _ in 0..self.shared.options.spool.recent_cache_fill(YIELDS_MAX) {
            tokio::task::yield_now().await;
        }
    }

    pub(super) fn begin(&mut self, mut envelope: Envelope) -> Result<(), Reply> {
        if let Some(reason) = self.shared.options.spool.failing() {
            tracing::error!(session.id = %self.session_id, %reason, "message refused: the spool has failed");
            return Err(reply::insufficient_system_resources());
        }
        let (mut shadow, mut counted) = (ShadowPolicy::DEFAULT, 0);
        if let Some(opened) = &self.opened {
            let view = self.shared.view();
            // A changed connector applies to the next message of an open session, as changed rights do.
            let newest = view.state.connectors.get(&opened.connector.name).map(|found| &found.value);
            let connector = newest.unwrap_or(&opened.connector);
            envelope.reverse_path = sender_of(connector, &envelope.reverse_path, &*view);
            if !self.aliased.originals.is_empty() {
                envelope
                    .recipients
                    .retain(|one| !one.originals.is_empty() || !self.aliased.emptied.contains(&one.path));
                envelope.discarded = std::mem::take(&mut self.aliased.discarded);
                envelope.remove_duplicates();
            }
            if let Some((refusal, cause)) = self.size_refusal(&view, connector, &envelope) {
                self.context.is_checked = true;
                self.context.cause = cause;
                return Err(refusal);
            }
            counted = envelope.recipients.len();
            view.routes.add_archives(&connector.name, &mut envelope);
            connector.add_archive(&mut envelope);
            shadow = connector.shadow;
        }
        let mut append = self.shared.options.spool.begin();
        append.copy_early(shadow);
        self.message = Some(Message {
            append,
            envelope,
            message_id: String::new(),
            subject: String::new(),
            header_sender: String::new(),
            shadow,
            counted,
            pass: None,
            has_stopped: false,
        });
        Ok(())
    }

    /// Repairs the header, adds `Received`, and removes fields that the sender may not set.
    pub(super) async fn header(&mut self, session: &Session, block: Vec<u8>, facts: &HeaderFacts) -> Result<(), Reply> {
        let Some(message) = &self.message else { return Err(reply::insufficient_system_resources()) };
        let (id, date) = (message.append.id().to_string(), date_rfc5322(now_ms()));
        let connector = self.opened.as_ref().map(|opened| &opened.connector);
        let view = self.shared.view();
        let intake = HeaderIntake {
            received: facts.received,
            max_hop_count: connector.map_or(u32::MAX, |connector| connector.max_hop_count),
            max_local_hop_count: connector.map_or(0, |connector| connector.max_local_hop_count),
            keeps_routing: self.keeps_routing,
            by_fqdn: &self.by_fqdn,
            node_fqdn: &self.shared.options.fqdn,
            id: &id,
            date: &date,
            envelope: &message.envelope,
            original_recipients: &self.aliased.originals,
            default_domain: connector.and_then(|connector| view.state.default_domain(connector)),
        };
        let is_cluster_name = |name: &str| view.state.is_own_name(name);
        let taken = intake.take_in(block, is_cluster_name, |header| self.is_foreign_author(session.is_tls(), header));
        let (RepairedHeader { mut added, header: block, message_id }, stripped) = taken.map_err(|refusal| {
            match (refusal, connector) {
                (HeaderRefusal::Hops, Some(connector)) => count_limit(&connector.name, MessageLimit::Hops.as_str()),
                (HeaderRefusal::LocalHops, Some(connector)) => count_limit(&connector.name, LOCAL_HOPS),
                _ => {}
            }
            refusal.reply()
        })?;
        for (kind, count) in [("organization", stripped.organization), ("routing", stripped.routing)] {
            if count > 0 {
                counter!(STRIPPED, "kind" => kind).increment(u64::from(count));
                let id = &self.session_id;
                tracing::debug!(session.id = %id, kind, count, "header fields stripped");
            }
        }
        // A `From` that was missing has the rewritten sender already.
        let with_author = connector.filter(|_| values_of(added.as_bytes(), "from").next().is_none());
        let rewritten =
            with_author.and_then(|connector| with_new_author(connector, &block, &self.reverse_path, &*view));
        let block = rewritten.unwrap_or(block);
        added.extend(self.aliased.caught.iter().map(|original| format!("X-Original-To: {original}\r\n")));
        let Some(message) = &mut self.message else { return Err(reply::insufficient_system_resources()) };
        message.message_id = message_id;
        message.subject = facts.subject.clone().unwrap_or_default();
        message.header_sender = author::shown(&block, &message.envelope.reverse_path);
        // RFC 6531 §3.2: a message that does not need SMTPUTF8 can go to every next hop. Addresses are checked
        // separately.
        message.envelope.smtp_utf8 &= !(block.is_ascii() && added.is_ascii());
        message.envelope.tls_demand = message.envelope.tls_demand.or_else(|| TlsDemand::in_header(&block));
        let received = received(&ReceivedInfo {
            helo: session.helo().unwrap_or_default(),
            source_addr: self.source,
            by_fqdn: &self.by_fqdn,
            protocol: session.protocol(),
            tls: self.tls.as_deref(),
            id: &id,
            earlier_hops: stripped.hops,
            date: &date,
        });
        // Room for the part of the body that has arrived already.
        let room = received.len() + added.len() + block.len() + session.queued() + ROOM_BEHIND;
        let mut lines = Vec::with_capacity(room);
        for part in [received.as_bytes(), added.as_bytes(), block.as_slice()] {
            lines.extend_from_slice(part);
        }
        // Free the old header before the write, because it may be large and the disk slow.
        drop(block);
        self.append(lines).await
    }

    /// Whether the header's `From` names an address that the client may not send as, by its login or by the senders of
    /// its connector.
    pub(super) fn is_foreign_author(&self, tls: bool, header: &[u8]) -> bool {
        let Some(auth) = self.session_auth(tls) else { return false };
        let view = self.shared.view();
        // A message keeps the connector that it was begun with.
        let (connector, standing) = match policy::recheck_connector(&view, &auth) {
            Recheck::Unchanged(connector, standing) => (connector, standing),
            Recheck::Changed => (Arc::clone(auth.connector), Standing::Listed),
        };
        if auth.user.is_none() && !(Client { connector: &connector, standing, tls, credential: None }).has_sender_list()
        {
            return false;
        }
        let may_send_as =
            |sender: &ReversePath| policy::mail(&view, &auth, &connector, standing, sender).is_permitted();
        author::is_foreign(header, &self.reverse_path, may_send_as)
    }

    pub(super) async fn append(&mut self, bytes: Vec<u8>) -> Result<(), Reply> {
        let Some(message) = &mut self.message else { return Err(reply::insufficient_system_resources()) };
        match message.append.write(bytes).await {
            Ok(()) => Ok(()),
            Err(error) => {
                tracing::error!(session.id = %self.session_id, %error, "message refused: it cannot be stored");
                self.message = None;
                Err(reply::insufficient_system_resources())
            }
        }
    }

    /// Commits the message to disk, then returns the `250` (RFC 5321 §6.1).
    pub(super) async fn commit(&mut self, session: &Session, size: u64) -> Reply {
        let (Some(message), Some(opened)) = (self.message.take(), &self.opened) else {
            return reply::insufficient_system_resources();
        };
        let Message { append, envelope, message_id, subject, header_sender, shadow, counted, pass, .. } = message;
        drop(pass);
        self.shared.options.intake.arrived(self.front.as_deref().unwrap_or_default(), size);
        let (quotas, quota) = (&self.shared.options.quotas, self.quota.take());
        let (id, recipients) = (append.id(), envelope.recipients.len());
        let is_rewritten = envelope.reverse_path != self.reverse_path;
        let is_outside = {
            let view = self.shared.view();
            let mut domains = envelope.recipients.iter().filter_map(|recipient| recipient.path.domain());
            domains.any(|domain| view.state.accepted_domain(domain).is_none())
        };
        let submissions = self.submissions(session, envelope.recipients.get(..counted).unwrap_or_default(), size);
        let message = NewMessage {
            envelope,
            original_sender: is_rewritten.then(|| self.reverse_path.clone()),
            original_recipients: std::mem::take(&mut self.aliased).originals,
            message_id: message_id.clone(),
            source_addr: self.source,
            front: self.front.clone(),
            connector: opened.connector.name.clone(),
            session_id: self.session_id.clone(),
            helo: session.helo().unwrap_or_default().to_owned(),
            user: self.user.clone(),
            tls: self.tls.clone(),
            subject,
            header_sender,
            shadow,
            held_by: quota.as_ref().and_then(|quota| quotas.hold(&opened.connector.name, quota)),
            size,
            received_at_ms: now_ms(),
        };
        if let Err(error) = append.commit(message).await {
            tracing::error!(session.id = %self.session_id, message.id = %id, %error, "message not accepted");
            return match error {
                SpoolError::NotCopied => reply::not_made_redundant(),
                _ => reply::insufficient_system_resources(),
            };
        }
        if let Some(quota) = quota {
            quotas.count(&quota, counted);
        }
        opened.taken.messages.increment(1);
        let last = LastMessage {
            at_ms: now_ms(),
            helo: session.helo().unwrap_or_default().to_owned(),
            sender: self.reverse_path.text(),
            connector: opened.connector.name.clone(),
            user: self.user.clone().unwrap_or_default(),
            claimed_user: session.claimed_user().unwrap_or_default().to_owned(),
        };
        self.shared.options.intake.accepted(&opened.connector.name, last.at_ms);
        self.shared.options.devices.count_message(self.source, last, is_outside, submissions);
        tracing::info!(
            message.id = %id,
            session.id = %self.session_id,
            source.addr = %self.source,
            front = self.front.as_deref().unwrap_or_default(),
            connector = %opened.connector.name,
            recipients,
            size,
            "message accepted"
        );
        reply::queued(&message_id, id.0, &self.shared.options.fqdn)
    }
}
