//! Charts in SVG. They have no `viewBox`: x is in per cent and y in pixels, so that text keeps its size at any width.

use maud::{Html, Output, ToHtml, html};
use posthouse_client::parse::grouped;

use crate::ui::text::cut;

/// Pixels above the highest line.
const TOP: f64 = 22.0;
/// The share of its room that a bar fills.
const FILLED: f64 = 0.68;

pub(super) struct Chart<'a> {
    pub(super) title: &'a str,
    /// Pixels from the axis to the highest line.
    pub(super) height: u32,
    pub(super) bars: Vec<Bar>,
    /// A dashed line with its label.
    pub(super) limit: Option<(u64, String)>,
}

#[derive(Default)]
pub(super) struct Bar {
    /// From the axis upwards.
    pub(super) pieces: Vec<Piece>,
    pub(super) label: String,
    /// A narrow screen leaves the label out.
    pub(super) is_minor: bool,
    /// A second line, such as the month.
    pub(super) group: String,
    pub(super) letters: String,
}

pub(super) struct Piece {
    pub(super) class: &'static str,
    pub(super) number: u64,
    pub(super) title: String,
    pub(super) address: String,
}

impl ToHtml for Chart<'_> {
    fn append_html_to(&self, output: &mut Output) {
        let sums = self.bars.iter().map(|bar| bar.pieces.iter().map(|piece| piece.number).sum::<u64>());
        let largest = sums.chain(self.limit.as_ref().map(|(limit, _)| *limit)).max().unwrap_or(0).max(1);
        let step = step(largest, u64::from(self.height / 45).max(1));
        let (lines, axis) = (largest.div_ceil(step), TOP + f64::from(self.height));
        let scale = f64::from(self.height) / (lines as f64 * step as f64);
        let y = |number: u64| format!("{:.1}", axis - number as f64 * scale);
        let below = if self.bars.iter().all(|bar| bar.group.is_empty()) { 26.0 } else { 40.0 };
        let room = 100.0 / self.bars.len() as f64;
        output.push(html! { div.plot { svg.chart height=(axis + below) role="group" aria-label=(self.title) {
            @for number in (0..=lines).map(|line| line.saturating_mul(step)) {
                line.axis[number == 0] x2="100%" y1=(y(number)) y2=(y(number)) {}
                text x="-8" y=(y(number)) dy="4" text-anchor="end" { (on_axis(number, step)) }
            }
            @for (place, bar) in self.bars.iter().enumerate() { (bar.drawn((place as f64 + 0.5) * room, room * FILLED, axis, scale)) }
            @if let Some((limit, label)) = &self.limit {
                line.limit x2="100%" y1=(y(*limit)) y2=(y(*limit)) {}
                text.note.bad x="100%" y=(y(*limit)) dy="-6" text-anchor="end" { (cut(label, 40)) }
            }
        } } });
    }
}

impl Bar {
    /// The keyboard skips the links of a bar, because a table has them too.
    fn drawn(&self, middle: f64, width: f64, axis: f64, scale: f64) -> Html {
        let (mut top, mut pieces) = (axis, Vec::new());
        for piece in self.pieces.iter().filter(|piece| piece.number > 0) {
            let height = (piece.number as f64 * scale).max(1.0);
            top -= height;
            pieces.push((piece, format!("{top:.1}"), format!("{height:.1}")));
        }
        let (left, centre, is_at_end) = (per_cent(middle - width / 2.0), per_cent(middle), middle > 85.0);
        html! {
            @for (piece, y, height) in pieces { a href=(piece.address) tabindex="-1" {
                title { (piece.title) }
                rect class=(piece.class) x=(left) width=(per_cent(width)) y=(y) height=(height) {}
            } }
            @if !self.label.is_empty() { text.minor[self.is_minor] x=(centre) y=(axis + 17.0) text-anchor="middle" { (self.label) } }
            @if !self.group.is_empty() {
                text.note x=(if is_at_end { "100%" } else { left.as_str() }) y=(axis + 33.0) text-anchor=[is_at_end.then_some("end")] { (self.group) }
            }
            @if !self.letters.is_empty() {
                @let width = 10 + 8 * self.letters.len();
                rect.tag x=(centre) y=(format!("{:.1}", top - 23.0)) width=(width) height="18" rx="9" transform={ "translate(-" (width / 2) ")" } {}
                text.note x=(centre) y=(format!("{:.1}", top - 10.0)) text-anchor="middle" { (self.letters) }
            }
        }
    }
}

/// One horizontal bar of shares of `whole`, each with its class.
pub(super) fn meter(shares: &[(&str, u64)], whole: u64, is_thick: bool) -> Html {
    let placed = shares.iter().filter(|(_, number)| *number > 0).scan(0.0, |end, (class, number)| {
        let width = (*number as f64 * 100.0 / whole.max(1) as f64).clamp(0.6, 100.0);
        *end += width;
        Some((class, *end - width, width))
    });
    html! { svg.meter.thick[is_thick] aria-hidden="true" {
        @for (class, x, width) in placed { rect class=(class) x=(per_cent(x)) width=(per_cent(width)) height="100%" {} }
    } }
}

/// A colour in a chart's key.
pub(super) fn swatch(class: &str) -> Html {
    html! { svg width="10" height="10" aria-hidden="true" { rect class=(class) width="10" height="10" rx="2" {} } }
}

/// The fill of the class `refused`.
pub(super) fn stripes() -> Html {
    html! { svg.unseen aria-hidden="true" {
        pattern #stripes width="4" height="4" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" { rect width="4" height="4" {} path d="M2 0v4" {} }
    } }
}

/// The smallest round distance with which `lines` lines reach `largest`.
fn step(largest: u64, lines: u64) -> u64 {
    let mut round =
        (0..17).flat_map(|power| [10, 15, 20, 25, 30, 40, 50, 60, 80].map(|tenths| tenths * 10_u64.pow(power) / 10));
    round.find(|step| step.saturating_mul(lines) >= largest).unwrap_or(largest)
}

/// The axis has room for seven characters.
fn on_axis(number: u64, step: u64) -> String {
    if step < 250_000 || number == 0 { grouped(number) } else { format!("{} M", number as f64 / 1e6) }
}

fn per_cent(share: f64) -> String {
    format!("{share:.2}%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_in_a_chart_stays_text() {
        let hostile = || "\"></title></text><img>".to_owned();
        let piece = Piece { class: "failed", number: 1, title: hostile(), address: hostile() };
        let bar = Bar { pieces: vec![piece], label: hostile(), group: hostile(), ..Bar::default() };
        let drawn = Chart { title: &hostile(), height: 90, bars: vec![bar], limit: Some((2, hostile())) }
            .to_html()
            .into_string();
        assert_eq!(drawn.matches("&quot;&gt;&lt;/title&gt;&lt;/text&gt;&lt;img&gt;").count(), 6, "{drawn}");
    }
}
