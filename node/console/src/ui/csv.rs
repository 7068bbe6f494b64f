//! Lists as files for spreadsheets. A file is written while it is downloaded, so only one part of a list is in memory.
//! No text becomes a formula.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use jiff::Timestamp;
use posthouse_client::messages::gaps_in_words;
use posthouse_client::missing::Missing;
use posthouse_client::words::printable;
use posthouse_proto::v1::RecordGap;
use posthouse_runtime::csv_cell::without_formula;
use tokio::sync::OwnedSemaphorePermit;

use super::text::count;
use crate::failure::Failure;
use crate::limits::{download_turn, in_time};
use crate::response::CutShort;
use crate::trail;
use crate::visit::{Answer, Visit};

/// Bytes that go to the socket together.
const CHUNK_BYTES: usize = 32 << 10;
/// Enough for most rows.
const ROW_BYTES: usize = 512;

/// The download of one file. Every CSV file of the console is one.
pub(crate) struct CsvFile {
    visit: Visit,
    name: &'static str,
    /// Without the headings, and without the last rows that say what is missing.
    rows_written: u64,
    unsent: Vec<u8>,
    /// What is left of the current part.
    rows: Rows,
    missing: Missing,
    next: Next,
    /// Of a list that is read in parts.
    _turn: Option<OwnedSemaphorePermit>,
}

/// What follows the current part.
enum Next {
    Part(Box<dyn RowSource>),
    LastRows,
    End,
    /// The response ends without its last chunk, so that browsers and scripts report a failed download.
    Abort,
}

/// A list that the service returns in parts.
pub(crate) trait Source: Send + 'static {
    type Item: Send + 'static;

    /// Is not called again after the last part.
    fn next_part(&mut self, visit: &Visit) -> impl Future<Output = Result<Part<Vec<Self::Item>>, Failure>> + Send;
}

pub(crate) struct Part<T> {
    pub(crate) items: T,
    pub(crate) gaps: Vec<RecordGap>,
    pub(crate) unreachable: Vec<String>,
    pub(crate) is_last: bool,
}

pub(crate) type Row = Vec<String>;
type Rows = Box<dyn Iterator<Item = Row> + Send>;

impl CsvFile {
    pub(crate) fn new(visit: &Visit, name: &'static str, headings: &[&str]) -> Self {
        // Excel reads UTF-8 only behind a byte order mark.
        let mut unsent = "\u{feff}".as_bytes().to_vec();
        write_row(&mut unsent, headings);
        Self {
            visit: visit.clone(),
            name,
            rows_written: 0,
            unsent,
            rows: Box::new(std::iter::empty()),
            missing: Missing::default(),
            next: Next::LastRows,
            _turn: None,
        }
    }

    /// The file of a list that is in memory.
    pub(crate) fn of_rows(mut self, rows: Vec<Row>, gaps: &[RecordGap], unreachable: &[String]) -> Answer {
        self.rows = Box::new(rows.into_iter());
        self.missing.add(gaps.to_vec(), unreachable.to_vec(), Timestamp::now());
        self.answer()
    }

    /// The file of a list of any length. It has a line for each item of which `row` makes one. The first part is read
    /// at once, so that a wrong filter gets a page with the error.
    pub(crate) async fn of_source<S: Source>(
        self,
        source: S,
        row: impl Fn(S::Item) -> Option<Row> + Send + Sync + 'static,
    ) -> Result<Answer, Failure> {
        let turn = download_turn(&self.visit.console).await?;
        let mut file = Self { _turn: Some(turn), ..self };
        file.read_part(Box::new(Mapped { source, row: Arc::new(row) })).await?;
        Ok(file.answer())
    }

    fn answer(self) -> Answer {
        let name = self.name;
        let frames = stream::try_unfold(self, |mut file| async move {
            let chunk = file.next_chunk().await?;
            Ok::<_, CutShort>(chunk.map(|chunk| (Frame::data(chunk), file)))
        });
        Answer::Csv { name, body: StreamBody::new(frames).boxed_unsync() }
    }

