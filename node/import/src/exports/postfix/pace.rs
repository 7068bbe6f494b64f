//! How Postfix paces its deliveries to one destination (qmgr(8)), as the limits of a route. They hold for all nodes
//! together, because the next hop sees the cluster as it saw the one server.

use posthouse_client::InputError;

use super::file::Parameters;
use super::routes::seconds;
use crate::configuration::imported::Keys;

/// The ends of the parameters that a transport has, each with a default that begins with `default`.
const RECIPIENTS: &str = "_destination_recipient_limit";
const CONNECTIONS: &str = "_destination_concurrency_limit";
const DESTINATION_DELAY: &str = "_destination_rate_delay";
const DELAYS: [&str; 2] = [DESTINATION_DELAY, "_transport_rate_delay"];
/// The parameters about the messages of one connection.
const REUSE_LIMIT: &str = "smtp_connection_reuse_count_limit";
const REUSES: &str = "smtp_connection_cache_on_demand";
/// The default of Postfix, and of a route on each node.
const USUAL_CONNECTIONS: u64 = 20;
/// The most recipients and connections that a route can have as its limit.
const LIMIT_MAX: u64 = 1000;

/// The limits of one transport. 0 is no limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pace {
    recipients: u64,
    connections: u64,
    delay_secs: u64,
    messages_per_connection: u64,
}

impl Pace {
    /// Of the transport `smtp` or `relay`.
    ///
    /// # Errors
    /// When a value is not valid.
    pub(super) fn read(server: &Parameters, transport: &str) -> Result<Self, InputError> {
        let name = |end: &str| {
            let own = format!("{transport}{end}");
            if server.has(&own) { own } else { format!("default{end}") }
        };
        let number = |name: &str| server.text(name)?.parse().map_err(|_| server.unknown_value(name, "a number"));
        let mut delay_secs = 0;
        for name in DELAYS.map(name) {
            let secs = seconds(&server.text(&name)?, 's');
            delay_secs = delay_secs.max(secs.ok_or_else(|| server.unknown_value(&name, "a time such as 2s"))?);
        }

        Ok(Self {
            recipients: number(&name(RECIPIENTS))?,
            // postconf(5): with a delay, there is one delivery at a time.
            connections: if delay_secs > 0 { 1 } else { number(&name(CONNECTIONS))? },
            delay_secs,
            messages_per_connection: if server.is_on(REUSES)? { number(REUSE_LIMIT)? } else { 1 },
        })
    }

    /// Whether it spares the next hop more than Postfix does by default. Two routes would then send too much.
    pub(super) fn is_strict(&self) -> bool {
        (1..USUAL_CONNECTIONS).contains(&self.connections)
    }

    /// The settings of a route.
    pub(super) fn keys(&self, has_smart_hosts: bool) -> Keys {
        let mut keys = Keys::new();
        let mut add = |key: &str, value: u64| {
            if value > 0 {
                keys.push((key.to_owned(), value.into()));
            }
        };
        add("max_recipients_per_message", self.recipients.min(LIMIT_MAX));
        if self.connections > USUAL_CONNECTIONS {
            add("max_connections", self.connections.min(LIMIT_MAX));
        }
        // The mail servers of other domains have no contract about it.
        if has_smart_hosts || self.connections != USUAL_CONNECTIONS {
            add("max_connections_total", self.connections.min(LIMIT_MAX));
        }
        match self.delay_secs {
            0 => {}
            secs @ 1..=60 => add("rate_per_minute_total", 60 / secs),
            secs => add("rate_per_hour_total", (3600 / secs).max(1)),
        }
        add("max_messages_per_connection", self.messages_per_connection.min(10_000));
        keys
    }
}

/// Whether a route does all that this parameter does. The delay of a transport is for all its destinations together.
pub(super) fn is_read(name: &str) -> bool {
    let end = ["default", "smtp", "relay"].into_iter().find_map(|transport| name.strip_prefix(transport));
    [REUSE_LIMIT, REUSES].contains(&name)
        || end.is_some_and(|end| [RECIPIENTS, CONNECTIONS, DESTINATION_DELAY].contains(&end))
}
