//! Turns a receive connector into the configuration of a session: protocol settings, TLS, protocol log.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::connector::{
    self, Exception, Principal, ProtocolLoggingLevel, ReceiveConnector, RemoteIpRange, effective_rights,
};
use posthouse_policy::state::Feature;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::smtp::session::{Limits, Offer, SessionConfig, SizeMode, TlsMode};
use rustls::ServerConfig;

use super::Shared;
use super::leniencies;
use super::mechanisms::mechanisms;
use super::metrics_names::Taken;
use crate::records::protocol_log::{Transcript, TranscriptLevel};
use crate::records::sessions::SessionFacts;
use crate::tls::{OldTlsServer, Wanted};

/// A connection that matched a receive connector.
pub(super) struct Opened {
    pub(super) connector: Arc<ReceiveConnector>,
    pub(super) range: RemoteIpRange,
    pub(super) expired: bool,
    /// The address that the device connected to, and the service port.
    pub(super) local: SocketAddr,
    /// The device.
    pub(super) source: IpAddr,
    /// The device's port.
    pub(super) source_port: u16,
    /// The other end of the socket: the device, or the front.
    pub(super) peer: SocketAddr,
    pub(super) front: Option<String>,
    /// Whether `front` is one of our fronts, proved by its signature.
    pub(super) signed: bool,
    pub(super) session_id: String,
    pub(super) implicit_tls: bool,
    /// Whether the state was fresh when the session last checked it.
    pub(super) is_fresh: bool,
    /// Metrics of the connector.
    pub(super) taken: Taken,
}

impl Opened {
    /// Whether the handshake is one of old TLS. An expired range lists no address.
    pub(super) fn has_old_tls(&self) -> bool {
        self.connector.old_tls && !self.expired
    }
}

/// The same as [`server_tls`], for a connector with old TLS.
pub(super) async fn old_server_tls(shared: &Shared, wanted: Wanted<'_>) -> Option<OldTlsServer> {
    match shared.options.tls.old_server(&shared.view(), wanted).await {
        Ok(found) => found,
        Err(error) => {
            tracing::error!(%error, "a server certificate cannot be used for old TLS");
            None
        }
    }
}

/// The TLS configuration for a connector; `None` if no certificate can be used.
pub(super) fn server_tls(shared: &Shared, wanted: Wanted<'_>) -> Option<Arc<ServerConfig>> {
    match shared.options.tls.server_config(&shared.view(), wanted) {
        Ok(found) => found,
        Err(error) => {
            tracing::error!(%error, "a server certificate cannot be used: TLS is not offered");
            None
        }
    }
}

/// The certificate that a connector needs.
pub(super) fn connector_tls(connector: &ReceiveConnector) -> Wanted<'_> {
    Wanted {
        certificate: connector.tls_certificate_name.as_deref(),
        fqdn: connector.fqdn.as_deref(),
        client_certificates: connector.offers_client_certificate(true),
    }
}

pub(super) fn session_config(shared: &Shared, opened: &Opened, has_certificate: bool) -> SessionConfig {
    let fqdn = opened.connector.fqdn.clone().unwrap_or_else(|| shared.options.fqdn.clone());
    let mut config = SessionConfig::new(fqdn, opened.source);
    config.session_id.clone_from(&opened.session_id);
    let view = shared.view();
    config.offer.require_tls = view.state.has(Feature::RequireTls);
    if let Some(domain) = view.state.default_domain(&opened.connector).map(str::to_owned) {
        (config.default_domain, config.completes_recipients) = (domain, true);
    }
    // The driver refuses a name that has no alias.
    config.completes_recipients |= !view.state.aliases.is_empty();
    config.xclient = shared.options.xclient.trusted.iter().any(|peer| peer.contains(opened.source));
    configure(&mut config, &opened.connector, opened.implicit_tls, has_certificate);
    // An expired range lists no address.
    if opened.expired && config.unchecked_nonce.is_some() {
        config.unchecked_nonce = None;
        config.auth_plaintext.clear();
        config.auth_tls.clear();
    }
    config
}

