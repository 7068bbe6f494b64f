//! What a receive connector cannot be: every rule that it can tell by itself, and the error that names it.

use std::collections::BTreeSet;

use posthouse_smtp::mail::Mailbox;

use super::binding::Binding;
use super::names::{NAME_CHARS_MAX, is_certificate_name, is_host_name, is_object_name};
use super::parameters::ReceiveConnector;
use super::rights::{AuthMechanism, PermissionGroup};
use crate::setting::{OutOfBounds, Record};

/// RFC 5321 §4.5.3.1.5: 512 octets with the CRLF.
const BANNER_OCTETS_MAX: usize = 510;

/// Why a receive connector is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectorError {
    /// Empty, too long, or with unprintable characters.
    #[error("name must have 1 to {NAME_CHARS_MAX} printable characters and no space at either end")]
    Name,
    /// With control characters.
    #[error("comment must have no control characters")]
    Comment,
    /// No binding.
    #[error("bindings must name at least one of the form 0.0.0.0:25 or [::]:25")]
    Bindings,
    /// The same binding twice.
    #[error("bindings names {0} twice")]
    DuplicateBinding(Binding),
    /// A text that is not a binding.
    #[error("bindings: {0:?} is not an address and port such as 0.0.0.0:25 or [::]:25")]
    BindingSyntax(String),
    /// `none` together with another mechanism.
    #[error("auth_mechanism none cannot be combined with others")]
    NoneStandsAlone,
    /// Basic authentication under TLS needs both.
    #[error("auth_mechanism basic_auth_require_tls also needs basic_auth and tls")]
    BasicAuthRequireTlsNeedsBoth,
    /// TLS cannot be required where it is not offered.
    #[error("require_tls needs auth_mechanism tls")]
    RequireTlsNeedsTls,
    /// A client certificate is shown in a TLS handshake.
    #[error("auth_mechanism client_certificate also needs tls")]
    ClientCertificateNeedsTls,
    /// It is a kind of TLS.
    #[error("old_tls needs auth_mechanism tls")]
    OldTlsNeedsTls,
    /// The library for old TLS is never given certificates of clients to read.
    #[error("old_tls cannot be combined with auth_mechanism client_certificate")]
    OldTlsWithClientCertificate,
    /// Devices prefer NTLM and CRAM-MD5, so a real login would become an anonymous session.
    #[error("auth_mechanism unchecked cannot be combined with logins that are checked")]
    UncheckedWithChecked,
    /// Permission group `none` together with another.
    #[error("permission_groups none cannot be combined with others")]
    NoGroupStandsAlone,
    /// RFC 3030 §3: `BINARYMIME` requires `CHUNKING`.
    #[error("binary_mime_enabled needs chunking_enabled")]
    BinaryMimeNeedsChunking,
    /// RFC 6531 §3.1: `SMTPUTF8` requires `8BITMIME`.
    #[error("smtp_utf8_enabled needs eight_bit_mime_enabled")]
    SmtpUtf8NeedsEightBitMime,
    /// Line ends are either refused or repaired.
    #[error("bare_linefeed_rejection_enabled cannot be combined with repair_line_endings in leniencies")]
    RejectionWithRepair,
    /// Not a valid domain.
    #[error("default_domain must be a domain name of at most 255 octets")]
    DefaultDomain,
    /// Not an ASCII address; some next hops could not send reports to another.
    #[error("rewrite_sender must be one address such as scanner@corp.example, with ASCII characters before the @")]
    RewriteSender,
    /// Not an ASCII address: next hops without SMTPUTF8 would refuse the whole message.
    #[error("archive_to must be one address such as archive@corp.example, with ASCII characters before the @")]
    ArchiveTo,
    /// Not a valid greeting.
    #[error("banner must begin with \"220 \", be printable ASCII and have at most {BANNER_OCTETS_MAX} octets")]
    Banner,
    /// Not a valid host name.
    #[error("fqdn must be a domain name of at most 255 octets")]
    Fqdn,
    /// An empty or overlong certificate name.
    #[error("tls_certificate_name must have 1 to 1024 characters and no control characters")]
    TlsCertificateName,
    #[error(transparent)]
    OutOfBounds(#[from] OutOfBounds),
    /// The inactivity timeout is not shorter than the connection timeout.
    #[error("connection_inactivity_timeout ({inactivity} s) must be shorter than connection_timeout ({total} s)")]
    InactivityNotShorter {
        /// `connection_inactivity_timeout` in seconds.
        inactivity: u64,
        /// `connection_timeout` in seconds.
        total: u64,
    },
}

