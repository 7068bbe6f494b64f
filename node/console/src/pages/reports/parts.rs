//! What the cards of a report and their lists share.

use maud::{Html, html};
use posthouse_client::parse::grouped;
use posthouse_proto::v1::RecordGap;

use super::span::Span;
use crate::ui::command::Command;
use crate::ui::list::Cell;

pub(super) const LIST: &str = "/reports/list";
/// Rows of a card.
pub(super) const FEW: usize = 6;

/// All rows of a card.
pub(super) struct Listing {
    pub(super) title: String,
    pub(super) note: &'static str,
    pub(super) headings: Vec<&'static str>,
    pub(super) rows: Vec<Vec<Cell>>,
    pub(super) command: Command,
    pub(super) gaps: Vec<RecordGap>,
    pub(super) unreachable: Vec<String>,
}

/// `list` is the name of its listing.
pub(super) fn card(span: &Span, title: &str, list: &str, content: &Html) -> Html {
    html! { section.card {
        header { h2 { (title) } a href=(csv_address(span, list)) { "CSV" span.unseen { " of " (list) } } }
        (content)
    } }
}

pub(super) fn csv_address(span: &Span, list: &str) -> String {
    span.address(LIST, &[("of", list), ("csv", "on")])
}

pub(super) fn footer(span: &Span, list: &str, words: &str) -> Html {
    html! { footer.row { (words) a.end.unprinted href=(span.address(LIST, &[("of", list)])) { "Show all" span.unseen { " of " (list) } } } }
}

/// A number that has no list.
pub(super) fn plain(number: u64) -> Cell {
    Cell::new(number.to_string(), html! { (grouped(number)) })
}

/// Rounded down, so that 100 % is all. 0 % is none.
pub(super) fn share(part: u64, whole: u64) -> String {
    match u128::from(part) * 1000 / u128::from(whole.max(1)) {
        0 if part > 0 => "<\u{a0}0.1\u{a0}%".to_owned(),
        tenths @ (0 | 1000) => format!("{}\u{a0}%", tenths / 10),
        tenths => format!("{}.{}\u{a0}%", tenths / 10, tenths % 10),
    }
}
