//! Pages of records that are listed newest first. Several records may have the same millisecond, so a position is a time
//! and the number of its records that were returned already.

use posthouse_runtime::clock::rfc3339;
use tonic::Status;

use crate::problem::reject;

/// The part of a list that a request asks for.
#[derive(Clone, Copy)]
pub(super) struct Page {
    limit: usize,
    /// The millisecond at which the previous page ended.
    at_ms: Option<i64>,
    /// Records of that millisecond on the previous pages.
    returned: usize,
}

impl Page {
    /// `after` is empty, or what [`Page::cut`] has returned.
    pub(super) fn parse(after: &str, limit: usize) -> Result<Self, Status> {
        if after.is_empty() {
            return Ok(Self { limit, at_ms: None, returned: 0 });
        }
        let page = after.split_once('/').and_then(|(time, returned)| {
            let at_ms = Some(time.parse::<jiff::Timestamp>().ok()?.as_millisecond());
            Some(Self { limit, at_ms, returned: returned.parse::<u16>().ok()?.into() })
        });
        page.ok_or_else(|| {
            reject(
                "PH-QUEUE-012",
                "the position to continue from is not valid",
                "after must be next of the previous reply",
            )
        })
    }

    /// The end of the period to read, if it is not that of the request.
    pub(super) fn until_ms(self) -> Option<i64> {
        self.at_ms.map(|at_ms| at_ms + 1)
    }

    /// How many records to read. One more than the page has shows that the list is cut.
    pub(super) fn to_read(self) -> usize {
        self.returned + self.limit + 1
    }

    /// Keeps this page of the `records` that were read. Returns the position of the next page; empty if there is none.
    pub(super) fn cut<T>(self, records: &mut Vec<T>, time: impl Fn(&T) -> &String) -> String {
        let begin = self.at_ms.map(rfc3339);
        let skipped = records.iter().take(self.returned).filter(|one| Some(time(one)) == begin.as_ref()).count();
        let is_cut = records.len() > skipped + self.limit;
        records.truncate(skipped + self.limit);
        let end = records.last().filter(|_| is_cut).map(&time);
        let next = end.map(|end| format!("{end}/{}", records.iter().filter(|one| time(one) == end).count()));
        records.drain(..skipped);
        next.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn records_of_one_millisecond_come_once() {
        let times = [9, 7, 7, 7, 7, 7, 3, 3];
        for limit in 1..=9 {
            let (mut after, mut seen) = (String::new(), Vec::new());
            for _ in 0..times.len().div_ceil(limit) {
                let page = Page::parse(&after, limit).unwrap();
                let read = times.iter().enumerate().filter(|(_, at)| page.until_ms().is_none_or(|end| **at < end));
                let mut read: Vec<_> = read.take(page.to_read()).map(|(id, at)| (id, rfc3339(*at))).collect();
                after = page.cut(&mut read, |(_, time)| time);
                seen.extend(read.into_iter().map(|(id, _)| id));
            }
            assert_eq!((seen, after), ((0..times.len()).collect(), String::new()), "{limit}");
        }
    }
}
