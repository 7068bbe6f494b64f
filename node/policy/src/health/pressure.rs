//! Back pressure: resource levels of this node. As in Exchange (Microsoft, "Understanding back pressure"), each
//! resource has separate thresholds for rising and falling, so that a level does not flap. At medium, fronts send new
//! connections to other nodes, but this node still accepts them. At high, it refuses new messages with `452 4.3.1`,
//! after fronts had time to notice. Delivery continues at every level, because it frees resources.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A limited resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// How much of the space for messages is used on the spool's disk, in per cent.
    DiskSpace,
    /// Used inodes of the spool's file system, in per cent.
    Inodes,
    /// Memory used by this process, in per cent of what it may use.
    Memory,
    /// Messages in this node's queue.
    QueueLength,
    /// Duration of the latest synced write, or of the one in progress, in milliseconds.
    CommitLatency,
}

impl Resource {
    /// All resources, in display order.
    pub const ALL: [Self; 5] = [Self::DiskSpace, Self::Inodes, Self::Memory, Self::QueueLength, Self::CommitLatency];

    /// The name in logs, settings and metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DiskSpace => "disk_space",
            Self::Inodes => "inodes",
            Self::Memory => "memory",
            Self::QueueLength => "queue_length",
            Self::CommitLatency => "commit_latency",
        }
    }

    /// The unit of its values.
    #[must_use]
    pub fn unit(self) -> &'static str {
        match self {
            Self::DiskSpace | Self::Inodes | Self::Memory => "%",
            Self::QueueLength => " messages",
            Self::CommitLatency => " ms",
        }
    }
}

/// The level of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Normal.
    #[default]
    Low,
    /// New connections should go elsewhere.
    Medium,
    /// New messages are refused.
    High,
}

impl Level {
    /// The name in logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Low => "low",
            Self::Medium => "medium",
            Self::High => "high",
        }
    }
}

/// The values at which a level changes, written `89/99/90/80`, in the order of Exchange's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Thresholds {
    /// Rises from low to medium at this value or above.
    pub low_to_medium: u64,
    /// Rises to high at this value or above.
    pub medium_to_high: u64,
    /// Falls from high to medium at this value or below.
    pub high_to_medium: u64,
    /// Falls to low at this value or below.
    pub medium_to_low: u64,
}

/// Why thresholds are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ThresholdsError {
    /// Not four numbers.
    #[error("\"{0}\" is not four numbers such as 89/99/90/80 (to medium, to high, back to medium, back to low)")]
    Syntax(String),
    /// Not in a valid order.
    #[error(
        "{0} does not rise and fall in order: back to low < to medium < to high, and back to low < back to medium < \
         to high"
    )]
    Order(Thresholds),
}

impl Thresholds {
    /// Creates thresholds without checking their order.
    const fn known(low_to_medium: u64, medium_to_high: u64, high_to_medium: u64, medium_to_low: u64) -> Self {
        Self { low_to_medium, medium_to_high, high_to_medium, medium_to_low }
    }

    /// Microsoft's values for the disk of the queue: `UsedDiskSpace`.
    pub const DISK: Self = Self::known(89, 99, 90, 80);
    /// Microsoft's values for memory: `PrivateBytes`.
    pub const MEMORY: Self = Self::known(72, 75, 73, 71);
    /// In messages. Higher than Exchange's 9,999 and 15,000, which apply to a queue in memory. Ours is on disk, and a
    /// relay must accept messages while a next hop is down for a weekend.
    pub const QUEUE: Self = Self::known(1_000_000, 2_000_000, 1_500_000, 900_000);
    /// In milliseconds. A device waits ten minutes for the reply to its message (RFC 5321 §4.5.3.2.6). After half a
    /// second another node is the better choice; ten seconds mean that the disk hangs.
    pub const COMMIT: Self = Self::known(500, 10_000, 1_000, 250);

    /// These thresholds, raised so that `value` is at most medium. A further rise, by as much as lies between medium
    /// and high, is still high.
    #[must_use]
    pub fn not_high_at(self, value: u64) -> Self {
        let raise = value.saturating_sub(self.low_to_medium);
        let medium_to_high = self.medium_to_high.saturating_add(raise);
        Self { medium_to_high, high_to_medium: self.high_to_medium.saturating_add(raise).max(value), ..self }
    }

