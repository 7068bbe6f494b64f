//! What a list lacks that is read page by page. Each page names its own gaps and silent nodes.

use jiff::Timestamp;
use posthouse_proto::v1::RecordGap;

/// The gaps and silent nodes of all pages so far, each once.
#[derive(Debug, Default)]
pub struct Missing {
    pub gaps: Vec<RecordGap>,
    pub unreachable: Vec<String>,
    /// When the first page came.
    began: Option<Timestamp>,
}

impl Missing {
    /// Adds what a page has named that came at `now`. A gap that begins after the first page hides nothing of the list.
    pub fn add(&mut self, gaps: Vec<RecordGap>, unreachable: Vec<String>, now: Timestamp) {
        for gap in gaps {
            let from = gap.from.parse::<Timestamp>().ok();
            if self.began.is_some() && from > self.began {
                continue;
            }
            // The end of a gap may move from page to page.
            self.gaps.retain(|known| (&known.node, &known.from, &known.cause) != (&gap.node, &gap.from, &gap.cause));
            self.gaps.push(gap);
        }
        self.began.get_or_insert(now);

        for node in unreachable {
            if !self.unreachable.contains(&node) {
                self.unreachable.push(node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_pages_add_gaps_of_the_past() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let gap = |node: &str, from, to| RecordGap {
            node: node.to_owned(),
            from: at(from).to_string(),
            to: at(to).to_string(),
            cause: "fetching".to_owned(),
        };
        let mut missing = Missing::default();
        missing.add(vec![gap("n1", 1, 9)], vec!["n3".to_owned()], at(10));
        missing.add(vec![gap("n1", 1, 11), gap("n2", 2, 3), gap("n2", 11, 12)], vec!["n3".to_owned()], at(12));
        assert_eq!(missing.gaps, [gap("n1", 1, 11), gap("n2", 2, 3)]);
        assert_eq!(missing.unreachable, ["n3"]);
    }
}
