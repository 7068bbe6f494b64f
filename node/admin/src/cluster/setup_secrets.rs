//! Tells the secrets that `posthouse setup` has written from those of an administrator. A machine that has left the cluster
//! keeps its files, and no person would change a secret that no person has made. So a secret of setup admits no machine: it
//! only proves the questions and answers of the Formation service.

use std::path::Path;

use posthouse_runtime::text_file;
use serde_json::Value;

/// Setup's record of the machine, beside the secrets.
const RECORD: &str = "setup.json";
const RECORD_BYTES_MAX: u64 = 1 << 20;
const FILE_NAMES: [&str; 2] = ["node.secret", "front.secret"];

/// Whether setup has written this file of `[join]`. It reads a file, and so blocks.
#[must_use]
pub fn is_secret_of_setup(file: &Path) -> bool {
    if !FILE_NAMES.iter().any(|name| file.ends_with(name)) {
        return false;
    }
    let Ok(bytes) = text_file::read_bytes(&file.with_file_name(RECORD), RECORD_BYTES_MAX) else { return false };
    // On a machine that was installed by hand, setup only looks after keepalived.
    !serde_json::from_slice::<Value>(&bytes).is_ok_and(|record| record["is_by_hand"] == true)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn secrets_of_an_administrator_are_not_of_setup() {
        let dir = tempfile::tempdir().unwrap();
        let found =
            || ["node.secret", "front.secret", "own.secret"].map(|name| is_secret_of_setup(&dir.path().join(name)));
        assert_eq!(found(), [false; 3]);
        for (record, expected) in [(r#"{"is_by_hand": true}"#, false), (r#"{"is_by_hand": false}"#, true), ("{", true)]
        {
            std::fs::write(dir.path().join(RECORD), record).unwrap();
            assert_eq!(found(), [expected, expected, false], "{record}");
        }
    }
}
