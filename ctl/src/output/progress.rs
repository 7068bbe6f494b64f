//! Tells a person at a terminal that the cluster still works on a change.

use std::io::{self, IsTerminal as _};
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::terminal::note;

const INTERVAL: Duration = Duration::from_secs(5);

/// Awaits `work`, and notes every few seconds how long it has taken. Scripts get no notes.
pub(crate) async fn with_progress<T>(work: impl Future<Output = T>) -> T {
    if io::stderr().is_terminal() { noting(work, INTERVAL, note).await } else { work.await }
}

async fn noting<T>(work: impl Future<Output = T>, interval: Duration, mut note: impl FnMut(&str)) -> T {
    let mut work = pin!(work);
    let mut waited = Duration::ZERO;
    loop {
        if let Ok(done) = timeout(interval, work.as_mut()).await {
            return done;
        }
        waited += interval;
        note(&format!("the cluster is still working: {}", humantime::format_duration(waited)));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn only_long_work_is_noted() {
        let interval = Duration::from_millis(1);
        noting(async {}, interval, |text| panic!("{text}")).await;

        let (sender, mut notes) = mpsc::channel(9);
        let work = async { [notes.recv().await, notes.recv().await].map(Option::unwrap_or_default) };
        let noted = noting(work, interval, |text| drop(sender.try_send(text.to_owned()))).await;
        assert_eq!(noted, ["the cluster is still working: 1ms", "the cluster is still working: 2ms"]);
    }
}
