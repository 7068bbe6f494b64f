//! The replicated state and the decisions based on it: receive connectors, credentials, routes and node health. Pure:
//! no I/O, no clock. The same input gives the same result on every node.
#![forbid(unsafe_code)]

pub mod address;
pub mod advice;
pub mod backup;
pub mod connector;
pub mod credential;
pub mod formation;
pub mod health;
pub mod limits;
#[cfg(test)]
#[path = "../../../tests/src/needs.rs"]
mod needs;
pub mod release;
pub mod route;
pub mod secret;
pub mod setting;
pub mod shadow;
#[cfg(test)]
#[path = "../../../tests/src/shells.rs"]
mod shells;
pub mod state;
