//! What an import found, what it could not carry over, and what is left to do.

use serde::{Deserialize, Serialize};

use super::findings::{Findings, Lost, Task};
use super::found::Found;
use super::servers::{Difference, Merged, listed};
use super::versions::{Connector, Relay};
use crate::configuration::imported::Imported;

/// A mail server whose export can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Product {
    Exchange,
    Postfix,
    #[serde(rename = "IIS")]
    Iis,
}

impl Product {
    pub fn name(self) -> &'static str {
        match self {
            Self::Exchange => "Exchange",
            Self::Postfix => "Postfix",
            Self::Iis => "IIS",
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Summary {
    pub product: Product,
    pub servers: Vec<String>,
    pub connectors: Vec<FoundConnector>,
    pub domains: Vec<String>,
    pub aliases: usize,
    pub rewrites: usize,
    pub routes: Vec<String>,
    pub differences: Vec<Difference>,
    pub not_carried: Vec<Lost>,
    pub to_do: Vec<Task>,
    /// Connectors that the product made for itself.
    pub left_out: usize,
    /// Whether no difference between the servers is left open.
    pub decided: bool,
}

/// A connector of the files.
#[derive(Debug, Serialize, Deserialize)]
pub struct FoundConnector {
    pub name: String,
    pub originals: Vec<String>,
    pub servers: Vec<String>,
    pub ranges: usize,
    pub relay: Relay,
    /// Why it may have a right to relay that was not found.
    pub doubt: Option<String>,
}

impl FoundConnector {
    fn of(connector: &Connector) -> Self {
        let relay = Relay::of(&connector.keys);
        Self {
            name: connector.name.clone(),
            originals: connector.originals.iter().cloned().collect(),
            servers: connector.servers.iter().cloned().collect(),
            ranges: connector.ranges.len(),
            relay,
            doubt: connector.doubt.filter(|_| relay != Relay::External).map(str::to_owned),
        }
    }

    pub fn relay_words(&self) -> String {
        self.doubt
            .as_ref()
            .map_or_else(|| self.relay.word().to_owned(), |doubt| format!("{}: {doubt}", self.relay.word()))
    }
}

impl Summary {
    pub(super) fn new(product: Product, found: &Found, merged: &Merged, findings: &Findings) -> Self {
        let names = |is_wanted: fn(&Imported) -> bool| {
            found.objects.iter().filter(|object| is_wanted(object)).map(|object| object.name().to_owned()).collect()
        };
        Self {
            product,
            servers: found.servers.iter().cloned().collect(),
            connectors: merged.connectors.iter().map(FoundConnector::of).collect(),
            domains: names(Imported::is_domain),
            routes: names(Imported::is_route),
            aliases: found.aliases.len(),
            rewrites: found.rewrites.len(),
            differences: merged.differences.clone(),
            not_carried: findings.lost(),
            to_do: findings.to_do().to_vec(),
            left_out: findings.built_in,
            decided: merged.is_decided(),
        }
    }

    pub fn title(&self) -> String {
        let count = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let left_out = match self.left_out {
            0 => String::new(),
            made => format!("; {made} that {} made for itself left out", self.product.name()),
        };
        let others = [
            (self.domains.len(), "accepted domain"),
            (self.routes.len(), "route"),
            (self.aliases, "recipient rule"),
            (self.rewrites, "sender rule"),
        ];
        let others =
            others.into_iter().filter(|(found, _)| *found > 0).map(|(found, noun)| format!(", {}", count(found, noun)));
        let others: String = others.collect();
        format!("{}{others} of {}{left_out}", count(self.connectors.len(), "receive connector"), listed(&self.servers))
    }
}
