//! The default connectors of a new cluster, and questions about a receive connector that depend on several parameters.

use posthouse_smtp::mail::{Domain, Envelope, EnvelopeRecipient, ForwardPath, Mailbox, Notify, ReversePath};

use super::binding::Binding;
use super::parameters::ReceiveConnector;
use super::rights::{AuthMechanism, PermissionGroup, Principal, Right, effective_rights};
use super::switches::{Leniency, MessageRateSource, ProtocolLoggingLevel};
use crate::setting::Record;

/// Exchange's Client connectors allow 5 messages a minute, which would stop a scanner at its sixth page; its Edge
/// servers allow 600.
const SUBMISSION_MESSAGE_RATE_LIMIT_DEFAULT: u32 = 600;

impl ReceiveConnector {
    /// The default connector on port 25, for all addresses: anonymous mail to accepted domains.
    #[must_use]
    pub fn default_receive() -> Self {
        Self {
            comment: "anonymous mail for accepted domains".to_owned(),
            protocol_logging_level: ProtocolLoggingLevel::Errors,
            permission_groups: [PermissionGroup::AnonymousUsers].into(),
            ..Self::new("default")
        }
    }

    /// The default connector on port 587, for all addresses: login after `STARTTLS` (RFC 6409).
    #[must_use]
    pub fn default_submission() -> Self {
        Self {
            comment: "submission by credential, STARTTLS".to_owned(),
            message_rate_limit: SUBMISSION_MESSAGE_RATE_LIMIT_DEFAULT,
            message_rate_source: MessageRateSource::User,
            protocol_logging_level: ProtocolLoggingLevel::Errors,
            bindings: Binding::everywhere(587),
            auth_mechanism: [AuthMechanism::Tls, AuthMechanism::BasicAuth, AuthMechanism::BasicAuthRequireTls].into(),
            permission_groups: [PermissionGroup::ExchangeUsers].into(),
            ..Self::new("submission")
        }
    }

    /// The default connector on port 465, for all addresses: login with implicit TLS (RFC 8314 §3.3). Exchange has its
    /// Client Proxy connector there.
    #[must_use]
    pub fn default_submissions() -> Self {
        Self {
            name: "submissions".to_owned(),
            comment: "submission by credential, implicit TLS".to_owned(),
            bindings: Binding::everywhere(465),
            ..Self::default_submission()
        }
    }

    #[must_use]
    pub fn offers_tls(&self) -> bool {
        self.auth_mechanism.contains(&AuthMechanism::Tls)
    }

    /// The mailbox for `postmaster` without a domain (RFC 5321 §4.5.1), if `default_domain` is set.
    #[must_use]
    pub fn default_postmaster(&self) -> Option<Mailbox> {
        let domain = Domain::parse(self.default_domain.as_deref()?).ok()?;
        Mailbox::try_new("postmaster", domain).ok()
    }

    /// The envelope sender of an accepted message, after `rewrite_sender`. Permissions are always checked against
    /// `reverse_path`, the client's own sender, so rewriting grants no right.
    #[must_use]
    pub fn sender<'a>(&'a self, reverse_path: &'a ReversePath) -> &'a ReversePath {
        match &self.rewrite_sender {
            // RFC 5321 §4.5.5: reports keep the null sender. Otherwise two servers could send each other reports for
            // ever.
            Some(sender) if !reverse_path.is_null() => sender,
            _ => reverse_path,
        }
    }

    /// Adds the mailbox of `archive_to` to the recipients of an accepted message.
    pub fn add_archive(&self, envelope: &mut Envelope) {
        if let Some(archive) = self.archive_to.as_ref().and_then(ReversePath::mailbox) {
            add_copy(envelope, archive);
        }
    }

