//! Joins the parts of the program `posthouse`. ARCHITECTURE.md has their jobs and rules.
#![forbid(unsafe_code)]

pub mod app;
pub mod sink;