impl ReceiveConnector {
    /// Checks the connector by itself, without the rest of the state.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), ConnectorError> {
        check_name(&self.name)?;
        if self.comment.chars().any(char::is_control) {
            return Err(ConnectorError::Comment);
        }
        self.check_bindings()?;
        self.check_mechanisms()?;
        self.check_texts()?;
        self.check_keywords()?;
        self.check_limits()
    }

    fn check_bindings(&self) -> Result<(), ConnectorError> {
        if self.bindings.is_empty() {
            return Err(ConnectorError::Bindings);
        }
        let mut seen = BTreeSet::new();
        match self.bindings.iter().find(|binding| !seen.insert(**binding)) {
            Some(twice) => Err(ConnectorError::DuplicateBinding(*twice)),
            None => Ok(()),
        }
    }

    fn check_mechanisms(&self) -> Result<(), ConnectorError> {
        let has = |mechanism| self.auth_mechanism.contains(&mechanism);
        if has(AuthMechanism::None) && self.auth_mechanism.len() > 1 {
            return Err(ConnectorError::NoneStandsAlone);
        }
        if has(AuthMechanism::BasicAuthRequireTls) && !(has(AuthMechanism::BasicAuth) && has(AuthMechanism::Tls)) {
            return Err(ConnectorError::BasicAuthRequireTlsNeedsBoth);
        }
        if self.require_tls && !has(AuthMechanism::Tls) {
            return Err(ConnectorError::RequireTlsNeedsTls);
        }
        if has(AuthMechanism::ClientCertificate) && !has(AuthMechanism::Tls) {
            return Err(ConnectorError::ClientCertificateNeedsTls);
        }
        if self.old_tls && !has(AuthMechanism::Tls) {
            return Err(ConnectorError::OldTlsNeedsTls);
        }
        if self.old_tls && has(AuthMechanism::ClientCertificate) {
            return Err(ConnectorError::OldTlsWithClientCertificate);
        }
        if has(AuthMechanism::Unchecked) && self.offers_auth(true) {
            return Err(ConnectorError::UncheckedWithChecked);
        }
        if self.permission_groups.contains(&PermissionGroup::None) && self.permission_groups.len() > 1 {
            return Err(ConnectorError::NoGroupStandsAlone);
        }
        Ok(())
    }

    fn check_texts(&self) -> Result<(), ConnectorError> {
        let printable = |text: &str| text.bytes().all(|b| (0x20..0x7f).contains(&b));
        if let Some(banner) = &self.banner
            && !(banner.starts_with("220 ") && banner.len() <= BANNER_OCTETS_MAX && printable(banner))
        {
            return Err(ConnectorError::Banner);
        }
        if let Some(fqdn) = &self.fqdn
            && !is_host_name(fqdn)
        {
            return Err(ConnectorError::Fqdn);
        }
        if self.default_domain.as_ref().is_some_and(|domain| !is_host_name(domain)) {
            return Err(ConnectorError::DefaultDomain);
        }
        if let Some(name) = &self.tls_certificate_name
            && !is_certificate_name(name)
        {
            return Err(ConnectorError::TlsCertificateName);
        }
        // A rewritten sender must not make a message need SMTPUTF8.
        if let Some(sender) = &self.rewrite_sender
            && !sender.mailbox().is_some_and(Mailbox::is_ascii)
        {
            return Err(ConnectorError::RewriteSender);
        }
        if let Some(archive) = &self.archive_to
            && !archive.mailbox().is_some_and(Mailbox::is_ascii)
        {
            return Err(ConnectorError::ArchiveTo);
        }
        Ok(())
    }

    fn check_keywords(&self) -> Result<(), ConnectorError> {
        if self.binary_mime_enabled && !self.chunking_enabled {
            return Err(ConnectorError::BinaryMimeNeedsChunking);
        }
        if self.smtp_utf8_enabled && !self.eight_bit_mime_enabled {
            return Err(ConnectorError::SmtpUtf8NeedsEightBitMime);
        }
        if self.refuses_bare_line_ends && self.leniencies.contains(&super::Leniency::RepairLineEndings) {
            return Err(ConnectorError::RejectionWithRepair);
        }
        Ok(())
    }

    fn check_limits(&self) -> Result<(), ConnectorError> {
        self.check_bounds()?;
        let (inactivity, total) = (self.connection_inactivity_timeout_secs, self.connection_timeout_secs.secs());
        if inactivity >= total {
            return Err(ConnectorError::InactivityNotShorter { inactivity, total });
        }
        Ok(())
    }
}

