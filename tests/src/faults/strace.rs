//! Attaches strace to a running process, to record system calls, make them fail, or kill the process at one of them.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// The newest write-ahead log of the database in `dir`.
pub fn newest_log(dir: &Path) -> PathBuf {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let newest = entries.filter(|path| path.extension().is_some_and(|end| end == "log")).max().unwrap();
    newest.canonicalize().unwrap()
}

/// Detaches on drop; the traced process continues.
pub struct Strace(Child);

impl Strace {
    /// Attaches to every thread of `pid` with these arguments and writes the trace to `output`.
    pub fn attach(pid: Pid, output: &Path, args: &[&str]) -> Self {
        let mut command = Command::new("strace");
        command.arg("-f").args(args).arg("-o").arg(output).args(["-p", &pid.as_raw_nonzero().to_string()]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("strace runs: tests/run.sh installs it");
        // strace prints "Process N attached" when it has attached to every thread.
        let mut reader = BufReader::new(child.stderr.take().unwrap());
        let mut said = String::new();
        while !said.contains("attached") {
            assert!(reader.read_line(&mut said).unwrap() > 0, "strace cannot attach: {said}");
        }
        std::thread::spawn(move || std::io::copy(&mut reader, &mut std::io::sink()));
        Self(child)
    }

    /// Applies `what` (`error=EIO`, `signal=KILL`) at the `nth` of these `calls` of each thread. With `paths`, only
    /// calls on these files count; the files need not exist yet.
    pub fn inject(pid: Pid, paths: &[PathBuf], calls: &str, what: &str, nth: usize) -> Self {
        let (trace, inject) = (format!("trace={calls}"), format!("inject={calls}:{what}:when={nth}"));
        let mut args = vec!["-e", &trace, "-e", &inject];
        let paths: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
        paths.iter().for_each(|path| args.extend(["-P", path]));
        Self::attach(pid, Path::new("/dev/null"), &args)
    }

    /// Delays each of these `calls` on the file at `path` by `longer`.
    pub fn delay(pid: Pid, path: &Path, calls: &str, longer: Duration) -> Self {
        let (trace, inject) = (format!("trace={calls}"), format!("inject={calls}:delay_enter={}", longer.as_micros()));
        Self::attach(pid, Path::new("/dev/null"), &["-e", &trace, "-e", &inject, "-P", &path.display().to_string()])
    }
}

impl Drop for Strace {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::INT);
        let _ = self.0.wait();
    }
}
