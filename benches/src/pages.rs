//! Times pages of the console as curl gets them, each with a new process and a TLS handshake.

use std::time::{Duration, Instant};

use posthouse_tests::clients::visitor::Visitor;

/// Requests of each page.
const ROUNDS: usize = 3;
/// After this pause the console shares no earlier result, and asks a silent node again.
const PAUSE: Duration = Duration::from_millis(5200);

/// Prints the median and the longest time of each page, and returns the pages whose median is above `limit`. `pauses`
/// makes each request meet the console without anything that it remembers.
///
/// # Panics
/// When a page fails.
#[must_use]
pub fn slower_than(limit: Duration, visitor: &Visitor, paths: &[&str], pauses: bool) -> Vec<String> {
    let is_slow = |path: &&&str| {
        let mut times = [(); ROUNDS].map(|()| {
            std::thread::sleep(if pauses { PAUSE } else { limit });
            let began = Instant::now();
            let page = visitor.get(path);
            let took = began.elapsed();
            page.has(200, &[]);
            took
        });
        times.sort();
        println!("{:>6} ms, at most {:>5} ms  {path}", times[ROUNDS / 2].as_millis(), times[ROUNDS - 1].as_millis());
        times[ROUNDS / 2] > limit
    };
    paths.iter().filter(is_slow).map(|path| (*path).to_owned()).collect()
}
