//! The keys of files that are no settings: the shortcuts of the commands, and files of CAs. A file accepts what a flag
//! accepts.

use std::path::Path;

use clap::ValueEnum;
use posthouse_client::parse;
use posthouse_client::setting_flags::invalid;
use posthouse_import::configuration::fields::{add, of, text};
use posthouse_import::configuration::kinds::Kind;
use posthouse_import::configuration::{Fields, field};
use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::credential::Credential as StoredCredential;
use posthouse_proto::v1::{Connector, Credential};
use serde_json::Value;

use crate::commands::connector::flags::ConnectorFlags;
use crate::commands::credential::flags::CredentialFlags;
use crate::commands::route::authorities_in;
use crate::error::Failure;

/// The keys of a file as the cluster spells them, without defaults.
///
/// # Errors
/// When a value is not valid, they contradict each other, or a file cannot be read.
pub(super) fn canonical(kind: Kind, name: &str, fields: &Fields) -> Result<Fields, Failure> {
    Ok(match kind {
        Kind::Connector => of::<ReceiveConnector>(&connector(name, fields)?),
        Kind::Credential => of::<StoredCredential>(&credential(name, fields)?),
        _ => (kind.row().canonical)(name, &with_authorities(fields)?)?,
    })
}

/// The connector that has only these keys.
///
/// # Errors
/// When a value is not valid, or they contradict each other.
fn connector(name: &str, fields: &Fields) -> Result<Connector, Failure> {
    let mut flags = ConnectorFlags::default();
    for (key, value) in fields {
        match key.as_str() {
            "template" => flags.template = Some(shortcut(key, value)?),
            "relay" => flags.relay = Some(shortcut(key, value)?),
            "auth" => flags.auth = Some(shortcut(key, value)?),
            "tls" => flags.tls = Some(shortcut(key, value)?),
            _ => add(&mut flags.settings, key, value)?,
        }
    }
    if flags.tls.is_some() && flags.settings.has("require_tls") {
        return Err(Failure::usage("tls cannot be used with require_tls", "", "delete one"));
    }
    flags.connector(name, None)
}

/// The keys with the content of `tls_ca_file` as `tls_ca`, unless they have that key too.
fn with_authorities(fields: &Fields) -> Result<Fields, Failure> {
    let (files, mut keys): (Fields, Fields) = fields.iter().cloned().partition(|(key, _)| key == "tls_ca_file");
    for (_, path) in files {
        let pem = authorities_in(Path::new(&text(&path)))?;
        if field(fields, "tls_ca").is_none() {
            keys.push(("tls_ca".to_owned(), pem.into()));
        }
    }
    Ok(keys)
}

/// The credential that has only these keys.
///
/// # Errors
/// When a value is not valid, or they contradict each other.
fn credential(user: &str, fields: &Fields) -> Result<Credential, Failure> {
    let mut flags = CredentialFlags::default();
    for (key, value) in fields {
        match key.as_str() {
            // It belongs to the password.
            "scram" => {}
            "own_domain" => flags.own_domain = *value == true,
            _ => add(&mut flags.settings, key, value)?,
        }
    }
    if flags.own_domain && flags.settings.has("senders") {
        return Err(Failure::usage("own_domain cannot be used with senders", "", "delete one"));
    }
    flags.credential(user)
}

fn shortcut<T: ValueEnum>(key: &str, value: &Value) -> Result<T, Failure> {
    T::from_str(&text(value), false).map_err(|_| {
        let known: Vec<String> = T::value_variants().iter().map(parse::word).collect();
        invalid(key, &text(value), format!("possible values: {}", known.join(", "))).into()
    })
}