/// Applies the connector's parameters.
pub fn configure(config: &mut SessionConfig, c: &ReceiveConnector, implicit_tls: bool, has_certificate: bool) {
    config.banner.clone_from(&c.banner);
    config.offer = Offer {
        pipelining: c.pipelining_enabled,
        size: match c.size_enabled {
            connector::SizeMode::Enabled => SizeMode::Enabled,
            connector::SizeMode::Disabled => SizeMode::Disabled,
            connector::SizeMode::EnabledWithoutValue => SizeMode::EnabledWithoutValue,
        },
        dsn: c.delivery_status_notification_enabled,
        eight_bit_mime: c.eight_bit_mime_enabled,
        chunking: c.chunking_enabled,
        binary_mime: c.binary_mime_enabled,
        smtp_utf8: c.smtp_utf8_enabled,
        require_tls: config.offer.require_tls,
        limits: c.limits_enabled,
        enhanced_status_codes: c.enhanced_status_codes_enabled,
    };
    config.leniencies = leniencies::of(c);
    config.strict_order = c.strict_syntax;
    config.rewrite_sender.clone_from(&c.rewrite_sender);
    config.tls = match (implicit_tls, c.offers_tls() && has_certificate, c.require_tls) {
        (true, _, _) => TlsMode::Implicit,
        (false, false, _) => TlsMode::Off,
        (false, true, false) => TlsMode::Available,
        (false, true, true) => TlsMode::Required,
    };
    config.auth_plaintext = mechanisms(c, false);
    config.auth_tls = mechanisms(c, true);
    config.unchecked_nonce = c.grants(Exception::UncheckedLogin).then(crate::pki::random);
    config.limits = Limits {
        max_message_size: c.max_message_size,
        max_header_size: c.max_header_size,
        max_recipients: c.max_recipients_per_message,
        max_hop_count: c.max_hop_count,
        max_protocol_errors: c.max_protocol_errors,
        max_logon_failures: c.max_logon_failures,
        inactivity_timeout: Duration::from_secs(c.connection_inactivity_timeout_secs),
        connection_timeout: Duration::from_secs(c.connection_timeout_secs.secs()),
        anonymous_age_max: c.session_age_max(Principal::Anonymous),
        logged_in_age_max: c.session_age_max(Principal::Authenticated),
    };
    config.require_ehlo_domain = c.require_ehlo_domain;
}

/// The session's entry in the list of open sessions.
pub(super) fn facts(opened: &Opened) -> SessionFacts {
    SessionFacts {
        source: SocketAddr::new(opened.source, opened.source_port),
        local: opened.local,
        connector: opened.connector.name.clone(),
        front: opened.front.clone(),
        user: None,
        tls: None,
    }
}

/// The protocol logging level of a connector at present.
pub(super) fn logging_level(connector: &ReceiveConnector) -> Option<TranscriptLevel> {
    match connector.protocol_logging(now_ms()) {
        ProtocolLoggingLevel::None => None,
        ProtocolLoggingLevel::Errors => Some(TranscriptLevel::Errors),
        ProtocolLoggingLevel::Verbose => Some(TranscriptLevel::Verbose),
    }
}

/// Begins the transcript of a session for the protocol log and live viewers, with the matched connector and the rights.
pub(super) fn transcript(shared: &Shared, opened: &Opened) -> Option<Transcript> {
    let connector = &opened.connector;
    let mut transcript = Transcript::begin(
        shared.options.protocol_log.clone(),
        logging_level(connector),
        [shared.options.node_name.as_str(), "\\", connector.name.as_str()].concat(),
        opened.session_id.clone(),
        opened.local,
        SocketAddr::new(opened.source, opened.source_port),
    );
    if transcript.is_wanted() {
        introduce(&mut transcript, opened);
    }
    Some(transcript)
}

/// Writes the connector, range and device of a session, and its rights.
pub(super) fn introduce(transcript: &mut Transcript, opened: &Opened) {
    let connector = &opened.connector;
    let range = if opened.expired { format!("{} (expired)", opened.range) } else { opened.range.to_string() };
    let matched = format!("connector {}, range {range}, device {}", connector.name, opened.source);
    match &opened.front {
        Some(front) => transcript.note(&format!("{matched}, front {front}"), "Matched"),
        None => transcript.note(&matched, "Matched"),
    }
    let rights = effective_rights(connector, Principal::Anonymous);
    let rights = if opened.expired { "those of an address that is not listed".to_owned() } else { rights.to_string() };
    transcript.note(&rights, "Set Session Permissions");
}
