//! Tests stored records against a filter, and decodes no more of each than the filter and the answer need.

use posthouse_storage::spool::{MessageRecord, Prefilter, StoredRecord, TrackingFilter, TrackingStatus};

use super::listing::last_error;
use crate::queue::QueueFilter;

/// What an answer needs of each record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordNeed {
    Nothing,
    LastError,
    Whole,
}

/// What was needed of a matching record.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct RecordParts {
    pub(super) last_error: String,
    pub(super) whole: Option<Box<MessageRecord>>,
}

pub(super) struct RecordReader {
    need: RecordNeed,
    conditions: TrackingFilter,
    status: Option<TrackingStatus>,
    /// `None` if the index has decided all conditions but the error.
    prefilter: Option<Prefilter>,
}

impl RecordReader {
    pub(super) fn new(filter: &QueueFilter, need: RecordNeed) -> Self {
        let conditions = filter.conditions();
        let prefilter = filter.needs_whole_records().then(|| Prefilter::new(&conditions));
        Self { need, conditions, status: filter.status, prefilter }
    }

    /// `None` if the record does not match, or is damaged.
    pub(super) fn read(&mut self, stored: StoredRecord<'_>) -> Option<RecordParts> {
        if let Some(prefilter) = &mut self.prefilter {
            if !prefilter.may_match(stored.json()) {
                return None;
            }
            let record = stored.decode()?;
            let has_status = self.status.is_none_or(|wanted| wanted == TrackingStatus::of(&record));
            let is_match = has_status && self.conditions.matches_record(&record, "");
            return is_match.then(|| self.parts_of(record));
        }

        let replies = stored.open_replies()?;
        if self.conditions.error.is_some() && !replies.iter().any(|reply| self.conditions.matches_error(reply)) {
            return None;
        }
        match self.need {
            RecordNeed::Nothing => Some(RecordParts::default()),
            RecordNeed::LastError => {
                let reply = replies.into_iter().find(|reply| !reply.is_empty());
                Some(RecordParts { last_error: reply.unwrap_or_default().into_owned(), whole: None })
            }
            RecordNeed::Whole => Some(self.parts_of(stored.decode()?)),
        }
    }

    fn parts_of(&self, record: MessageRecord) -> RecordParts {
        match self.need {
            RecordNeed::Nothing => RecordParts::default(),
            RecordNeed::LastError => RecordParts { last_error: last_error(&record), whole: None },
            RecordNeed::Whole => RecordParts { last_error: String::new(), whole: Some(Box::new(record)) },
        }
    }
}
