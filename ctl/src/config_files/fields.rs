//! The keys of connectors, routes and credentials: the names of their command's flags, with `_` for `-`. Values pass
//! through the parser of the command, so a file accepts what a flag accepts, and two spellings of a value are equal.

use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;

use clap::{ArgAction, Args};
use jiff::Timestamp;
use posthouse_policy::connector::{
    AuthMechanism, Binding, GrantedRight, Leniency, MessageRateSource, PermissionGroup, ProtocolLoggingLevel,
    RecipientDomainPattern, RemoteIpRange, SenderPattern, ShadowPolicy, SizeMode,
};
use posthouse_policy::credential::CertificatePattern;
use posthouse_policy::route::{AddressSpace, SmartHost};
use posthouse_proto::v1::{Connector, Credential, Route, StringList};
use serde::Serialize;
use serde_json::Value;

use super::{Fields, Kind};
use crate::commands::connector::flags::ConnectorFlags;
use crate::commands::connector::show;
use crate::commands::credential::CredentialFlags;
use crate::commands::route::{self, RouteFlags};
use crate::error::Failure;
use crate::output::flattened;
use crate::{parse, parser_error};

/// A parameter under its name in the API, with its default as JSON.
type Parameter = (&'static str, &'static str);

const NOTHING: &str = r#""""#;

