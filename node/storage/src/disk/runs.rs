//! The history of a database, by which other members notice that an older copy of it was put back.
//!
//! Such a copy is whole in itself. So each start of a member begins a *run* with a random id, and the file `RUNS` lists
//! the last runs. A [`Mark`] names a run, and how far the database was synced in it. Other members keep the newest mark
//! that they were told. A database that lacks one of its own marks has gone back in time.
//!
//! A mark never exceeds what was synced, so a kill or a power cut takes none back.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use posthouse_runtime::durable_file::{self, Access};
use serde::{Deserialize, Serialize};

/// In the directory of the database.
pub const FILE: &str = "RUNS";
/// Nothing is known about the marks of earlier runs.
const RUNS_MAX: usize = 256;
/// Run numbers that a database skips after it has gone back, because other members may know later runs than the member
/// that noticed it.
const SKIPPED_RUNS: u64 = 1_000;

/// A moment in the history of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Random for each new database.
    pub history: u64,
    /// Counts the runs.
    pub run: u64,
    pub run_id: u64,
    /// RocksDB's sequence number of the last synced write.
    pub position: u64,
}

impl Mark {
    /// Whether this mark makes `earlier` needless. A mark of another database does.
    #[must_use]
    pub fn replaces(&self, earlier: &Self) -> bool {
        self.history != earlier.history || (self.run, self.position) > (earlier.run, earlier.position)
    }
}

/// The content of the file. The field names are a storage format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunsFile {
    history: u64,
    /// The beginning of each run, the oldest first.
    runs: Vec<Run>,
    next_run: u64,
    /// The database has gone back, and has not been opened since.
    has_gone_back: bool,
    /// When that was last noticed, in Unix milliseconds.
    gone_back_ms: Option<i64>,
    /// When it had again what it lacked then.
    caught_up_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Run {
    number: u64,
    id: u64,
    position: u64,
}

impl RunsFile {
    /// Without a file that can be read, a new history begins. Blocking.
    #[must_use]
    pub fn read(dir: &Path) -> Self {
        let found = std::fs::read(dir.join(FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let new = || Self {
            history: rand::random(),
            runs: Vec::new(),
            next_run: 1,
            has_gone_back: false,
            gone_back_ms: None,
            caught_up_ms: None,
        };
        found.unwrap_or_else(new)
    }

    /// Whether the owner of the database must distrust its content before [`Self::begin`].
    #[must_use]
    pub fn has_gone_back(&self) -> bool {
        self.has_gone_back
    }

    /// Notes that the closed database in `dir` has gone back. `known` is the mark that another member has of it; no mark
    /// up to it counts any more. Blocking.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn note_gone_back(dir: &Path, known: Option<Mark>, now_ms: i64) -> io::Result<()> {
        let mut file = Self::read(dir);
        let known_run = known.filter(|known| known.history == file.history).map_or(0, |known| known.run);
        file.next_run = file.next_run.max(known_run).saturating_add(SKIPPED_RUNS);
        file.runs.clear();
        file.has_gone_back = true;
        file.gone_back_ms = Some(now_ms);
        file.caught_up_ms = None;
        file.write(dir)
    }

    /// Begins a run of the database in `dir`, whose last synced write is in `synced`. If the file cannot be written, the
    /// run has no marks. Blocking.
    #[must_use]
    pub fn begin(mut self, dir: &Path, synced: Arc<AtomicU64>) -> Runs {
        let run = Run { number: self.next_run, id: rand::random(), position: synced.load(Ordering::SeqCst) };
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX - 1));
        self.runs.push(run);
        self.next_run = run.number.saturating_add(1);
        let follows_return = std::mem::take(&mut self.has_gone_back);
        let written = self.write(dir);
        if let Err(error) = &written {
            tracing::warn!(%error, directory = %dir.display(), "this start cannot be recorded");
        }
        let caught_up_ms = self.caught_up_ms.map_or_else(OnceLock::new, OnceLock::from);
        Runs { file: self, dir: dir.to_owned(), is_recorded: written.is_ok(), follows_return, caught_up_ms, synced }
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        durable_file::replace(&dir.join(FILE), Access::Owner, &serde_json::to_vec(self)?)
    }
}

/// The history of an open database. Its last run goes on.
#[derive(Debug)]
pub struct Runs {
    file: RunsFile,
    dir: PathBuf,
    is_recorded: bool,
    follows_return: bool,
    caught_up_ms: OnceLock<i64>,
    synced: Arc<AtomicU64>,
}

impl Runs {
    /// How far the database has come.
    #[must_use]
    pub fn mark(&self) -> Option<Mark> {
        let run = self.file.runs.last().filter(|_| self.is_recorded)?;
        let position = self.synced.load(Ordering::SeqCst);
        Some(Mark { history: self.file.history, run: run.number, run_id: run.id, position })
    }