    /// Whether passwords are accepted on a connection with or without `tls`. A connector that requires TLS accepts none
    /// before it.
    #[must_use]
    pub fn takes_passwords(&self, tls: bool) -> bool {
        let in_clear = !self.require_tls && !self.auth_mechanism.contains(&AuthMechanism::BasicAuthRequireTls);
        self.auth_mechanism.contains(&AuthMechanism::BasicAuth) && (tls || in_clear)
    }

    /// Whether SCRAM is offered. Before TLS only if passwords are accepted there too, so that devices do not try to log
    /// in where they should not.
    #[must_use]
    pub fn offers_scram(&self, tls: bool) -> bool {
        self.auth_mechanism.contains(&AuthMechanism::ScramSha256) && (tls || self.takes_passwords(false))
    }

    /// Whether a device may log in with its TLS client certificate.
    #[must_use]
    pub fn offers_client_certificate(&self, tls: bool) -> bool {
        tls && self.auth_mechanism.contains(&AuthMechanism::ClientCertificate)
    }

    /// Whether any login mechanism is offered that is checked.
    #[must_use]
    pub fn offers_auth(&self, tls: bool) -> bool {
        self.takes_passwords(tls) || self.offers_scram(tls) || self.offers_client_certificate(tls)
    }

    /// The logging level at `now_ms`: verbose until `protocol_logging_until_ms`, then the configured level.
    #[must_use]
    pub fn protocol_logging(&self, now_ms: i64) -> ProtocolLoggingLevel {
        match self.protocol_logging_until_ms {
            Some(until_ms) if now_ms < until_ms => ProtocolLoggingLevel::Verbose,
            _ => self.protocol_logging_level,
        }
    }

    /// Whether a bare CR or LF in mail data is repaired instead of refused. We never send one on, so a connector that
    /// does not refuse them must repair them.
    #[must_use]
    pub fn repairs_line_endings(&self) -> bool {
        let is_excepted =
            self.leniencies.contains(&Leniency::RepairLineEndings) || !self.bare_linefeed_rejection_enabled;
        !self.refuses_bare_line_ends && (!self.strict_syntax || is_excepted)
    }

    /// The lowest feature level of a cluster that can store it. Some values need more than their settings do.
    #[must_use]
    pub fn needed_level(&self) -> u32 {
        let of_mechanisms = if self.auth_mechanism.contains(&AuthMechanism::Unchecked) { 6 } else { 1 };
        self.level().max(self.connection_timeout_secs.level()).max(of_mechanisms)
    }

    /// Whether anonymous clients in its ranges may relay to any domain.
    #[must_use]
    pub fn relays_anonymously(&self) -> bool {
        let rights = effective_rights(self, Principal::Anonymous);
        rights.contains(Right::Submit) && rights.contains(Right::AcceptAnyRecipient)
    }
}

