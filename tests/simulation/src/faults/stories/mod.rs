//! Sequences of faults that chance would seldom put together. A story names faults, never a mistake in the code.

mod inside;
mod outside;

pub(crate) use self::inside::INSIDE;
pub(crate) use self::outside::OUTSIDE;
use super::{Kind, Target};
use crate::checks::claims::Scope;
use crate::outside::Connector;

pub(crate) struct Story {
    /// `tests/mistakes/mistakes.toml` refers to it.
    pub(crate) name: &'static str,
    pub(crate) scope: Scope,
    /// The sizes of cluster to choose from.
    pub(crate) nodes: &'static [usize],
    /// After how many seconds which fault meets which machine, and for how many seconds.
    pub(crate) steps: &'static [(u64, Kind, Target, u64)],
    /// The connectors that devices use, if the story depends on them.
    pub(crate) connectors: Option<&'static [Connector]>,
    pub(crate) goes_idle: bool,
    /// Whether the story is about `keep_failed_hours=0`.
    pub(crate) drops_failed: bool,
    /// Whether the nodes have `[join]`.
    pub(crate) has_secret: bool,
    /// Whether its faults leave the links whole and come one at a time, so that each costs two seconds of records at most.
    pub(crate) keeps_records: bool,
}

const THREE: &[usize] = &[3, 3, 3, 4];
const SMALL: &[usize] = &[2, 3];
const ANY: Story = Story {
    name: "",
    scope: Scope::Model,
    nodes: THREE,
    steps: &[],
    connectors: None,
    goes_idle: false,
    drops_failed: false,
    has_secret: false,
    keeps_records: false,
};

pub(crate) fn all() -> impl Iterator<Item = &'static Story> {
    INSIDE.iter().chain(OUTSIDE)
}
