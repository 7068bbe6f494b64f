//! Keeps the counts of addresses that may be shared in a file of JSON, so that a restart does not begin them anew.

use std::io::ErrorKind;
use std::path::Path;

use posthouse_runtime::durable_file::{self, Access};

use super::SharedAddresses;

/// Reads the file. Counting begins anew if it is missing or invalid. Blocking.
pub(super) fn load(path: &Path) -> SharedAddresses {
    match std::fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
        Ok(activity) => SharedAddresses::from_activity(activity),
        Err(error) => {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "the file of shared addresses cannot be read");
            }
            SharedAddresses::default()
        }
    }
}

/// Replaces the file if the counts have changed. Blocking.
pub(super) fn save(addresses: &SharedAddresses, path: &Path) {
    let Some(activity) = addresses.take_changed() else { return };
    let text = serde_json::to_vec(&activity).map_err(std::io::Error::from);
    let written = text.and_then(|text| durable_file::replace(path, Access::Umask, &text));
    if let Err(error) = written {
        tracing::debug!(path = %path.display(), %error, "the file of shared addresses cannot be written yet");
        addresses.mark_changed();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_restart_keeps_shared_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("shared-addresses.json");
        let (addresses, range) = (load(&path), "10.0.0.0/24".parse().unwrap());
        let send = |addresses: &SharedAddresses, names: std::ops::Range<u32>| {
            let found = names.map(|name| {
                let source = "10.0.0.7".parse().unwrap();
                addresses.record(source, ("printers", range), &format!("pc{name}"), &name, 5).is_some()
            });
            found.filter(|is_new| *is_new).count()
        };
        assert_eq!(send(&addresses, 0..9), 0);
        save(&addresses, &path);
        let again = load(&path);
        assert_eq!(again.seen(5), addresses.seen(5));
        assert_eq!(send(&again, 0..12), 1, "the tenth name");
        save(&again, &path);
        let third = load(&path);
        assert_eq!((third.list(5), send(&third, 0..12)), (again.list(5), 0), "reported once");
        std::fs::write(&path, "{").unwrap();
        assert_eq!(load(&path).list(5), []);
    }
}
