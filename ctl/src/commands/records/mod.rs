//! Commands that read the records of the cluster.

pub(crate) mod audit;
pub(crate) mod device;
pub(crate) mod report;
