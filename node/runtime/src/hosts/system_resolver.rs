//! Look-ups by getaddrinfo(3). A call cannot be cancelled, so it has a thread that no shutdown waits for.

use std::io;
use std::net::ToSocketAddrs;

use super::{HostError, Lookup};

/// Lists the sources that getaddrinfo asks.
const NSSWITCH_CONF: &str = "/etc/nsswitch.conf";

pub(super) fn start(lookup: Lookup) {
    // Without a thread the look-up is dropped, which records its failure.
    let _ = std::thread::Builder::new().name("host-lookup".to_owned()).spawn(move || {
        let found = (lookup.host(), 0).to_socket_addrs();
        lookup.finish(found.map(|found| found.map(|address| address.ip()).collect()).map_err(|error| cause(&error)));
    });
}

/// The standard library has only the text of gai_strerror(3), which is in English because no locale is set. With an
/// unknown text, the last answer stays in use.
fn cause(error: &io::Error) -> HostError {
    let text = error.to_string();
    let sources = || std::fs::read_to_string(NSSWITCH_CONF).unwrap_or_default();
    match text.rsplit(": ").next().unwrap_or_default() {
        "Name or service not known" | "No address associated with hostname" if !dns_has_the_last_word(&sources()) => {
            HostError::NotFound
        }
        "Name or service not known" => HostError::NoSuchName,
        "No address associated with hostname" => HostError::NoAddress,
        other => HostError::NoAnswer(other.to_lowercase()),
    }
}

/// Whether a denial of getaddrinfo is one of a name server. The error is that of the last source that was asked: behind
/// `dns`, a source such as `myhostname` turns SERVFAIL into "not known", and so does `resolve` before it.
fn dns_has_the_last_word(nsswitch_conf: &str) -> bool {
    let lines = nsswitch_conf.lines().map(|line| line.split('#').next().unwrap_or_default());
    let mut sources = lines.filter_map(|line| line.trim_start().strip_prefix("hosts:"));
    sources.next_back().is_some_and(|sources| sources.split_whitespace().eq(["files", "dns"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_sources_hide_a_failure_of_dns() {
        for (text, expected) in [
            ("passwd: files\nhosts:   files dns # usual\n", true),
            ("# hosts: files dns\nhosts: files dns myhostname\n", false),
            ("hosts: files myhostname resolve [!UNAVAIL=return] dns\n", false),
            ("", false),
        ] {
            assert_eq!(dns_has_the_last_word(text), expected, "{text}");
        }
    }
}
