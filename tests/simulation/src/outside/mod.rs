//! What is outside the cluster: devices, the next hop and the administrator. They share one machine without faults.

pub(crate) mod administrator;
pub(crate) mod devices;
mod forming;
pub(crate) mod next_hop;

use std::net::{IpAddr, Ipv4Addr};

pub(crate) const OUTSIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 9, 1));

/// The receive connectors. A device chooses by the port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Connector {
    Prefer,
    Require,
    Off,
    /// Its range is withdrawn by a fault.
    Withdrawn,
}

impl Connector {
    pub(crate) const ALL: [Self; 4] = [Self::Prefer, Self::Require, Self::Off, Self::Withdrawn];

    pub(crate) fn port(self) -> u16 {
        2501 + self as u16
    }

    pub(crate) fn name(self) -> &'static str {
        ["prefer", "require", "off", "withdrawn"][self as usize]
    }
}

/// The number in the first `<s17@…>` or `<17@sim>` of a text.
pub(crate) fn number_in(text: &str) -> Option<usize> {
    text.split_once('<')?.1.trim_start_matches('s').split_once('@')?.0.parse().ok()
}
