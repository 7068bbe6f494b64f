//! Devices: their list, one device, its card, and the checks before it is allowed.

pub(crate) mod allow;
pub(crate) mod card;
pub(crate) mod device;
pub(crate) mod devices;
pub(crate) mod server;
