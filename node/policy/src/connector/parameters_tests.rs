//! Compares docs/exchange-parameters.md with the code.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use super::ReceiveConnector;
use crate::setting::Record;

/// All parameters of `New-ReceiveConnector` and `Set-ReceiveConnector`.
const EXCHANGE: &str = "Name Server Usage TransportRole Bindings RemoteIPRanges Enabled Comment Fqdn \
    ServiceDiscoveryFqdn AdvertiseClientSettings DefaultDomain DomainController Confirm WhatIf AuthMechanism \
    PermissionGroups RequireTLS TlsCertificateName TlsDomainCapabilities DomainSecureEnabled \
    ExtendedProtectionPolicy EnableAuthGSSAPI SuppressXAnonymousTls MaxLogonFailures AuthTarpitInterval \
    MaxMessageSize MaxHeaderSize MaxRecipientsPerMessage MaxHopCount MaxLocalHopCount MaxInboundConnection \
    MaxInboundConnectionPerSource MaxInboundConnectionPercentagePerSource MessageRateLimit MessageRateSource \
    TarpitInterval ConnectionTimeout ConnectionInactivityTimeout MaxProtocolErrors MaxAcknowledgementDelay \
    ProtocolLoggingLevel Banner SizeEnabled PipeliningEnabled ChunkingEnabled EightBitMimeEnabled \
    BinaryMimeEnabled DeliveryStatusNotificationEnabled EnhancedStatusCodesEnabled OrarEnabled \
    LongAddressesEnabled SmtpUtf8Enabled BareLinefeedRejectionEnabled RequireEHLODomain \
    RejectReservedTopLevelRecipientDomains RejectReservedSecondLevelRecipientDomains \
    RejectSingleLabelRecipientDomains";

#[test]
fn the_page_has_every_parameter_of_exchange() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/exchange-parameters.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (exchange, _) = page.split_once("## What Exchange does not have").unwrap();
    let keys = ReceiveConnector::settings().map(|setting| setting.key()).chain(["name", "remote_ip_ranges"]);
    let keys: BTreeSet<&str> = keys.collect();
    let mut named = BTreeSet::new();
    for row in exchange.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let ["", parameter, status, ours, why, ""] = cells[..] else { panic!("{row}") };
        assert!(named.insert(parameter), "{parameter} is there twice");
        match status {
            "same" | "departed" => {
                assert_eq!(ours.replace('_', ""), parameter.to_ascii_lowercase(), "another name than Exchange's");
                assert!(keys.contains(ours), "there is no setting {ours}");
            }
            "not applicable" => assert!(ours.is_empty(), "{parameter}"),
            other => panic!("{parameter} is {other:?}"),
        }
        assert!(status == "same" || !why.is_empty(), "{parameter} is {status} without a reason");
    }
    assert_eq!(named, EXCHANGE.split_whitespace().collect());
}
