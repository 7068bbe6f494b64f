//! Commands that read the records of the cluster.

pub(crate) mod device;
