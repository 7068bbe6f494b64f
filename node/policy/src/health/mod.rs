//! Decides whether a node should get new connections, and why. Losing the quorum never makes a node unready, because it
//! can still relay mail.

mod large_clients;
mod pressure;
mod readiness;

pub use large_clients::{Room, Tally};
pub use pressure::{Level, Pressure, PressureFlip, PressureSettings, Resource, Thresholds, ThresholdsError};
pub use readiness::{Check, Facts, Readiness, Weight, assess};