    /// The id of this run.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.file.runs.last().map_or(0, |run| run.id)
    }

    /// Whether this run directly follows the run with that id.
    #[must_use]
    pub fn follows(&self, run_id: u64) -> bool {
        self.file.runs.iter().nth_back(1).is_some_and(|run| run.id == run_id)
    }

    /// Whether this database once had `mark`, and has gone back since.
    #[must_use]
    pub fn lacks(&self, mark: &Mark) -> bool {
        let runs = &self.file.runs;
        let is_forgotten = runs.first().is_none_or(|oldest| mark.run < oldest.number);
        if mark.history != self.file.history || is_forgotten {
            return false;
        }
        let Some(index) = runs.iter().position(|run| (run.number, run.id) == (mark.run, mark.run_id)) else {
            return true;
        };
        let end = runs.get(index + 1).map_or_else(|| self.synced.load(Ordering::SeqCst), |next| next.position);
        end < mark.position
    }

    /// Whether this is the first run since the database went back.
    #[must_use]
    pub fn follows_return(&self) -> bool {
        self.follows_return
    }

    /// When it was last noticed that the database had gone back, in Unix milliseconds.
    #[must_use]
    pub fn gone_back_ms(&self) -> Option<i64> {
        self.file.gone_back_ms
    }

    /// When the database had again what it lacked then, in Unix milliseconds.
    #[must_use]
    pub fn caught_up_ms(&self) -> Option<i64> {
        self.caught_up_ms.get().copied()
    }

    /// Notes that the database has caught up, the first time after it has gone back. Blocking.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn note_caught_up(&self, now_ms: i64) -> io::Result<()> {
        if self.file.gone_back_ms.is_none() {
            return Ok(());
        }
        let caught_up_ms = Some(*self.caught_up_ms.get_or_init(|| now_ms));
        RunsFile { caught_up_ms, ..self.file.clone() }.write(&self.dir)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tempfile::{TempDir, tempdir};

    use super::*;

    /// Starts at the write `from`, and syncs up to the write `to`.
    fn run(dir: &TempDir, from: u64, to: u64) -> Runs {
        let synced = Arc::new(AtomicU64::new(from));
        let runs = RunsFile::read(dir.path()).begin(dir.path(), Arc::clone(&synced));
        synced.store(to, Ordering::SeqCst);
        runs
    }

    fn copy(dir: &TempDir) -> TempDir {
        let copy = tempdir().unwrap();
        std::fs::copy(dir.path().join(FILE), copy.path().join(FILE)).unwrap();
        copy
    }

    #[test]
    fn a_restart_keeps_every_mark() {
        let dir = tempdir().unwrap();
        let first = run(&dir, 0, 10).mark().unwrap();
        let second = run(&dir, 10, 20).mark().unwrap();
        // An older version has written up to 50.
        let third = run(&dir, 50, 50);
        assert!(!third.lacks(&first) && !third.lacks(&second) && !third.lacks(&third.mark().unwrap()));
        assert!(second.replaces(&first) && !first.replaces(&second));
    }

    #[test]
    fn an_older_copy_lacks_later_marks_for_good() {
        let dir = tempdir().unwrap();
        let same_run = run(&dir, 0, 20).mark().unwrap();
        let restored = copy(&dir);
        let later_run = run(&dir, 20, 20).mark().unwrap();
        // The copy was made at write 10. It passes the number of the run, and the position.
        for (from, to) in [(10, 10), (10, 99), (99, 99)] {
            let runs = run(&restored, from, to);
            assert!(runs.lacks(&same_run) && runs.lacks(&later_run), "{from}");
            assert!(!runs.lacks(&Mark { position: 10, ..same_run }));
        }
    }

    #[test]
    fn a_resumed_process_lacks_later_marks() {
        let runs = run(&tempdir().unwrap(), 0, 10);
        assert!(runs.lacks(&Mark { position: 11, ..runs.mark().unwrap() }));
    }

    #[test]
    fn each_return_of_a_copy_is_noticed_once() {
        let dir = tempdir().unwrap();
        let mut known = run(&dir, 0, 20).mark().unwrap();
        for restored in [copy(&dir), copy(&dir)] {
            assert!(run(&restored, 10, 10).lacks(&known));
            RunsFile::note_gone_back(restored.path(), Some(known), 7).unwrap();
            assert!(RunsFile::read(restored.path()).has_gone_back());
            let runs = run(&restored, 10, 12);
            assert!(runs.follows_return() && !runs.lacks(&known) && runs.mark().unwrap().replaces(&known));
            let next = run(&restored, 12, 12);
            assert_eq!((next.follows_return(), next.gone_back_ms()), (false, Some(7)));
            known = next.mark().unwrap();
        }
    }

    #[test]
    fn a_new_database_has_not_gone_back() {
        let known = run(&tempdir().unwrap(), 0, 20).mark().unwrap();
        assert!(!run(&tempdir().unwrap(), 0, 0).lacks(&known));
    }

    #[test]
    fn a_run_that_is_not_recorded_has_no_mark() {
        let missing = tempdir().unwrap().path().join("missing");
        assert_eq!(RunsFile::read(&missing).begin(&missing, Arc::default()).mark(), None);
    }
}
