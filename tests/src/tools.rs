//! Third-party programs and libraries.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use crate::faults::netns::run;
pub use crate::needs::{cache, tools};
use crate::repository;

/// The class path of JavaMail.
pub const JAVA_MAIL: [&str; 2] = ["/usr/share/java/javax.mail.jar", "/usr/share/java/javax.activation.jar"];

/// Where `tests/third_party.sh` stores its downloads.
pub fn third_party(name: &str) -> PathBuf {
    tools().join("third-party").join(name)
}

/// `python3` with only its standard library. The wrapper of a version manager, the site packages and the system's trust
/// store each cost more processor time than a short script.
pub fn python() -> Command {
    static INTERPRETER: LazyLock<String> =
        LazyLock::new(|| run("python3", &["-c", "import sys; print(sys.executable)"]).trim().to_owned());
    let mut python = Command::new(&*INTERPRETER);
    python.arg("-S").env("SSL_CERT_FILE", "/dev/null");
    python
}

/// Builds the library that moves clocks, in `dir`. Returns the words before a command that loads it.
fn moved_clock(dir: &Path) -> Vec<String> {
    vec!["env".to_owned(), clock_library(&dir.join("clock.so"), &[])]
}

/// Builds that library with further options of the compiler. Returns the variable that loads it.
fn clock_library(library: &Path, options: &[&str]) -> String {
    let mut compiler = Command::new("cc");
    compiler
        .args(options)
        .args(["-shared", "-fPIC", "-O2", "-o"])
        .arg(library)
        .arg(repository().join("tests/src/clock.c"));
    assert!(compiler.status().unwrap().success());
    format!("LD_PRELOAD={}", library.display())
}

/// A command prefix that starts a program with its wall clock moved by this many days. `dir` keeps the library for
/// that.
pub fn days_later(dir: &Path, days: u32) -> Vec<String> {
    [moved_clock(dir), vec![format!("CLOCK_OFFSET={}", days * 86_400)]].concat()
}

/// Like [`days_later`], with a wall clock that shows `time` now.
pub fn at_time(dir: &Path, time: jiff::Timestamp) -> Vec<String> {
    let offset = time.as_second() - jiff::Timestamp::now().as_second();
    [moved_clock(dir), vec![format!("CLOCK_OFFSET={offset}")]].concat()
}

/// Moves the clocks of programs that run.
pub struct Clocks {
    file: PathBuf,
    /// The command prefix that such a program needs.
    pub under: Vec<String>,
}

impl Clocks {
    /// `dir` keeps the files for that.
    pub fn new(dir: &Path) -> Self {
        let file = dir.join("clocks");
        let under = [moved_clock(dir), vec![format!("CLOCK_FILE={}", file.display())]].concat();
        let clocks = Self { file, under };
        clocks.move_by(Duration::ZERO, Duration::ZERO);
        clocks
    }

    /// The variables with which Postfix follows the wall clock.
    pub fn for_postfix(&self) -> Vec<String> {
        let library = clock_library(&self.file.with_file_name("postfix-clock.so"), &["-DOLDER_CALLS"]);
        vec![library, format!("CLOCK_FILE={}", self.file.display())]
    }

    /// Sets the wall clock and the clock that measures time this much ahead of the machine's.
    pub fn move_by(&self, wall: Duration, monotonic: Duration) {
        let secs = [wall, monotonic].map(|time| time.as_secs().to_ne_bytes()).concat();
        // The programs see the same pages, so the file must not be replaced.
        let mut file = File::options().create(true).truncate(false).write(true).open(&self.file).unwrap();
        file.write_all(&secs).unwrap();
    }
}

/// Directives that put the temporary files of nginx into `dir`.
pub fn nginx_paths(dir: &Path) -> String {
    ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {};", dir.join(kind).display()))
        .concat()
}