    fn next(self, level: Level, value: u64) -> Level {
        let climbs = if value >= self.medium_to_high {
            Level::High
        } else if value >= self.low_to_medium {
            Level::Medium
        } else {
            Level::Low
        };
        let stays = if value <= self.medium_to_low {
            Level::Low
        } else if value <= self.high_to_medium {
            Level::Medium
        } else {
            Level::High
        };
        // Rise if a rising threshold is reached, fall if a falling one is; otherwise keep the level.
        climbs.max(level.min(stays))
    }
}

impl fmt::Display for Thresholds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { low_to_medium, medium_to_high, high_to_medium, medium_to_low } = self;
        write!(f, "{low_to_medium}/{medium_to_high}/{high_to_medium}/{medium_to_low}")
    }
}

impl FromStr for Thresholds {
    type Err = ThresholdsError;

    fn from_str(text: &str) -> Result<Self, ThresholdsError> {
        let numbers: Option<Vec<u64>> = text.split('/').map(|number| number.trim().parse().ok()).collect();
        let Some([low_to_medium, medium_to_high, high_to_medium, medium_to_low]) = numbers.as_deref() else {
            return Err(ThresholdsError::Syntax(text.to_owned()));
        };
        let found = Self::known(*low_to_medium, *medium_to_high, *high_to_medium, *medium_to_low);
        let rises = medium_to_low < low_to_medium && low_to_medium < medium_to_high;
        let falls = medium_to_low < high_to_medium && high_to_medium < medium_to_high;
        if rises && falls { Ok(found) } else { Err(ThresholdsError::Order(found)) }
    }
}

impl TryFrom<String> for Thresholds {
    type Error = ThresholdsError;

    fn try_from(text: String) -> Result<Self, ThresholdsError> {
        text.parse()
    }
}

impl From<Thresholds> for String {
    fn from(thresholds: Thresholds) -> Self {
        thresholds.to_string()
    }
}

/// The thresholds of all resources.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PressureSettings {
    /// Of [`Resource::DiskSpace`].
    pub disk_space: Thresholds,
    /// Of [`Resource::Inodes`].
    pub inodes: Thresholds,
    /// Of [`Resource::Memory`].
    pub memory: Thresholds,
    /// Of [`Resource::QueueLength`].
    pub queue_length: Thresholds,
    /// Of [`Resource::CommitLatency`].
    pub commit_latency: Thresholds,
}

impl Default for PressureSettings {
    fn default() -> Self {
        Self {
            disk_space: Thresholds::DISK,
            inodes: Thresholds::DISK,
            memory: Thresholds::MEMORY,
            queue_length: Thresholds::QUEUE,
            commit_latency: Thresholds::COMMIT,
        }
    }
}

impl PressureSettings {
    /// The thresholds of one resource.
    #[must_use]
    pub fn of(&self, resource: Resource) -> Thresholds {
        match resource {
            Resource::DiskSpace => self.disk_space,
            Resource::Inodes => self.inodes,
            Resource::Memory => self.memory,
            Resource::QueueLength => self.queue_length,
            Resource::CommitLatency => self.commit_latency,
        }
    }
}

/// The current levels of all resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    seen: [(Level, u64); Resource::ALL.len()],
    /// The values at which the levels are low again.
    low_at: [u64; Resource::ALL.len()],
}

/// A change of a resource's level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PressureFlip {
    pub resource: Resource,
    pub from: Level,
    pub to: Level,
    /// The value that caused it.
    pub value: u64,
}

impl Pressure {
    /// Records a new value. Returns the change of level, if any.
    pub fn observe(&mut self, settings: &PressureSettings, resource: Resource, value: u64) -> Option<PressureFlip> {
        let seen = &mut self.seen[resource as usize];
        let (from, to) = (seen.0, settings.of(resource).next(seen.0, value));
        *seen = (to, value);
        self.low_at[resource as usize] = settings.of(resource).medium_to_low;
        (from != to).then_some(PressureFlip { resource, from, to, value })
    }

    /// Makes the level of `resource` low, although its value has not fallen that far. Returns the change, if any.
    pub fn release(&mut self, resource: Resource) -> Option<PressureFlip> {
        let (level, value) = &mut self.seen[resource as usize];
        let from = std::mem::replace(level, Level::Low);
        (from != Level::Low).then_some(PressureFlip { resource, from, to: Level::Low, value: *value })
    }