    /// `None` at the end of the file. A chunk is empty if a part has no rows.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, CutShort> {
        // Lets the socket send the previous chunk, and lets this thread serve mail.
        tokio::task::yield_now().await;
        let rows = self.write_rows();
        if rows > 0
            && let Err(failure) = trail::record_rows(&self.visit, self.name, rows).await
        {
            // No row leaves without its entry in the audit trail.
            self.unsent.clear();
            self.rows = Box::new(std::iter::empty());
            self.rows_written -= rows;
            self.write_failure(&failure);
            self.next = Next::Abort;
        }
        if self.unsent.is_empty() {
            match std::mem::replace(&mut self.next, Next::End) {
                Next::Part(source) => {
                    if let Err(failure) = self.read_part(source).await {
                        self.write_failure(&failure);
                        self.next = Next::Abort;
                    }
                }
                Next::LastRows => self.write_missing(),
                Next::End => return Ok(None),
                Next::Abort => return Err(CutShort),
            }
        }
        Ok(Some(std::mem::take(&mut self.unsent).into()))
    }

    async fn read_part(&mut self, mut source: Box<dyn RowSource>) -> Result<(), Failure> {
        let part = in_time(source.next_rows(&self.visit)).await?;
        self.rows = part.items;
        self.missing.add(part.gaps, part.unreachable, Timestamp::now());
        self.next = if part.is_last { Next::LastRows } else { Next::Part(source) };
        Ok(())
    }

    /// Returns how many it has written.
    fn write_rows(&mut self) -> u64 {
        let before = self.rows_written;
        while self.unsent.len() < CHUNK_BYTES
            && let Some(row) = self.rows.next()
        {
            write_row(&mut self.unsent, &row);
            self.rows_written += 1;
        }
        self.rows_written - before
    }

    fn write_missing(&mut self) {
        let silent = self.missing.unreachable.iter().map(|node| format!("{node} did not answer"));
        for words in silent.chain(gaps_in_words(&self.missing.gaps, str::to_owned)) {
            write_row(&mut self.unsent, &[format!("Incomplete: {words}")]);
        }
    }

    fn write_failure(&mut self, failure: &Failure) {
        let rows = count(self.rows_written, "row");
        let words = format!("Incomplete: the download stopped after {rows}: {}", failure.problem.message);
        write_row(&mut self.unsent, &[words]);
    }
}

/// A [`Source`] of rows, whatever its items are.
trait RowSource: Send {
    fn next_rows<'a>(&'a mut self, visit: &'a Visit) -> BoxFuture<'a, Result<Part<Rows>, Failure>>;
}

struct Mapped<S, F> {
    source: S,
    row: Arc<F>,
}

impl<S: Source, F: Fn(S::Item) -> Option<Row> + Send + Sync + 'static> RowSource for Mapped<S, F> {
    fn next_rows<'a>(&'a mut self, visit: &'a Visit) -> BoxFuture<'a, Result<Part<Rows>, Failure>> {
        Box::pin(async move {
            let Part { items, gaps, unreachable, is_last } = self.source.next_part(visit).await?;
            let row = Arc::clone(&self.row);
            let items: Rows = Box::new(items.into_iter().filter_map(move |item| row(item)));
            Ok(Part { items, gaps, unreachable, is_last })
        })
    }
}

/// One line of comma-separated values (RFC 4180).
fn write_row(out: &mut Vec<u8>, cells: &[impl AsRef<str>]) {
    let cell = |text: &_| without_formula(&printable(AsRef::as_ref(text)).replace('\n', " ")).into_owned();
    let mut builder = csv::WriterBuilder::new();
    let mut writer = builder.terminator(csv::Terminator::CRLF).buffer_capacity(ROW_BYTES).from_writer(out);
    writer.write_record(cells.iter().map(cell)).expect("a vector takes any bytes");
}
