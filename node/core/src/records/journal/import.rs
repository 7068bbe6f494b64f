//! Takes over the files in which versions before 0.4.0 kept usage, devices and refusals. Each file becomes a journal
//! whose id is its hash, so an import that was interrupted counts nothing twice. Blocking.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use posthouse_storage::journal::{Entry, Head, JournalError, JournalStore, Kind};
use serde::Deserialize;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::records::devices::Device;
use crate::records::usage::{Usage, UsageKey};
use crate::records::{log_files, refusals};

const USAGE: &str = "usage";
const DEVICES: &str = "devices.jsonl";
const REFUSED: &str = "refused";
/// The directory that has these files until the upgrade is finished.
pub(super) const IMPORTED: &str = "records.imported";

/// Returns from when the files have each kind; `None` if no older version has run since the last import.
pub(in crate::records) fn import(
    dir: &Path,
    store: &JournalStore,
    own: &Head,
) -> Result<Option<BTreeMap<Kind, i64>>, JournalError> {
    if ![USAGE, DEVICES, REFUSED].iter().any(|name| dir.join(name).exists()) {
        return Ok(None);
    }
    let take = |path: &Path, parse: fn(&[u8]) -> Parsed| {
        let text = match std::fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "records of an older version cannot be read");
                return Ok(None);
            }
        };
        let (id, (since_ms, entries)) = (xxh3_64_with_seed(&text, xxh3_64(own.node.as_bytes())), parse(&text));
        if !entries.is_empty() && store.replica(id).is_none() {
            store.append(&mut Head { id, is_import: true, ..own.unfetched() }, &entries)?;
        }
        Ok::<_, JournalError>(since_ms)
    };
    let (usage_ms, devices_ms) = (take(&dir.join(USAGE), usage)?, take(&dir.join(DEVICES), devices)?);
    let files = log_files::files(&dir.join(REFUSED), "REFUSED");
    let first = files.iter().map(|file| take(&file.path, refused)).collect::<Result<Vec<_>, _>>()?;
    // The older version has deleted files by age and size, and left no note of that.
    let refusals_ms = if files.len() > 1 { first.into_iter().flatten().min() } else { usage_ms };
    let kinds = [Kind::USAGE, Kind::LENIENCY, Kind::REFUSAL, Kind::DEVICE, Kind::REFUSED_DEVICE];
    let since = kinds.into_iter().zip([usage_ms, usage_ms, refusals_ms, devices_ms, devices_ms]);
    Ok(Some(since.filter_map(|(kind, since_ms)| Some((kind, since_ms?))).collect()))
}

/// Moves the files away, so that an older version counts anew.
pub(super) fn retire(dir: &Path) {
    for name in [USAGE, DEVICES, REFUSED].into_iter().filter(|name| dir.join(name).exists()) {
        let to = dir.join(IMPORTED).join(name);
        let _ = std::fs::remove_dir_all(&to);
        if let Err(error) =
            std::fs::create_dir_all(dir.join(IMPORTED)).and_then(|()| std::fs::rename(dir.join(name), to))
        {
            tracing::warn!(%error, file = name, "records of an older version cannot be moved away");
        }
    }
}

/// From when a file lacks nothing, and its entries.
type Parsed = (Option<i64>, Vec<Entry>);

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
}

/// A later line replaces an earlier line with the same key.
fn usage(text: &[u8]) -> Parsed {
    let header = lines(text).next().and_then(|line| std::str::from_utf8(line).ok());
    let rows = lines(text).filter_map(|line| {
        let (kind, name, rest, first, last, count): (String, String, String, u32, u32, u64) =
            serde_json::from_slice(line).ok()?;
        Some((
            UsageKey::parse([&kind, &name, &rest])?,
            Usage::new(i64::from(first) * 1000, i64::from(last) * 1000, count),
        ))
    });
    let entries = rows.collect::<BTreeMap<_, _>>().into_iter().map(|(key, usage)| key.entry(usage));
    (header.and_then(|line| line.strip_prefix("posthouse-usage 1 ")?.parse().ok()), entries.collect())
}

fn devices(text: &[u8]) -> Parsed {
    #[derive(Deserialize)]
    struct Header {
        complete_since_ms: i64,
    }
    let rows: BTreeMap<IpAddr, Device> = lines(text).filter_map(|line| serde_json::from_slice(line).ok()).collect();
    let header = lines(text).next().and_then(|line| serde_json::from_slice::<Header>(line).ok());
    // The device of a damaged line may have sent until now.
    let since_ms = header.filter(|_| lines(text).count() == rows.len() + 1).map(|header| header.complete_since_ms);
    (since_ms, rows.iter().map(|(address, device)| device.entry(*address)).collect())
}

fn refused(text: &[u8]) -> Parsed {
    let entries: Vec<Entry> =
        refusals::blocks(lines(text).filter_map(|line| serde_json::from_slice(line).ok())).collect();
    (entries.first().map(|entry| entry.at_ms), entries)
}