/// Adds an archive to the recipients of a message. It needs no right, and the sender gets no report about it.
pub(crate) fn add_copy(envelope: &mut Envelope, archive: &Mailbox) {
    let path = ForwardPath::Mailbox(archive.clone());
    if !envelope.forward_paths().any(|known| *known == path) {
        envelope.recipients.push(EnvelopeRecipient { notify: Some(Notify::NEVER), ..path.into() });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::connector::ConnectorError;

    fn good() -> ReceiveConnector {
        ReceiveConnector::default_submission()
    }

    #[test]
    fn default_connectors_are_no_open_relay() {
        for connector in [
            ReceiveConnector::default_receive(),
            ReceiveConnector::default_submission(),
            ReceiveConnector::default_submissions(),
            ReceiveConnector::new("custom"),
        ] {
            connector.check().unwrap();
            assert!(!connector.relays_anonymously());
        }
        assert!(!ReceiveConnector::default_submission().offers_auth(false));
        assert!(ReceiveConnector::default_submission().offers_auth(true));
        assert!(!ReceiveConnector::default_receive().offers_auth(true));
        assert_eq!(ReceiveConnector::default_submissions().bindings[1].to_string(), "[::]:465");
    }

    #[test]
    fn rewrite_sender_spares_reports() {
        let path = |text: &str| text.parse::<ReversePath>().unwrap();
        let mut connector = good();
        assert_eq!(connector.sender(&path("root@printer17")), &path("root@printer17"));
        connector.rewrite_sender = Some(path("scanner@corp.example"));
        connector.check().unwrap();
        assert_eq!(connector.sender(&path("root@printer17")), &path("scanner@corp.example"));
        assert_eq!(connector.sender(&ReversePath::Null), &ReversePath::Null);
        for no_sender in ["<>", "bücher@corp.example"] {
            connector.rewrite_sender = Some(path(no_sender));
            assert_eq!(connector.check(), Err(ConnectorError::RewriteSender));
        }
    }

    #[test]
    fn archive_gets_one_copy() {
        let mut connector = good();
        let path = |text: &str| ForwardPath::try_from(text.to_owned()).unwrap();
        let mut envelope = Envelope::new(ReversePath::Null, [path("a@partner.example")]);
        connector.add_archive(&mut envelope);
        assert_eq!(envelope.recipients.len(), 1);
        connector.archive_to = Some("archive@corp.example".parse().unwrap());
        connector.check().unwrap();
        for _ in 0..2 {
            connector.add_archive(&mut envelope);
        }
        let paths: Vec<String> = envelope.forward_paths().map(ToString::to_string).collect();
        assert_eq!(paths, ["a@partner.example", "archive@corp.example"]);
        assert_eq!(envelope.recipients[1].notify, Some(Notify::NEVER));
        connector.archive_to = Some(ReversePath::Null);
        assert_eq!(connector.check(), Err(ConnectorError::ArchiveTo));
    }

    #[test]
    fn verbose_logging_expires() {
        let mut connector = good();
        connector.protocol_logging_level = ProtocolLoggingLevel::Errors;
        connector.protocol_logging_until_ms = Some(1000);
        assert_eq!(connector.protocol_logging(999), ProtocolLoggingLevel::Verbose);
        assert_eq!(connector.protocol_logging(1000), ProtocolLoggingLevel::Errors);
    }

    #[test]
    fn stored_connectors_repair_unless_strict() {
        for (stored, repairs) in [
            (r#"{"bare_linefeed_rejection_enabled":true}"#, true),
            (r#"{"bare_linefeed_rejection_enabled":true,"strict_syntax":true}"#, false),
            (r#"{"strict_syntax":true,"leniencies":["repair_line_endings"]}"#, true),
            (r#"{"bare_linefeed_rejection_enabled":false,"strict_syntax":true}"#, true),
        ] {
            let connector: ReceiveConnector = serde_json::from_str(stored).unwrap();
            assert_eq!(connector.repairs_line_endings(), repairs, "{stored}");
        }
    }

    #[test]
    fn rejection_that_is_set_holds_and_needs_level_6() {
        let mut connector = good();
        connector.merge(&serde_json::json!({"bare_linefeed_rejection_enabled": true})).unwrap();
        let mut read: ReceiveConnector = serde_json::from_str(&serde_json::to_string(&connector).unwrap()).unwrap();
        assert!(!read.repairs_line_endings());
        assert_eq!(read.level(), 6);

        read.leniencies.insert(Leniency::RepairLineEndings);
        assert_eq!(read.check(), Err(ConnectorError::RejectionWithRepair));
    }

    #[test]
    fn missing_stored_parameters_get_defaults() {
        let read: ReceiveConnector = serde_json::from_str(
            r#"{"name":"old","bindings":["10.0.0.1:25"],"rights":["anonymous:accept_any_recipient"]}"#,
        )
        .unwrap();
        assert_eq!(read.max_message_size, 36 << 20);
        assert_eq!(read.bindings, [Binding::parse("10.0.0.1:25").unwrap()]);
        let round: ReceiveConnector = serde_json::from_str(&serde_json::to_string(&read).unwrap()).unwrap();
        assert_eq!(round, read);
    }
}
