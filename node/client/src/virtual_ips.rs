//! Virtual IPs as they travel between nodes, fronts and clients, and what is known of each in words.

use posthouse_policy::state::{InvalidVirtualIp, VirtualIp};
use posthouse_proto::v1::{ServedAddress, VirtualAddress};
use posthouse_runtime::interfaces::is_machine_address;

/// Reads `IP` or `IP/LEN`.
///
/// # Errors
/// For another text, and for an address that no single machine can have.
pub fn parse(text: &str) -> Result<VirtualIp, InvalidVirtualIp> {
    let parsed: VirtualIp = text.trim().parse()?;
    if is_machine_address(parsed.address) { Ok(parsed) } else { Err(InvalidVirtualIp) }
}

/// # Errors
/// As [`parse`], and for an id above 255.
pub fn served_in(served: &ServedAddress) -> Result<VirtualIp, InvalidVirtualIp> {
    let router_id = u8::try_from(served.router_id).map_err(|_| InvalidVirtualIp)?;
    Ok(VirtualIp { router_id, ..parse(&served.address)? })
}

#[must_use]
pub fn served_out(served: &VirtualIp) -> ServedAddress {
    ServedAddress { address: served.to_string(), router_id: served.router_id.into() }
}

/// What a device meets at the address, by the tests of the machines.
#[must_use]
pub fn outside_test(address: &VirtualAddress) -> String {
    if !address.other_macs.is_empty() {
        return format!("{} answers too", address.other_macs.join(", "));
    }
    let closed: Vec<String> = address.closed_ports.iter().map(u32::to_string).collect();
    match (address.reached_from.is_empty(), closed.is_empty()) {
        (true, true) => "not tested".to_owned(),
        (false, true) => "ok".to_owned(),
        (_, false) => format!("port {} closed", closed.join(", ")),
    }
}
