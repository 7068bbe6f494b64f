//! What is outside the cluster: devices, the next hop and the administrator. Their machines have no faults.

pub(crate) mod administrator;
pub(crate) mod care;
pub(crate) mod devices;
mod forming;
pub(crate) mod next_hop;

use std::net::{IpAddr, Ipv4Addr};

pub(crate) const OUTSIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 9, 1));
/// The device that floods.
pub(crate) const FLOODER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 8, 1));
/// The port of the connector that each new cluster has.
pub(crate) const DEFAULT_PORT: u16 = 25;

/// The device whose range is withdrawn by the fault of that kind with this number.
pub(crate) fn withdrawn_device(number: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, 7, u8::try_from(number % 250 + 1).unwrap_or(1)).into()
}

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
