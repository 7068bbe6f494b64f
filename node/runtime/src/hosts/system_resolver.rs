//! Look-ups by getaddrinfo(3). A call cannot be cancelled, so it has a thread that no shutdown waits for.

use std::io;
use std::net::ToSocketAddrs;

use super::{HostError, Lookup};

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
    match text.rsplit(": ").next().unwrap_or_default() {
        "Name or service not known" => HostError::NoSuchName,
        "No address associated with hostname" => HostError::NoAddress,
        other => HostError::NoAnswer(other.to_lowercase()),
    }
}
