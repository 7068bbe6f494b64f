//! Receive connectors in the API: each parameter of the table in `posthouse-policy` is read from a request and written
//! to an answer by its type.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::str::FromStr;

use posthouse_policy::connector::{
    Binding, MessageRateSource, Principal, ProtocolLoggingLevel, ReceiveConnector, Right, ShadowPolicy, SizeMode,
    effective_rights,
};
use posthouse_policy::connector_parameters;
use posthouse_policy::state::{StateView, Versioned};
use posthouse_proto::v1::{self, StringList};
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_smtp::mail::ReversePath;
use tonic::Status;

use crate::admin::convert::{bad, strings, words};

const INVALID: &str = "PH-CONN-003";
/// Ranges of one connector in an answer, because a million would exceed gRPC's message size. `allowlist list` has all.
const RANGES_SHOWN: usize = 1000;

/// A parameter whose type in the API is `Wire`.
trait Parameter<Wire> {
    /// Takes the value of a request.
    fn read(&mut self, name: &str, wire: &Wire) -> Result<(), Status>;
    fn write(&self) -> Option<Wire>;
}

/// Parameters whose type is the same in the API and in the connector.
macro_rules! plain {
    ($($type:ty),+) => {$(
        impl Parameter<$type> for $type {
            fn read(&mut self, _: &str, wire: &$type) -> Result<(), Status> {
                self.clone_from(wire);
                Ok(())
            }

            fn write(&self) -> Option<$type> {
                Some(self.clone())
            }
        }
    )+};
}

plain!(bool, u32, u64, String);

/// Parameters that the API carries as one word.
macro_rules! word {
    ($($type:ty),+) => {$(
        impl Parameter<String> for $type {
            fn read(&mut self, name: &str, wire: &String) -> Result<(), Status> {
                *self = wire.parse().map_err(|error| bad(INVALID, name, error))?;
                Ok(())
            }

            fn write(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    )+};
}

word!(SizeMode, MessageRateSource, ProtocolLoggingLevel, ShadowPolicy);

/// An empty text resets the parameter.
impl Parameter<String> for Option<String> {
    fn read(&mut self, _: &str, wire: &String) -> Result<(), Status> {
        *self = (!wire.is_empty()).then(|| wire.clone());
        Ok(())
    }

    fn write(&self) -> Self {
        Some(self.clone().unwrap_or_default())
    }
}

impl Parameter<String> for Option<ReversePath> {
    fn read(&mut self, name: &str, wire: &String) -> Result<(), Status> {
        *self = match wire.trim() {
            "" => None,
            sender => Some(sender.parse().map_err(|error| bad(INVALID, name, error))?),
        };
        Ok(())
    }

    fn write(&self) -> Option<String> {
        Some(self.as_ref().map(ReversePath::text).unwrap_or_default())
    }
}

impl Parameter<StringList> for Vec<Binding> {
    fn read(&mut self, name: &str, wire: &StringList) -> Result<(), Status> {
        let bindings = wire.values.iter().map(|text| Binding::parse(text.trim()));
        *self = bindings.collect::<Result<_, _>>().map_err(|error| bad(INVALID, name, error))?;
        Ok(())
    }

    fn write(&self) -> Option<StringList> {
        strings(self)
    }
}

impl<T: FromStr<Err: ToString> + Ord + Display> Parameter<StringList> for BTreeSet<T> {
    fn read(&mut self, name: &str, wire: &StringList) -> Result<(), Status> {
        *self = words(INVALID, name, wire)?.into_iter().collect();
        Ok(())
    }

    fn write(&self) -> Option<StringList> {
        strings(self)
    }
}

macro_rules! read_one {
    ($connector:ident, $from:ident, $name:ident) => {
        if let Some(wire) = &$from.$name {
            $connector.$name.read(stringify!($name), wire)?;
        }
    };
    ($connector:ident, $from:ident, $name:ident stored) => {};
}

/// Reads every parameter in the table of `connector_parameters!` from a request. Those marked `stored` have other names
/// in the API and are handled below.
macro_rules! read_all {
    ($connector:ident $from:ident $($name:ident $($stored:ident)?),+) => {
        $(read_one!($connector, $from, $name $($stored)?);)+
    };
}

macro_rules! write_one {
    ($connector:ident, $to:ident, $name:ident) => {
        $to.$name = $connector.$name.write();
    };
    ($connector:ident, $to:ident, $name:ident stored) => {};
}

/// Writes every parameter in the table to an answer.
macro_rules! write_all {
    ($connector:ident $to:ident $($name:ident $($stored:ident)?),+) => {
        $(write_one!($connector, $to, $name $($stored)?);)+
    };
}

/// Changes the parameters that a request names and keeps the others.
pub(super) fn merge_connector(
    mut connector: ReceiveConnector,
    from: &v1::Connector,
) -> Result<ReceiveConnector, Status> {
    connector_parameters!(read_all!(connector from));
    // The node that takes the request turns a duration into a time, because `apply` has no clock.
    if let Some(secs) = from.protocol_logging_for_secs {
        let millis = i64::try_from(secs).unwrap_or(i64::MAX).saturating_mul(1000);
        connector.protocol_logging_until_ms = (secs > 0).then(|| now_ms().saturating_add(millis));
    }
    Ok(connector)
}

/// A connector with every parameter present.
pub(super) fn connector_out(view: &StateView, found: &Versioned<std::sync::Arc<ReceiveConnector>>) -> v1::Connector {
    let connector = &found.value;
    let anonymous = effective_rights(connector, Principal::Anonymous);
    let authenticated = effective_rights(connector, Principal::Authenticated);
    let relay = match (anonymous.contains(Right::AcceptAnyRecipient), anonymous.contains(Right::Submit)) {
        (true, true) => "external",
        (false, true) => "internal",
        _ => "none",
    };
    let served = view.state.members.values().flat_map(|member| &member.value.services);
    let ports: Vec<u16> = served.map(|service| service.port).collect();
    let unserved = connector.bindings.iter().filter(|binding| !ports.contains(&binding.port));
    let mut warnings: Vec<String> = unserved.map(|binding| format!("no node serves {binding}")).collect();
    warnings.dedup();
    if connector.offers_tls() && !view.state.has_certificate(connector) {
        let wanted = connector.tls_certificate_name.as_deref().unwrap_or_default();
        warnings.push(format!("no TLS: the cluster has no certificate {wanted}").trim_end().to_owned());
    }
    let mut out = v1::Connector {
        name: connector.name.clone(),
        remote_ip_ranges: strings(view.state.ranges_of(&connector.name).take(RANGES_SHOWN).map(|entry| entry.range)),
        range_count: view.state.allowlist.get(&connector.name).map_or(0, |entries| entries.len() as u64),
        protocol_logging_until: Some(connector.protocol_logging_until_ms.map(rfc3339).unwrap_or_default()),
        revision: found.revision,
        effective_rights: vec![format!("anonymous: {anonymous}"), format!("authenticated: {authenticated}")],
        relay: relay.to_owned(),
        warnings,
        ..v1::Connector::default()
    };
    connector_parameters!(write_all!(connector out));
    out
}
