//! Reads addresses as people copy them from other programs.

use std::net::IpAddr;

/// The one mail address that a text stands for. Outlook copies `Office <office@partner.example>;`.
pub(crate) fn address_in(text: &str) -> Option<&str> {
    let text = text.trim_end_matches([';', ',', ' ']);
    let named = text.strip_suffix('>').and_then(|text| text.split_once('<')).map(|(_, address)| address);
    let word = named.unwrap_or(text).trim_start_matches("mailto:");
    let (local, domain) = word.split_once('@')?;
    (!word.contains(' ') && !local.is_empty() && domain.contains(['.', '*'])).then_some(word)
}

/// An IP address, also as the panels of printers show it: `010.020.044.018`.
pub(crate) fn ip_address(text: &str) -> Option<IpAddr> {
    let octets: Vec<u8> = text.split('.').map(str::parse).collect::<Result<_, _>>().unwrap_or_default();
    let padded = <[u8; 4]>::try_from(octets.as_slice()).ok().map(IpAddr::from);
    padded.or_else(|| text.parse().ok()).map(|address| address.to_canonical())
}
