//! The send log: sessions with next hops, in files of their own with the fields of the receive log.

use std::sync::Arc;

use posthouse_outbound::{SendEvent, WriteSendLog};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::Scope;
use posthouse_smtp::smtp::client::{DialogueLine, OUTCOME_BYTES_MAX};

use super::record::printable;
use super::{Direction, Event, ProtocolLog, ProtocolLogSettings, Record};

/// Starts the writer of `node`, which ends with `scope`.
pub fn start_send_log(node: String, settings: ProtocolLogSettings, scope: &Scope) -> WriteSendLog {
    let log = ProtocolLog::start_writer(Direction::Send, settings, scope);
    let shown = |text: String| printable(&text.as_bytes()[..text.len().min(OUTCOME_BYTES_MAX)]);
    Arc::new(move |session, sequence, event| {
        let (event, data, context) = match event {
            SendEvent::Connect => (Event::Connect, String::new(), String::new()),
            SendEvent::Line(DialogueLine::Sent(line)) => (Event::Send, line, String::new()),
            SendEvent::Line(DialogueLine::Received(line)) => (Event::Receive, line, String::new()),
            SendEvent::Note(text) => (Event::Information, String::new(), text),
            SendEvent::Disconnect => (Event::Disconnect, String::new(), String::new()),
        };
        log.record(Record {
            at_ms: now_ms(),
            connector_id: format!("{node}\\{}", session.route),
            session_id: format!("{:016X}", session.id),
            sequence,
            local: session.local(),
            remote: session.remote,
            event,
            data: shown(data),
            context: shown(context),
        });
    })
}
