//! Reads records from the files of the protocol log, in both formats.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;

use jiff::Timestamp;
use posthouse_policy::connector::RemoteIpRange;
use serde::Deserialize;

use super::writer::Direction;
use super::{Event, Record};
use crate::records::log_files::files;

/// A record as both formats have it, in the order of Exchange's fields.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Stored {
    date_time: String,
    connector_id: String,
    session_id: String,
    sequence_number: u64,
    local_endpoint: SocketAddr,
    remote_endpoint: SocketAddr,
    event: Event,
    data: String,
    context: String,
}

/// Which sessions are searched.
pub enum Sessions {
    OfClients(RemoteIpRange),
    /// With the next hops of this route.
    OfRoute(String),
}

impl Sessions {
    fn have(&self, record: &Record) -> bool {
        match self {
            Self::OfClients(clients) => clients.contains(record.remote.ip().to_canonical()),
            Self::OfRoute(route) => record.connector_id.split_once('\\').is_some_and(|(_, name)| name == route),
        }
    }
}

/// The newest `limit` records of the sessions in a period of unix milliseconds, the oldest first.
///
/// # Errors
/// When the disk fails.
pub fn search(directory: &Path, sessions: &Sessions, period: &Range<i64>, limit: usize) -> io::Result<Vec<Record>> {
    // Saves parsing the lines of other clients.
    let (direction, needle) = match sessions {
        Sessions::OfClients(clients) if clients.size() == 1 => (Direction::Receive, clients.first().to_string()),
        Sessions::OfClients(_) => (Direction::Receive, String::new()),
        Sessions::OfRoute(_) => (Direction::Send, String::new()),
    };
    let needle = memchr::memmem::Finder::new(&needle);
    let is_recent = |modified| !Timestamp::try_from(modified).is_ok_and(|at| at.as_millisecond() < period.start);
    let mut found = Vec::new();
    for file in files(directory, direction.prefix()).iter().rev().filter(|file| is_recent(file.modified)) {
        let lines = match File::open(&file.path) {
            // Deleted meanwhile, because it is old.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => BufReader::new(opened?).split(b'\n'),
        };
        let mut newest = VecDeque::new();
        for line in lines {
            let record = Some(line?).filter(|line| needle.find(line).is_some()).and_then(|line| read(&line));
            let is_meant = |record: &Record| sessions.have(record) && period.contains(&record.at_ms);
            newest.extend(record.filter(is_meant));
            if found.len() + newest.len() > limit {
                newest.pop_front();
            }
        }
        found.splice(..0, newest);
        if found.len() >= limit {
            break;
        }
    }
    Ok(found)
}

/// `None` for a header line, or a line that a full disk has cut short.
fn read(line: &[u8]) -> Option<Record> {
    let stored: Stored = match line.first()? {
        b'{' => serde_json::from_slice(line).ok()?,
        _ => {
            let mut reader = csv::ReaderBuilder::new().has_headers(false).buffer_capacity(line.len()).from_reader(line);
            reader.deserialize().next()?.ok()?
        }
    };
    Some(Record {
        at_ms: stored.date_time.parse::<Timestamp>().ok()?.as_millisecond(),
        connector_id: stored.connector_id,
        session_id: stored.session_id,
        sequence: stored.sequence_number,
        local: stored.local_endpoint,
        remote: stored.remote_endpoint,
        event: stored.event,
        data: stored.data,
        context: stored.context,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::super::Format;
    use super::super::record::header;
    use super::*;

    #[test]
    fn both_formats_are_read_as_they_were_written() {
        let dir = tempfile::tempdir().unwrap();
        let record = |at_ms: i64, client: &str| Record {
            at_ms,
            connector_id: "n1\\a, b".to_owned(),
            session_id: "08DE".to_owned(),
            sequence: 3,
            local: "10.0.0.1:25".parse().unwrap(),
            remote: format!("{client}:4000").parse().unwrap(),
            event: Event::Receive,
            data: "MAIL FROM:<\"a,b\"@x.example>".to_owned(),
            context: String::new(),
        };
        for (name, format, times) in [("0001.log", Format::Exchange, 1..4), ("0002.jsonl", Format::Json, 4..7)] {
            let lines =
                times.flat_map(|at| [record(at, "10.0.0.7"), record(at, "10.0.0.77")]).map(|one| one.line(format));
            let text =
                header("Receive", 0) + &lines.collect::<String>() + "1970-01-01T00:00:00.005Z,n1,08DE,4,10.0.0.7";
            std::fs::write(dir.path().join(format!("RECV19700101-{name}")), text).unwrap();
        }
        let client = RemoteIpRange::parse("10.0.0.7").unwrap().range;
        let found = |period, limit| search(dir.path(), &Sessions::OfClients(client), &period, limit).unwrap();
        assert_eq!(found(2..6, 100), [2, 3, 4, 5].map(|at| record(at, "10.0.0.7")));
        assert_eq!(found(0..9, 4), [3, 4, 5, 6].map(|at| record(at, "10.0.0.7")));
    }
}
