//! The replicated state and the decisions based on it: receive connectors, credentials, routes and node health. Pure:
//! no I/O, no clock. The same input gives the same result on every node.
#![forbid(unsafe_code)]

pub mod address;
pub mod backup;
pub mod connector;
pub mod credential;
pub mod formation;
pub mod health;
pub mod limits;
pub mod route;
pub mod setting;
pub mod shadow;
pub mod state;
