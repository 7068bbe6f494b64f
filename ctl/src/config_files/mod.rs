//! The configuration of a cluster as files: what `export` writes, `diff -f` compares and `apply -f` makes.
//!
//! Files and cluster become the objects of [`posthouse_import::configuration`]. `read` and `write` are the files, and
//! `cluster` is the cluster.

pub(crate) mod apply;
mod cluster;
pub(crate) mod export;
pub(crate) mod imported;
mod read;
pub(crate) mod restored;
mod secrets;
mod shortcuts;
mod show;
mod size;
#[cfg(test)]
mod tests;
mod trial;
mod trial_period;
mod write;
