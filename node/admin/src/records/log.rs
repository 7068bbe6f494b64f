//! Merges the newest log lines of all nodes, filtered by connector, source address and level.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use posthouse_core::telemetry::{LogLine, RecentLines, recent_log};
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::{rpc, v1};
use posthouse_runtime::shutdown::run_blocking;
use serde_json::Value;
use tonic::Status;

use crate::context::Context;
use crate::input::{limit, source};
use crate::peers::{ask, includes_us, unknown_node};
use crate::problem::reject;

/// Most urgent first.
const LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

/// Selects lines that match every given field.
struct Filter {
    connector: String,
    source: Option<RemoteIpRange>,
    /// Index into [`LEVELS`] of the least urgent level.
    level: usize,
}

impl Filter {
    fn parse(request: &v1::ReadLogRequest) -> Result<Self, Status> {
        let level = match request.level.as_str() {
            "" => LEVELS.len() - 1,
            wanted => LEVELS.iter().position(|level| *level == wanted).ok_or_else(|| {
                reject(
                    "PH-LOG-001",
                    format!("\"{wanted}\" is not a log level"),
                    format!("levels are {}", LEVELS.join(", ")),
                )
            })?,
        };
        Ok(Self { connector: request.connector.clone(), source: source(&request.source)?, level })
    }

    fn fits(&self, line: &LogLine) -> bool {
        let text = |name: &str| line.get(name).and_then(Value::as_str).unwrap_or_default();
        let level = LEVELS.iter().position(|level| level.eq_ignore_ascii_case(text("level")));
        level.is_none_or(|level| level <= self.level)
            && (self.connector.is_empty() || text("connector") == self.connector)
            && self.source.is_none_or(|range| address(text("source.addr")).is_some_and(|ip| range.contains(ip)))
    }
}

/// Some lines have the address with its port.
fn address(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| text.parse::<SocketAddr>().ok().map(|address| address.ip()))
}

/// Reads the newest lines, or those after the positions in the request.
pub(crate) async fn read(context: &Arc<Context>, request: v1::ReadLogRequest) -> Result<v1::ReadLogReply, Status> {
    let filter = Filter::parse(&request)?;
    if !request.node.is_empty() {
        unknown_node(context, &request.node)?;
    }
    let limit = limit(request.limit);
    let mut reply = v1::ReadLogReply::default();
    if includes_us(context, &request.node) {
        let place = request.after.iter().find(|place| place.node == context.node_name);
        // The node has restarted, so all its lines are new.
        let from = place.map(|place| if place.process == context.process { place.next } else { 0 });
        let read = run_blocking(move || match from {
            Some(from) => recent_log().after(from, limit, |line| filter.fits(line)),
            None => recent_log().newest(limit, |line| filter.fits(line)),
        })
        .await;
        let node = context.node_name.clone();
        reply.next.push(v1::LogPlace { node: node.clone(), process: context.process, next: read.next });
        reply.lines = lines_out(&node, read);
    }
    if !request.this_node_only {
        let asked = v1::ReadLogRequest { this_node_only: true, ..request.clone() };
        let (came, unreachable) = ask(context, &request.node, rpc::ReadLog, &asked).await;
        for other in came {
            reply.lines.extend(other.lines);
            reply.next.extend(other.next);
        }
        // A stable sort keeps a node's lines of the same time in order.
        reply.lines.sort_by(|a, b| a.time.cmp(&b.time));
        if request.after.is_empty() {
            reply.lines.drain(..reply.lines.len().saturating_sub(limit));
        }
        // Nodes that did not answer keep their position for the next request.
        let missing = request.after.iter().filter(|place| unreachable.contains(&place.node)).cloned();
        reply.next.extend(missing);
        reply.unreachable = unreachable;
    }
    reply.is_cut = reply.lines.len() >= limit;
    Ok(reply)
}

fn lines_out(node: &str, read: RecentLines) -> Vec<v1::LogLine> {
    let RecentLines { lines, lost, .. } = read;
    let mut out: Vec<v1::LogLine> = lines.into_iter().map(|line| line_out(node, line)).collect();
    if lost > 0 {
        let time = out.first().map(|line| line.time.clone()).unwrap_or_default();
        out.insert(0, v1::LogLine { node: node.to_owned(), time, lost, ..Default::default() });
    }
    out
}

fn line_out(node: &str, mut line: LogLine) -> v1::LogLine {
    let mut take = |name: &str| match line.remove(name) {
        Some(Value::String(text)) => text,
        Some(other) => other.to_string(),
        None => String::new(),
    };
    let (time, level, message, target) = (take("timestamp"), take("level"), take("message"), take("target"));
    let fields = line.into_iter().map(|(name, value)| {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        v1::LogField { name, value }
    });
    let fields = fields.collect();
    v1::LogLine { node: node.to_owned(), time, level: level.to_ascii_lowercase(), message, target, fields, lost: 0 }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn line(level: &str, connector: &str, source: &str) -> LogLine {
        let line = serde_json::json!({
            "timestamp": "2026-01-01T00:00:00.000001Z", "level": level, "message": "message accepted",
            "connector": connector, "source.addr": source, "size": 7, "target": "posthouse_core::inbound",
        });
        line.as_object().unwrap().clone()
    }

    fn fits(request: v1::ReadLogRequest, line: &LogLine) -> bool {
        Filter::parse(&request).unwrap().fits(line)
    }

    #[test]
    fn lines_are_chosen_by_what_they_are_about() {
        let info = line("INFO", "printers", "10.0.0.7");
        let with = |level: &str, connector: &str, source: &str| v1::ReadLogRequest {
            level: level.into(),
            connector: connector.into(),
            source: source.into(),
            ..Default::default()
        };
        assert!(fits(with("", "", ""), &info) && fits(with("info", "printers", "10.0.0.0/24"), &info));
        assert!(fits(with("", "", "10.0.0.7"), &line("INFO", "", "10.0.0.7:4711")));
        assert!(!fits(with("warn", "", ""), &info) && fits(with("warn", "", ""), &line("ERROR", "", "")));
        assert!(!fits(with("", "erp", ""), &info));
        assert!(!fits(with("", "", "10.0.0.8"), &info) && !fits(with("", "", "10.0.0.8"), &line("INFO", "", "")));
        assert!(Filter::parse(&with("loud", "", "")).is_err() && Filter::parse(&with("", "", "x")).is_err());
    }

    #[test]
    fn a_line_keeps_its_fields_and_what_was_lost_is_said_first() {
        let read = RecentLines { lines: vec![line("WARN", "printers", "10.0.0.7")], next: 9, lost: 3 };
        let [lost, told] = <[_; 2]>::try_from(lines_out("n1", read)).unwrap();
        assert_eq!((lost.lost, lost.time, lost.node.as_str()), (3, told.time.clone(), "n1"));
        assert_eq!((told.level.as_str(), told.message.as_str()), ("warn", "message accepted"));
        let fields: Vec<_> = told.fields.iter().map(|field| format!("{}={}", field.name, field.value)).collect();
        assert_eq!(fields, ["connector=printers", "size=7", "source.addr=10.0.0.7"]);
    }
}
