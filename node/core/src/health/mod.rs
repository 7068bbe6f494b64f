//! Measures what the node needs for its own readiness: disk health and reserved space. Also answers HAProxy's agent
//! checks. `posthouse-policy` decides what the measurements mean.

pub mod agent;
mod ballast;
mod disk;

pub use agent::AgentState;
pub use ballast::Ballast;
pub use disk::{DiskLimits, DiskProbe};
pub use posthouse_policy::health::{
    Check, Facts, Level, Pressure, PressureFlip, PressureSettings, Readiness, Resource, Thresholds, ThresholdsError,
    Weight, assess,
};