const ROUTE: [Parameter; 37] = [
    ("enabled", "true"),
    ("comment", NOTHING),
    ("address_spaces", "[]"),
    ("smart_hosts", "[]"),
    ("mx", "false"),
    ("tls", r#""opportunistic""#),
    ("tls_names", "[]"),
    ("tls_ca", NOTHING),
    ("tls_certificate_name", NOTHING),
    ("tls_on_connect", NOTHING),
    ("auth_user", NOTHING),
    ("oauth_client_id", NOTHING),
    ("oauth_token_url", NOTHING),
    ("oauth_scope", NOTHING),
    ("oauth_proxy", NOTHING),
    ("oauth_secret_expires_at", NOTHING),
    ("senders", "[]"),
    ("connectors", "[]"),
    ("cost", "1"),
    ("max_connections", "20"),
    ("max_messages_per_connection", "20"),
    ("rate_per_minute", "0"),
    ("max_connections_total", "0"),
    ("rate_per_minute_total", "0"),
    ("rate_per_hour_total", "0"),
    ("max_recipients_per_message", "0"),
    ("source_addresses", "[]"),
    ("fqdn", NOTHING),
    ("rewrite_from", NOTHING),
    ("dane", NOTHING),
    ("archive_to", NOTHING),
    ("glitch_retry_interval_secs", "0"),
    ("transient_failure_retry_interval_secs", "0"),
    ("message_retry_interval_secs", "0"),
    ("outbound_connection_failure_retry_interval_secs", "0"),
    ("message_expiration_timeout_secs", "0"),
    ("delay_notification_timeout_secs", "0"),
];

const CREDENTIAL: [Parameter; 8] = [
    ("enabled", "true"),
    ("note", NOTHING),
    ("owner", NOTHING),
    ("senders", "[]"),
    ("source_ranges", "[]"),
    ("connectors", "[]"),
    ("certificates", "[]"),
    ("expires_at", NOTHING),
];

/// Numbers for which 0 means no limit. Their flags accept the word.
const UNLIMITED: [&str; 9] = [
    "max_inbound_connection",
    "max_inbound_connection_per_source",
    "max_protocol_errors",
    "message_rate_limit",
    "rate_per_minute",
    "max_connections_total",
    "rate_per_minute_total",
    "rate_per_hour_total",
    "max_recipients_per_message",
];

fn parameters(kind: Kind) -> Vec<Parameter> {
    match kind {
        Kind::Connector => {
            let always = [("enabled", "true"), ("bindings", r#"["0.0.0.0:25","[::]:25"]"#)];
            // It ends by itself.
            let others = show::DEFAULTS.into_iter().filter(|(name, _)| *name != "protocol_logging_until");
            always.into_iter().chain(others).collect()
        }
        Kind::Route => ROUTE.to_vec(),
        Kind::Credential => CREDENTIAL.to_vec(),
        Kind::Settings | Kind::Domain | Kind::Certificate | Kind::ClientCa => Vec::new(),
    }
}

/// The key of a parameter. Its values have a unit, so the name needs none.
fn key(parameter: &str) -> &str {
    match parameter {
        "expires_at" => "expires",
        "oauth_secret_expires_at" => "oauth_secret_expires",
        other => other.trim_end_matches("_secs").trim_end_matches("_ms"),
    }
}

/// The parameters of an API object that differ from their defaults.
pub(super) fn of(kind: Kind, object: &impl Serialize) -> Fields {
    let object = flattened(object);
    let mut fields = Fields::new();
    for (name, default) in parameters(kind) {
        let Some(value) = object.get(name).filter(|value| !value.is_null()) else { continue };
        let value = canonical(name, value);
        let json = value.to_string();
        if json != default {
            fields.push((key(name).to_owned(), in_words(name, value)));
        }
    }
    fields
}

/// The default of a key, in words that its flag accepts.
pub(super) fn default(kind: Kind, wanted: &str) -> Value {
    let found = parameters(kind).into_iter().find(|(name, _)| key(name) == wanted);
    match found {
        Some(("expires_at", _)) => "never".into(),
        Some((name, default)) => in_words(name, serde_json::from_str(default).unwrap_or_default()),
        None => Value::Null,
    }
}

/// The spelling that the cluster stores. What is not valid stays, and the cluster refuses it with the reason.
pub(super) fn canonical(name: &str, value: &Value) -> Value {
    match name {
        "auth_mechanism" => set::<AuthMechanism>(value),
        "permission_groups" => set::<PermissionGroup>(value),
        "rights" => set::<GrantedRight>(value),
        "leniencies" => set::<Leniency>(value),
        "allowed_recipient_domains" | "denied_recipient_domains" => set::<RecipientDomainPattern>(value),
        "bindings" => list::<Binding>(value),
        "address_spaces" => list::<AddressSpace>(value),
        "smart_hosts" => list::<SmartHost>(value),
        "senders" => list::<SenderPattern>(value),
        "source_ranges" => list::<RemoteIpRange>(value),
        "source_addresses" => list::<IpAddr>(value),
        "certificates" => list::<CertificatePattern>(value),
        "rewrite_sender" | "rewrite_from" | "archive_to" => word::<SenderPattern>(value),
        "size_enabled" => word::<SizeMode>(value),
        "message_rate_source" => word::<MessageRateSource>(value),
        "protocol_logging_level" => word::<ProtocolLoggingLevel>(value),
        "shadow" => word::<ShadowPolicy>(value),
        "tls_ca" => value.as_str().map_or(Value::Null, |pem| pem.trim().into()),
        _ => value.clone(),
    }
}

fn word<T: FromStr + Display>(value: &Value) -> Value {
    let parsed = value.as_str().and_then(|text| text.parse::<T>().ok());
    parsed.map_or_else(|| value.clone(), |parsed| parsed.to_string().into())
}

fn parsed<T: FromStr>(value: &Value) -> Option<Vec<T>> {
    value.as_array()?.iter().map(|item| item.as_str()?.trim().parse().ok()).collect()
}

fn list<T: FromStr + Display>(value: &Value) -> Value {
    let texts = |items: Vec<T>| items.iter().map(T::to_string).collect::<Vec<_>>().into();
    parsed::<T>(value).map_or_else(|| value.clone(), texts)
}

/// For lists whose order has no meaning: the cluster sorts them.
fn set<T: FromStr + Display + Ord>(value: &Value) -> Value {
    let texts = |mut items: Vec<T>| {
        items.sort();
        items.dedup();
        items.iter().map(T::to_string).collect::<Vec<_>>().into()
    };
    parsed::<T>(value).map_or_else(|| value.clone(), texts)
}

/// Sizes, times and limits as people write them, exactly.
fn in_words(name: &str, value: Value) -> Value {
    const SIZES: [(u64, &str); 3] = [(1 << 30, "GB"), (1 << 20, "MB"), (1 << 10, "KB")];
    const TIMES: [(u64, &str); 5] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")];
    let with_unit = |number: u64, units: &[(u64, &str)]| {
        let unit = units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size));
        unit.map(|(size, unit)| format!("{}{unit}", number / size))
    };
    let Some(number) = value.as_u64() else {
        return if name.ends_with("expires_at") { value.as_str().map_or(Value::Null, date) } else { value };
    };
    let words = match name {
        _ if name.ends_with("_size") => with_unit(number, &SIZES),
        _ if name.ends_with("_secs") => with_unit(number.saturating_mul(1000), &TIMES).or_else(|| Some("0s".into())),
        _ if name.ends_with("_ms") => with_unit(number, &TIMES).or_else(|| Some("0s".into())),
        _ if number == 0 && UNLIMITED.contains(&name) => Some("unlimited".to_owned()),
        _ => None,
    };
    words.map_or(value, Value::from)
}

fn date(text: &str) -> Value {
    text.parse().map_or_else(|_| text.into(), |at| end(at).into())
}

/// The end of a permission: a date if it is at midnight in UTC.
pub(super) fn end(at: Timestamp) -> String {
    let text = at.to_string();
    text.strip_suffix("T00:00:00Z").map_or_else(|| text.clone(), str::to_owned)
}

/// The keys of a route: the flags of `route add` and `route set`.
#[derive(Debug, Args)]
pub(super) struct RouteKeys {
    #[arg(long, value_delimiter = ',')]
    address_spaces: Option<Vec<String>>,
    #[arg(long, alias = "to", value_delimiter = ',')]
    smart_hosts: Option<Vec<String>>,
    #[arg(long, value_parser = parse::boolean)]
    mx: Option<bool>,
    #[arg(long)]
    tls_ca: Option<String>,
    #[command(flatten)]
    flags: RouteFlags,
}

/// The connector that has only these keys.
///
/// # Errors
/// When a value is not valid, or they contradict each other.
pub(super) fn connector(name: &str, fields: &Fields) -> Result<Connector, Failure> {
    parsed_flags::<ConnectorFlags>(fields)?.connector(name, None)
}

/// The route that has only these keys.
///
/// # Errors
/// When a value is not valid, or a file cannot be read.
pub(super) fn route(name: &str, fields: &Fields) -> Result<Route, Failure> {
    let keys: RouteKeys = parsed_flags(fields)?;
    let list = |values: Option<Vec<String>>| values.map(|values| StringList { values: parse::words(&values) });
    let others = route::from_flags(keys.flags)?;
    Ok(Route {
        name: name.to_owned(),
        address_spaces: list(keys.address_spaces),
        smart_hosts: list(keys.smart_hosts),
        mx: keys.mx,
        tls_ca: keys.tls_ca.or_else(|| others.tls_ca.clone()),
        ..others
    })
}

/// The credential that has only these keys. `scram` is left out: it belongs to the password.
///
/// # Errors
/// When a value is not valid.
pub(super) fn credential(user: &str, fields: &Fields) -> Result<Credential, Failure> {
    let fields = fields.iter().filter(|(key, _)| key != "scram").cloned().collect();
    parsed_flags::<CredentialFlags>(&fields)?.credential(user)
}

/// The parser of a kind's keys.
pub(super) fn parser(kind: Kind) -> clap::Command {
    let empty = clap::Command::new("file").no_binary_name(true).disable_help_flag(true).disable_version_flag(true);
    match kind {
        Kind::Connector => ConnectorFlags::augment_args(empty),
        Kind::Route => RouteKeys::augment_args(empty),
        Kind::Credential => CredentialFlags::augment_args(empty),
        Kind::Settings | Kind::Domain | Kind::Certificate | Kind::ClientCa => empty,
    }
}

fn parsed_flags<T: Args>(fields: &Fields) -> Result<T, Failure> {
    let empty = clap::Command::new("file").no_binary_name(true).disable_help_flag(true).disable_version_flag(true);
    let mut command = T::augment_args(empty);
    let args: Vec<String> = fields.iter().flat_map(|(key, value)| flags(&command, key, value)).collect();
    let given = command.try_get_matches_from_mut(args).and_then(|given| T::from_arg_matches(&given));
    given.map_err(|error| parser_error::refused(&error, &command, &[]))
}

/// The flag that a key is named after.
pub(super) fn flag<'a>(command: &'a clap::Command, key: &str) -> Option<&'a clap::Arg> {
    let wanted = key.replace('_', "-");
    command.get_arguments().find(|arg| {
        let aliases = arg.get_all_aliases().unwrap_or_default();
        arg.get_long() == Some(&wanted) || aliases.contains(&wanted.as_str())
    })
}

fn flags(command: &clap::Command, key: &str, value: &Value) -> Vec<String> {
    let name = key.replace('_', "-");
    if flag(command, key).is_some_and(|arg| matches!(arg.get_action(), ArgAction::SetTrue)) {
        return if *value == Value::Bool(true) { vec![format!("--{name}")] } else { Vec::new() };
    }
    let one = |value: &Value| format!("--{name}={}", text(value));
    match value {
        Value::Array(items) if !items.is_empty() => items.iter().map(one).collect(),
        other => vec![one(other)],
    }
}

/// A value as a flag has it; an empty list is an empty text.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}
