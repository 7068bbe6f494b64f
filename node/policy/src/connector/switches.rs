//! Parameters of a receive connector with a fixed set of values: size announcement, rate limit source, protocol
//! logging, leniencies and copies.

use serde::{Deserialize, Serialize};

use super::rights::words;

/// How `EHLO` announces the message size limit (RFC 1870).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SizeMode {
    /// `SIZE` with the limit.
    #[default]
    Enabled,
    /// No `SIZE` keyword.
    Disabled,
    /// `SIZE` without a number.
    EnabledWithoutValue,
}

words!(SizeMode, "a size mode", "", {
    Enabled => "enabled",
    Disabled => "disabled",
    EnabledWithoutValue => "enabled_without_value",
});

/// Whose messages `message_rate_limit` counts (Exchange's `MessageRateSource`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageRateSource {
    /// The limit is not applied.
    None,
    /// Messages of each source address.
    #[default]
    IpAddress,
    /// Messages of each credential.
    User,
    /// Both, counted separately: the limit reached first refuses.
    All,
}

words!(MessageRateSource, "a message rate source", "", {
    None => "none",
    IpAddress => "ip_address",
    User => "user",
    All => "all" | "both",
});

/// How much of a session the protocol log records (Exchange's `ProtocolLoggingLevel`, plus `errors`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProtocolLoggingLevel {
    /// Nothing.
    #[default]
    None,
    /// Sessions in which something was refused or failed.
    Errors,
    /// Every command and every reply, secrets masked.
    Verbose,
}

words!(ProtocolLoggingLevel, "a protocol logging level", "", {
    None => "none" | "off",
    Errors => "errors",
    Verbose => "verbose" | "on",
});

/// A protocol error of old devices that a connector may tolerate. Each use is counted per device, which shows when it
/// can be switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Leniency {
    /// `MAIL FROM: <a@b>`: white space after the colon, which RFC 5321 §3.3 forbids.
    SpaceAfterColon,
    /// `HELO` without a domain, which RFC 5321 §4.1.1.1 requires.
    HeloWithoutDomain,
    /// A bare CR or LF in mail data becomes CRLF instead of refusing the message. Only `CRLF . CRLF` ends mail data: a
    /// repaired line never does, which prevents SMTP smuggling.
    RepairLineEndings,
    /// `MAIL FROM:a@b`: an address without the angle brackets of RFC 5321 §4.1.2, with or without a space before it.
    AddressWithoutBrackets,
}

words!(Leniency, "a leniency", "", {
    SpaceAfterColon => "space_after_colon",
    HeloWithoutDomain => "helo_without_domain",
    RepairLineEndings => "repair_line_endings",
    AddressWithoutBrackets => "address_without_brackets",
});

/// Whether messages are stored on a second node before the `250` (Exchange's shadow redundancy).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShadowPolicy {
    /// Accepts a message with one copy if no second one is stored in time.
    Prefer,
    /// Refuses it then (`451`), and the client sends it again.
    Require,
    /// Stores no second copy.
    Off,
}

words!(ShadowPolicy, "a policy for copies", "", {
    Prefer => "prefer",
    Require => "require",
    Off => "off",
});

impl ShadowPolicy {
    /// Of new connectors, and of those that do not say. It is never stored.
    pub const DEFAULT: Self = Self::Prefer;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn exchange_spelling_is_accepted() {
        assert_eq!("IPAddress".parse::<MessageRateSource>().unwrap(), MessageRateSource::IpAddress);
        assert_eq!("Verbose".parse::<ProtocolLoggingLevel>().unwrap(), ProtocolLoggingLevel::Verbose);
        assert_eq!("space-after-colon".parse::<Leniency>().unwrap(), Leniency::SpaceAfterColon);
        fn same<T: Serialize + Copy>(all: &[T], word: impl Fn(T) -> &'static str) {
            for one in all {
                assert_eq!(serde_json::to_string(one).unwrap(), format!("{:?}", word(*one)));
            }
        }
        same(&MessageRateSource::ALL, MessageRateSource::as_str);
        same(&ProtocolLoggingLevel::ALL, ProtocolLoggingLevel::as_str);
        same(&Leniency::ALL, Leniency::as_str);
        same(&ShadowPolicy::ALL, ShadowPolicy::as_str);
    }

    #[test]
    fn logging_levels_are_ordered() {
        assert!(ProtocolLoggingLevel::None < ProtocolLoggingLevel::Errors);
        assert!(ProtocolLoggingLevel::Errors < ProtocolLoggingLevel::Verbose);
    }
}

/// What happens to the messages of a client that has used its quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OverQuota {
    /// They are delivered; only `status` warns.
    Report,
    /// They are accepted and held, because devices do not try again.
    #[default]
    Hold,
    /// `451`.
    Defer,
    /// `550`.
    Reject,
}

words!(OverQuota, "an action over the quota", "", {
    Report => "report",
    Hold => "hold",
    Defer => "defer",
    Reject => "reject",
});
