//! The metrics and the CSV columns of the previous release are still there, on the cluster that it stored.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;

use posthouse_tests::{Device, Outcome, http_get};
use regex::Regex;

use super::released::Released;
use super::released_breaks::is_break;

impl Released {
    pub(super) fn csv_columns_have_their_places(&self) {
        let lists = self.list("csv-columns.txt");
        for (command, heading) in lists.lines().map(|line| line.split_once(": ").unwrap()) {
            assert_columns(&self.ctl.line(&format!("{command} -o csv")).1, heading, command);
        }
    }

    /// The first line of each CSV file of the console, by its address.
    pub(super) fn console_headings(&self) -> BTreeMap<String, String> {
        let list = self.list("csv-columns-console.txt");
        let lines = list.lines().map(|line| line.split_once(": ").unwrap());
        lines.map(|(address, heading)| (address.to_owned(), heading.to_owned())).collect()
    }

    /// Needs a running front.
    pub(super) fn metrics_have_their_types_and_labels(&self) {
        // Some series appear with their first event.
        let outcome = Device::new("127.0.9.9", ([127, 0, 0, 1], 23_525).into()).send("refused", "x@partner.example");
        assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");

        let pages: String =
            (29_100..=29_103).map(|port| http_get(([127, 0, 0, 1], port).into(), "/metrics").1).collect();
        let list = self.list("metrics.txt");
        let lost: Vec<&str> = list.lines().filter(|line| !has_metric(&pages, line)).collect();
        assert!(lost.is_empty(), "{lost:#?}");
    }
}

/// `line` has the metric's name, its type and its labels.
fn has_metric(pages: &str, line: &str) -> bool {
    let words: Vec<&str> = line.split(' ').collect();
    let [name, kind, labels @ ..] = &words[..] else { panic!("{line}") };
    let has_label =
        |label: &&str| Regex::new(&format!(r"\n{name}(_bucket)?\{{(.*,)?{label}=")).unwrap().is_match(pages);
    is_break(name) || pages.contains(&format!("# TYPE {name} {kind}\n")) && labels.iter().all(has_label)
}

/// Checks that a CSV text begins with the columns of `heading`.
pub(super) fn assert_columns(text: &str, heading: &str, source: &str) {
    let now = text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default();
    assert!(format!("{now},").starts_with(&format!("{heading},")), "{source}:\n{now}\ninstead of\n{heading}");
}