    /// The highest level and, unless it is low, the first resource at that level with its value.
    #[must_use]
    pub fn worst(&self) -> (Level, Option<(Resource, u64)>) {
        let level = self.seen.iter().map(|seen| seen.0).max().unwrap_or_default();
        if level == Level::Low {
            return (level, None);
        }
        let found = Resource::ALL.into_iter().find(|resource| self.of(*resource).0 == level);
        (level, found.map(|resource| (resource, self.of(resource).1)))
    }

    /// The level and last value of one resource.
    #[must_use]
    pub fn of(&self, resource: Resource) -> (Level, u64) {
        self.seen[resource as usize]
    }

    /// Whether the disk is completely full, so that the next write would fail.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        [Resource::DiskSpace, Resource::Inodes].into_iter().any(|resource| self.of(resource).1 >= 100)
    }

    /// For example `disk_space 99% is high, low again at 80%`; `None` if all levels are low.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        let (level, worst) = self.worst();
        let (resource, value) = worst?;
        let (name, unit, low_at) = (resource.as_str(), resource.unit(), self.low_at[resource as usize]);
        Some(format!("{name} {value}{unit} is {}, low again at {low_at}{unit}", level.as_str()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn memory_without_mail_is_never_high() {
        assert_eq!(Thresholds::MEMORY.not_high_at(40), Thresholds::MEMORY);
        let raised = Thresholds::MEMORY.not_high_at(80);
        assert_eq!([70, 80, 83].map(|value| raised.next(Level::High, value)), [Level::Low, Level::Medium, Level::High]);
    }

    fn walk(values: &[u64]) -> Vec<Level> {
        let (mut pressure, settings) = (Pressure::default(), PressureSettings::default());
        let level = |value: &u64| {
            pressure.observe(&settings, Resource::DiskSpace, *value);
            pressure.of(Resource::DiskSpace).0
        };
        values.iter().map(level).collect()
    }

    #[test]
    fn level_has_hysteresis() {
        use Level::{High, Low, Medium};
        assert_eq!(walk(&[88, 89, 88, 81, 80]), [Low, Medium, Medium, Medium, Low]);
        assert_eq!(walk(&[99, 98, 91, 90, 89, 81, 80]), [High, High, High, Medium, Medium, Medium, Low]);
        assert_eq!(walk(&[100, 10]), [High, Low], "all the way at once");
        assert_eq!(walk(&[85, 99]), [Low, High]);
    }

    #[test]
    fn the_worst_resource_is_named_with_its_value() {
        let (mut pressure, settings) = (Pressure::default(), PressureSettings::default());
        assert_eq!(pressure.trouble(), None);
        pressure.observe(&settings, Resource::Memory, 73);
        let flip = pressure.observe(&settings, Resource::CommitLatency, 12_000).unwrap();
        assert_eq!((flip.from, flip.to), (Level::Low, Level::High));
        assert_eq!(pressure.trouble().unwrap(), "commit_latency 12000 ms is high, low again at 250 ms");
        pressure.observe(&settings, Resource::CommitLatency, 3);
        assert_eq!(pressure.trouble().unwrap(), "memory 73% is medium, low again at 71%");
    }

    #[test]
    fn unordered_thresholds_are_refused() {
        assert_eq!("89/99/90/80".parse::<Thresholds>().unwrap(), Thresholds::DISK);
        assert_eq!(Thresholds::MEMORY.to_string(), "72/75/73/71");
        for bad in ["", "1/2/3", "1/2/3/4/5", "a/b/c/d", "-1/2/3/4"] {
            assert!(matches!(bad.parse::<Thresholds>(), Err(ThresholdsError::Syntax(_))), "{bad}");
        }
        for bad in ["89/89/90/80", "80/99/90/80", "89/99/99/80", "89/99/80/80", "10/20/5/6"] {
            assert!(matches!(bad.parse::<Thresholds>(), Err(ThresholdsError::Order(_))), "{bad}");
        }
    }

    #[test]
    fn every_default_survives_its_encoding() {
        let settings = PressureSettings::default();
        let text = serde_json::to_string(&settings).unwrap();
        assert_eq!(serde_json::from_str::<PressureSettings>(&text).unwrap(), settings);
        assert_eq!(serde_json::from_str::<PressureSettings>("{}").unwrap(), settings);
    }
}
