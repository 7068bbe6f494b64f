//! The names in a server certificate for devices: host names and addresses that devices connect to.

use std::net::IpAddr;

use rustls::pki_types::DnsName;

use super::PkiError;

/// Names of each certificate, for devices on the node's own machine.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Most names of one certificate. Each handshake sends all of them, and small devices have little memory for that.
pub(super) const NAMES_MAX: usize = 100;

/// The names for a certificate: the `wanted` ones first, then those that nodes and virtual addresses have by
/// themselves, then those of the local machine.
///
/// # Errors
/// When a wanted name is neither a host name nor an IP address, or there are too many.
pub fn server_names(wanted: &[String], own: impl IntoIterator<Item = String>) -> Result<Vec<String>, PkiError> {
    let own = own.into_iter().filter_map(|text| server_name(&text));
    exact_names(&Vec::from_iter(wanted.iter().cloned().chain(own).chain(LOCAL.map(str::to_owned))))
}

/// Only the `wanted` names, each once.
///
/// # Errors
/// As [`server_names`].
pub fn exact_names(wanted: &[String]) -> Result<Vec<String>, PkiError> {
    let mut names = Vec::new();
    for text in wanted {
        names.push(server_name(text).ok_or_else(|| PkiError::ServerName(text.clone()))?);
    }
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    if names.len() > NAMES_MAX { Err(PkiError::TooManyNames) } else { Ok(names) }
}

/// The name as certificates have it: an address without brackets, or a host name in lower case without the final dot. A
/// wildcard may take the place of the first label (RFC 6125 §6.4.3).
fn server_name(text: &str) -> Option<String> {
    let text = text.trim();
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = bare.parse::<IpAddr>() {
        return Some(address.to_string());
    }
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let host = name.strip_prefix("*.").unwrap_or(&name);
    DnsName::try_from(host).is_ok().then_some(name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn names_are_written_as_certificates_have_them() {
        for (text, name) in [
            ("smtp.corp.example", "smtp.corp.example"),
            (" SMTP.Corp.Example. ", "smtp.corp.example"),
            ("*.corp.example", "*.corp.example"),
            ("mail", "mail"),
            ("10.1.2.3", "10.1.2.3"),
            ("[2001:DB8::1]", "2001:db8::1"),
        ] {
            assert_eq!(server_name(text).as_deref(), Some(name), "{text}");
        }
    }

    #[test]
    fn what_is_no_name_is_refused() {
        for text in [
            "",
            ".",
            "*",
            "smtp.*.example",
            "smtp corp",
            "smtp..example",
            "smtp.corp.example:587",
            "https://smtp.corp.example",
            "admin@corp.example",
            "bücher.example",
            "10.1.2.300",
            "10.1.2.0/24",
        ] {
            let refused = server_names(&[text.to_owned()], []);
            assert!(matches!(refused, Err(PkiError::ServerName(name)) if name == text), "{text:?}");
        }
    }

    #[test]
    fn each_name_is_there_once_and_the_wanted_ones_first() {
        let wanted = ["smtp.corp.example".to_owned(), "N1.corp.example".to_owned()];
        // Names that nodes have by themselves are left out if a certificate cannot have them.
        let own = ["n1.corp.example", "10.1.2.3", "", "n 1"].map(str::to_owned);
        assert_eq!(
            server_names(&wanted, own).unwrap(),
            ["smtp.corp.example", "n1.corp.example", "10.1.2.3", "localhost", "127.0.0.1", "::1"]
        );
        let many: Vec<String> = (0..NAMES_MAX).map(|number| format!("n{number}.corp.example")).collect();
        assert!(matches!(server_names(&many, []), Err(PkiError::TooManyNames)));
    }
}