fn check_name(name: &str) -> Result<(), ConnectorError> {
    if is_object_name(name) { Ok(()) } else { Err(ConnectorError::Name) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn good() -> ReceiveConnector {
        ReceiveConnector::default_submission()
    }

    /// Changes a valid connector and expects an error.
    fn refused(change: impl FnOnce(&mut ReceiveConnector)) -> ConnectorError {
        let mut connector = good();
        change(&mut connector);
        connector.check().unwrap_err()
    }

    #[test]
    fn a_name_must_print() {
        for name in ["", " a", "a ", "a\nb", "a\u{202e}b", &"x".repeat(65)] {
            assert_eq!(refused(|c| c.name = name.to_owned()), ConnectorError::Name, "{name:?}");
        }
        let mut connector = good();
        connector.name = "Büro 3 – Drucker".to_owned();
        connector.check().unwrap();
    }

    #[test]
    fn a_connector_has_bindings_and_none_twice() {
        assert_eq!(refused(|c| c.bindings.push(c.bindings[0])), ConnectorError::DuplicateBinding(good().bindings[0]));
        assert_eq!(refused(|c| c.bindings.clear()), ConnectorError::Bindings);
    }

    #[test]
    fn auth_mechanism_dependencies_are_checked() {
        use AuthMechanism::{BasicAuth, BasicAuthRequireTls, None, Tls};
        assert_eq!(refused(|c| c.auth_mechanism = [None, Tls].into()), ConnectorError::NoneStandsAlone);
        for set in [vec![BasicAuthRequireTls], vec![BasicAuthRequireTls, Tls], vec![BasicAuthRequireTls, BasicAuth]] {
            let error = refused(|c| c.auth_mechanism = set.into_iter().collect());
            assert_eq!(error, ConnectorError::BasicAuthRequireTlsNeedsBoth);
        }
        let error = refused(|c| {
            c.auth_mechanism = [BasicAuth].into();
            c.require_tls = true;
        });
        assert_eq!(error, ConnectorError::RequireTlsNeedsTls);
        let error = refused(|c| c.auth_mechanism = [AuthMechanism::ClientCertificate].into());
        assert_eq!(error, ConnectorError::ClientCertificateNeedsTls);
        let mut plain = good();
        plain.auth_mechanism = [BasicAuth].into();
        plain.check().unwrap();
        assert!(plain.offers_auth(false));
    }

    #[test]
    fn ehlo_keyword_dependencies_are_checked() {
        let error = refused(|c| {
            c.binary_mime_enabled = true;
            c.chunking_enabled = false;
        });
        assert_eq!(error, ConnectorError::BinaryMimeNeedsChunking);
        assert_eq!(refused(|c| c.eight_bit_mime_enabled = false), ConnectorError::SmtpUtf8NeedsEightBitMime);
    }

    #[test]
    fn recipient_domain_settings_are_checked() {
        let many = |n: usize| (0..n).map(|i| format!("d{i}.example").parse().unwrap()).collect();
        let error = refused(|c| c.denied_recipient_domains = many(1001));
        assert!(error.to_string().starts_with("denied_recipient_domains must have at most 1000"), "{error}");
        for domain in ["", "a b", "@corp.example", "-x.example"] {
            assert_eq!(refused(|c| c.default_domain = Some(domain.to_owned())), ConnectorError::DefaultDomain);
        }
    }

    #[test]
    fn a_banner_is_a_greeting_of_one_line() {
        for banner in
            ["hello", "250 hello", "220", "220-a", "220 a\r\n250 b", "220 ü", &format!("220 {}", "x".repeat(510))]
        {
            assert_eq!(refused(|c| c.banner = Some(banner.to_owned())), ConnectorError::Banner, "{banner:?}");
        }
        let mut connector = good();
        connector.banner = Some("220 scanners relay".to_owned());
        connector.check().unwrap();
    }

    #[test]
    fn limits_keep_to_exchanges_ranges() {
        type Change = fn(&mut ReceiveConnector);
        let cases: [(Change, &str); 13] = [
            (|c| c.max_message_size = 65_535, "max_message_size"),
            (|c| c.max_message_size = 1 << 31, "max_message_size"),
            (|c| c.max_header_size = 1, "max_header_size"),
            (|c| c.max_recipients_per_message = 0, "max_recipients_per_message"),
            (|c| c.max_hop_count = 501, "max_hop_count"),
            (|c| c.max_local_hop_count = 51, "max_local_hop_count"),
            (|c| c.max_inbound_connection_percentage_per_source = 0, "max_inbound_connection_percentage_per_source"),
            (|c| c.max_inbound_connection_percentage_per_source = 101, "max_inbound_connection_percentage_per_source"),
            (|c| c.message_rate_limit = u32::MAX, "message_rate_limit"),
            (|c| c.max_logon_failures = 11, "max_logon_failures"),
            (|c| c.max_inbound_connection_per_source = 10_001, "max_inbound_connection_per_source"),
            (|c| c.connection_timeout_secs.0 = Some(86_401), "connection_timeout"),
            (|c| c.tarpit_interval_ms = 600_001, "tarpit_interval"),
        ];
        for (change, name) in cases {
            let error = refused(change);
            assert!(matches!(&error, ConnectorError::OutOfBounds(found) if found.setting.key() == name), "{error}");
        }
        assert!(matches!(
            refused(|c| c.connection_inactivity_timeout_secs = c.connection_timeout_secs.secs()),
            ConnectorError::InactivityNotShorter { .. }
        ));
    }
}
