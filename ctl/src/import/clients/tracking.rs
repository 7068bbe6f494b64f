//! Exchange's message tracking log. An accepted message is an event `RECEIVE` from the source `SMTP`, on each server
//! that it passes. The log has no login, TLS or port.

use super::bounds::{key, short};
use super::damage::Damage;
use super::exchange_log::{Record, connector_name};
use super::inventory::{Inventory, LogKind};
use super::message::{Access, Message, Recipients, Source, address};

pub(super) const COLUMNS: [&str; 8] = [
    "date-time",
    "event-id",
    "source",
    "client-ip",
    "message-id",
    "recipient-address",
    "sender-address",
    "total-bytes",
];

pub(super) fn read(record: &Record<'_>, inventory: &mut Inventory) -> Result<(), Damage> {
    let at = record.time()?;
    inventory.add_line(LogKind::Tracking, at);
    let [source_name, event] = ["source", "event-id"].map(|name| record.field(name).to_ascii_uppercase());
    match (source_name.as_str(), event.as_str()) {
        ("SMTP", "RECEIVE") => {}
        ("STOREDRIVER", "RECEIVE" | "SUBMIT") => {
            address(record.field("original-client-ip")).into_iter().for_each(|user| inventory.add_mailbox_user(user));
            return Ok(());
        }
        _ => return Ok(()),
    }
    let source = source(record)?;
    let size = record.field("total-bytes");
    let size = if size.is_empty() { 0 } else { size.parse().map_err(|_| Damage::Size(short(size)))? };
    let mut recipients = Recipients::default();
    for recipient in record.field("recipient-address").split(';').filter(|recipient| !recipient.is_empty()) {
        recipients.add(recipient.trim(), &inventory.scope.domains);
    }
    // `sender-address` is that of the header.
    let sender = match record.field("return-path") {
        "" => record.field("sender-address"),
        sender => sender,
    };
    let key = match record.field("message-id").trim_matches(['<', '>']) {
        "" => key((at, record.field("internal-message-id"))),
        id => key(id),
    };
    address(record.field("server-ip")).into_iter().for_each(|server| inventory.add_server(server));
    inventory.add_message(&Message {
        source,
        at,
        key,
        sender: short(sender.trim_matches(['<', '>'])),
        recipients,
        size,
    });
    Ok(())
}

/// Since Exchange 2013, `client-ip` is mostly the front end of an Exchange server, which names its own client.
fn source(record: &Record<'_>) -> Result<Source, Damage> {
    let custom = |name: &str| record.field("custom-data").split(';').find_map(|pair| pair.strip_prefix(name));
    let (peer, original) = (record.field("client-ip"), record.field("original-client-ip"));
    let (client, helo, is_hearsay) = match custom("S:ProxiedClientIPAddress=") {
        Some(client) => (client, custom("S:ProxiedClientHostname=").unwrap_or_default(), false),
        None if original.is_empty() || original == peer => (peer, record.field("client-hostname"), false),
        None => (original, "", true),
    };
    let connector = connector_name(record.field("connector-id"));
    // The default names of the connectors for port 587 and, since Exchange 2013, for all sessions with a login.
    let has_login = connector.starts_with("Client Proxy ")
        || connector
            .strip_prefix("Client ")
            .is_some_and(|server| server.eq_ignore_ascii_case(record.field("server-hostname")));
    let known = Source::new(address(client)?, Access::Unknown { has_login });
    Ok(Source { helo: short(helo), connector, is_hearsay, ..known })
}
