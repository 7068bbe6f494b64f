//! `-w`: repeats a command. A terminal is redrawn, under a heading with the time; elsewhere each answer is a line of
//! JSON.

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use posthouse_client::parse;

use crate::error::{Exit, Failure};
use crate::output::{self, Format};

/// Flags of commands that can repeat themselves.
#[derive(Debug, Args)]
pub(crate) struct WatchFlags {
    /// Repeat until Ctrl-C [default: 2s]
    #[arg(short, long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "2s",
          value_parser = parse::patience)]
    watch: Option<Duration>,
}

/// Shortest time between two answers.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Cursor home, clear to the end of the screen (ECMA-48).
const REDRAW: &str = "\x1b[H\x1b[J";

impl WatchFlags {
    /// Calls `print` once, or again and again until interrupted.
    ///
    /// # Errors
    /// The error of a single `print`. When it repeats, errors are shown, and it continues.
    pub(crate) async fn run(
        &self,
        format: Format,
        mut print: impl AsyncFnMut(Format) -> Result<Exit, Failure>,
    ) -> Result<Exit, Failure> {
        let Some(interval) = self.watch else { return print(format).await };
        let terminal = io::stdout().is_terminal();
        let format = match format {
            Format::Table | Format::Wide | Format::Name if !terminal => Format::Jsonl,
            Format::Json => Format::Jsonl,
            other => other,
        };
        loop {
            if terminal && !format.is_json() {
                output::raw(REDRAW)?;
                let now = jiff::Timestamp::now().to_string();
                output::text(&format!(
                    "{}   every {}\n\n",
                    output::short_time(&now),
                    humantime::format_duration(interval)
                ))?;
            }
            if let Err(failure) = print(format).await {
                output::complain(&failure.render(format));
            }
            tokio::time::sleep(interval.max(INTERVAL_MIN)).await;
        }
    }
}
