//! Findings that a second run cannot excuse. The gate repeats a failed test once, unless the test has left the file
//! `harm` among its logs (`tests/gate/nextest.sh`). The test of the gate compiles this file in.

use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;

/// What must never happen, however slow the machine is.
#[derive(Clone, Copy, Debug)]
pub enum Harm {
    /// A message that got its `250` has not arrived.
    Lost,
    Altered,
    /// A message has arrived more often than the manual allows.
    Repeated,
    /// A client without the right could relay.
    Relayed,
    /// A node or front has panicked or crashed.
    Panic,
}

/// The replies to a client that may not relay, is not logged in, or may not use a sender address.
const RELAY_REFUSALS: [&str; 3] = ["550 5.7.54", "530 5.7.57", "550 5.7.60"];

/// SIGILL, SIGABRT, SIGBUS and SIGSEGV on Linux. No test sends them.
const CRASH_SIGNALS: [i32; 4] = [4, 6, 7, 11];

impl Harm {
    /// Runs a check whose panic means this harm.
    pub fn rule_out<T>(self, check: impl FnOnce() -> T) -> T {
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(check)).unwrap_or_else(|panic| {
            self.note();
            std::panic::resume_unwind(panic)
        })
    }

    /// Tells the gate not to repeat this test. The caller makes the test fail.
    pub fn note(self) {
        eprintln!("HARM: {self:?}");
        if let Some(dir) = logs_of_test() {
            let mut file = std::fs::File::options().create(true).append(true).open(dir.join("harm")).unwrap();
            writeln!(file, "{self:?}").unwrap();
        }
    }
}

/// Whether `reply` has the `expected` beginning. A success in place of a refusal to relay is noted as harm.
pub fn is_expected(reply: &str, expected: &str) -> bool {
    if reply.starts_with('2') && RELAY_REFUSALS.iter().any(|refusal| expected.starts_with(refusal)) {
        Harm::Relayed.note();
    }
    reply.starts_with(expected)
}

/// Fails the test if a process has crashed. In a test that is failing already, it only notes the harm.
pub fn demand_no_crash(name: &str, status: ExitStatus) {
    if status.signal().is_some_and(|signal| CRASH_SIGNALS.contains(&signal)) {
        Harm::Panic.note();
        assert!(std::thread::panicking(), "{name} has crashed: {status}");
    }
}

/// Creates the directory that the gate keeps if this test fails. `None` outside the gate.
pub fn logs_of_test() -> Option<PathBuf> {
    let dir = PathBuf::from(std::env::var_os("POSTHOUSE_LOGS")?).join(std::env::var_os("NEXTEST_TEST_NAME")?);
    std::fs::create_dir_all(&dir).unwrap();
    Some(dir)
}
