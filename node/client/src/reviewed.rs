//! Limits a change of messages to those that its review has counted.

use jiff::Timestamp;
use posthouse_proto::v1::{MessageResendRequest, QueueChangeReply, QueueRequest};

/// The most messages that a review remembers one by one.
pub const IDS_MAX: usize = 1000;

/// What a dry run has found.
#[derive(Clone, Debug)]
pub struct Reviewed {
    /// When it began.
    pub at: Timestamp,
    /// `None` if there were too many; then only messages that came later are left out.
    pub ids: Option<Vec<String>>,
}

impl Reviewed {
    /// The ids of a dry run, if it has all of them, and they are few enough.
    pub fn ids_of(tried: &QueueChangeReply) -> Option<&[String]> {
        (tried.more.is_empty() && tried.ids.len() <= IDS_MAX).then_some(&tried.ids)
    }

    /// Whether the review found no message. Then no request may be sent: without ids it would select by its filters.
    pub fn is_empty(&self) -> bool {
        self.ids.as_ref().is_some_and(Vec::is_empty)
    }

    /// Limits a request that is sent now.
    pub fn limit_queue(&self, request: &mut QueueRequest) {
        if let Some(ids) = &self.ids {
            request.ids.clone_from(ids);
            return;
        }
        // An age is a filter, and must not make a change without filters valid.
        let unfiltered = QueueRequest { options: request.options.clone(), ..QueueRequest::default() };
        if *request != unfiltered {
            let passed_secs = u64::try_from(Timestamp::now().duration_since(self.at).as_secs()).unwrap_or(0) + 1;
            request.older_than_secs = Some(request.older_than_secs.unwrap_or(0).saturating_add(passed_secs));
        }
    }

    pub fn limit_resend(&self, request: &mut MessageResendRequest) {
        match &self.ids {
            Some(ids) => request.letters.get_or_insert_default().id = ids.join(","),
            None => request.until_ms = request.until_ms.min(self.at.as_millisecond()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;

    #[test]
    fn a_large_change_leaves_out_what_came_later() {
        let reviewed = Reviewed { at: Timestamp::now() - SignedDuration::from_mins(10), ids: None };
        let minutes = |mut request: QueueRequest| {
            reviewed.limit_queue(&mut request);
            request.older_than_secs.map(|secs| secs / 60)
        };
        assert_eq!(minutes(QueueRequest { all: true, ..QueueRequest::default() }), Some(10));
        assert_eq!(minutes(QueueRequest { older_than_secs: Some(3600), ..QueueRequest::default() }), Some(70));
        assert_eq!(minutes(QueueRequest::default()), None);
    }
}
