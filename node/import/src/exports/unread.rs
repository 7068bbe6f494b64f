//! Makes sure that no value of Exchange or IIS is dropped in silence. Objects note which of their values an importer has
//! asked for. Each other value is in the table of defaults, or is listed.

use std::cell::RefCell;
use std::collections::BTreeSet;

use posthouse_client::parse;

use super::findings::Findings;

pub(super) const NOT_READ: &str = "it has no counterpart, or is not read";
const DEFAULTS: &str = include_str!("defaults.txt");

/// The names of the values that were asked for, in lower case.
#[derive(Clone, Debug, Default)]
pub(super) struct Asked(RefCell<BTreeSet<String>>);

impl Asked {
    /// Returns the name in lower case.
    pub(super) fn note(&self, name: &str) -> String {
        self.0.borrow_mut().insert(name.to_ascii_lowercase());
        name.to_ascii_lowercase()
    }

    /// Lists the other values of the object `of`.
    pub(super) fn list_others<'a>(
        &self,
        values: impl Iterator<Item = (&'a String, String)>,
        of: &str,
        why: &str,
        findings: &mut Findings,
    ) {
        // WMI has its own properties behind two underscores.
        let others = values.filter(|(name, value)| {
            !self.0.borrow().contains(*name) && !name.starts_with("__") && !["", "{}"].contains(&value.as_str())
        });
        for (name, value) in others {
            let mut rows = DEFAULTS.lines().filter_map(|line| line.split_once(" ="));
            let known = rows.find_map(|(names, defaults)| {
                Some((names.split(' ').find(|own| own.eq_ignore_ascii_case(name))?, defaults))
            });
            let (spelled, defaults) = known.unwrap_or((name, ""));
            if !defaults.split('|').map(str::trim).any(|default| default == "*" || plain(default) == plain(&value)) {
                let is_secret = ["passw", "credential", "secret"].iter().any(|part| name.contains(part));
                findings.lose(of, if is_secret { spelled.to_owned() } else { format!("{spelled} {value:.200}") }, why);
            }
        }
    }
}

/// One spelling for `00:10:00` and `PT10M`, and for `36 MB (37,748,736 bytes)` in any language.
fn plain(value: &str) -> String {
    let time =
        value.parse::<jiff::SignedDuration>().map(|time| time.unsigned_abs()).or_else(|_| parse::duration(value));
    time.map_or_else(|_| value.split('(').next().unwrap_or_default().trim().to_lowercase(), |time| format!("{time:?}"))
}
