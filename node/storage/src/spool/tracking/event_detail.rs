//! The details of tracking events that are read again. They are stored as text, which only this module writes and
//! reads. When words change here, the reader must still know the released ones; a test has them.

use std::fmt;

use super::{TrackingEvent, TrackingEventKind};
use crate::spool::MessageId;

/// A detail on which something depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::spool) enum EventDetail<'a> {
    /// The message was stored and then refused, because it got no second copy.
    Withdrawn,
    /// This report was queued.
    Report(MessageId),
    /// An administrator sent the message again, as `new_id`.
    ResentAs { new_id: MessageId, by: &'a str },
}

const WITHDRAWN: &str = "no second copy in time: the client was asked to send it again";
const RESENT_AS: &str = "again as ";

impl<'a> EventDetail<'a> {
    /// `None` for a detail that only people read.
    pub(super) fn of(event: &'a TrackingEvent) -> Option<Self> {
        match event.event {
            TrackingEventKind::Deleted => (event.detail == WITHDRAWN).then_some(Self::Withdrawn),
            TrackingEventKind::Dsn => event.detail.parse().ok().map(Self::Report),
            TrackingEventKind::Resent => {
                let (new_id, by) = event.detail.strip_prefix(RESENT_AS)?.split_once(':')?;
                Some(Self::ResentAs { new_id: new_id.parse().ok()?, by: by.trim_start() })
            }
            _ => None,
        }
    }
}

impl fmt::Display for EventDetail<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Withdrawn => f.write_str(WITHDRAWN),
            Self::Report(id) => write!(f, "{id}"),
            Self::ResentAs { new_id, by } => write!(f, "{RESENT_AS}{new_id}: {by}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_and_released_details_are_read_back() {
        use TrackingEventKind::{Deleted, Dsn, Held, Resent};
        let (new_id, by) = (MessageId(1), "admin: again as 0000000000002: ticket 7");
        for (kind, detail, released) in [
            (Deleted, EventDetail::Withdrawn, "no second copy in time: the client was asked to send it again"),
            (Dsn, EventDetail::Report(new_id), "0000000000001"),
            (Resent, EventDetail::ResentAs { new_id, by }, &*format!("again as 0000000000001: {by}")),
        ] {
            for text in [detail.to_string(), released.to_owned()] {
                let event = TrackingEvent { event: kind, detail: text, ..TrackingEvent::default() };
                assert_eq!(EventDetail::of(&event), Some(detail));
                assert_eq!(EventDetail::of(&TrackingEvent { event: Held, ..event }), None);
            }
        }
    }
}
