//! Leniencies of connectors, and which devices need them: a metric by leniency and
//! connector, usage records by device, and log lines at a device's 1st, 10th, 100th use and so on.

use std::net::IpAddr;

use metrics::counter;
use posthouse_policy::connector::{self, ReceiveConnector};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::smtp::{Leniencies, Leniency};

use super::metrics_names::LENIENCIES;
use crate::records::usage::UsageTracker;

/// The protocol errors that a connector accepts.
pub(super) fn of(connector: &ReceiveConnector) -> Leniencies {
    let says = |leniency: connector::Leniency| !connector.strict_syntax || connector.leniencies.contains(&leniency);
    let forgives = |leniency: &Leniency| match leniency {
        Leniency::SpaceAfterColon => says(connector::Leniency::SpaceAfterColon),
        Leniency::HeloWithoutDomain => says(connector::Leniency::HeloWithoutDomain),
        Leniency::RepairLineEndings => connector.repairs_line_endings(),
        Leniency::AddressWithoutBrackets => says(connector::Leniency::AddressWithoutBrackets),
        Leniency::IncompleteAddress => !connector.strict_syntax,
    };
    Leniency::ALL.into_iter().filter(forgives).collect()
}

/// Counts one use of a leniency or an exception, by its name.
pub(super) fn count(usages: &UsageTracker, leniency: &'static str, source: IpAddr, connector: &str, session_id: &str) {
    counter!(LENIENCIES, "leniency" => leniency, "connector" => connector.to_owned()).increment(1);
    let uses = usages.count_leniency(connector, leniency, source, now_ms());
    if is_power_of_ten(uses) {
        tracing::info!(
            source.addr = %source,
            connector,
            session.id = session_id,
            leniency,
            uses,
            "device needs a leniency"
        );
    }
}

fn is_power_of_ten(uses: u64) -> bool {
    let mut power = 1_u64;
    while power < uses {
        let Some(next) = power.checked_mul(10) else { return false };
        power = next;
    }
    power == uses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strict_connector_accepts_only_what_it_names() {
        let mut connector = ReceiveConnector::new("in");
        assert_eq!(of(&connector), Leniencies::all());
        connector.strict_syntax = true;
        assert_eq!(of(&connector), Leniencies::default());
        connector.leniencies.insert(connector::Leniency::SpaceAfterColon);
        assert!(of(&connector).contains(Leniency::SpaceAfterColon));
        assert!(!of(&connector).contains(Leniency::HeloWithoutDomain));
        connector.leniencies.insert(connector::Leniency::RepairLineEndings);
        assert!(of(&connector).contains(Leniency::RepairLineEndings));
    }

    #[test]
    fn uses_are_logged_at_powers_of_ten() {
        let told: Vec<u64> = (0..=2000).filter(|uses| is_power_of_ten(*uses)).collect();
        assert_eq!(told, [1, 10, 100, 1000]);
        assert!(!is_power_of_ten(u64::MAX));
    }
}
