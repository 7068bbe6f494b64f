//! The database of the spool, and the formats of what it stores.

pub(super) mod arrival;
pub(super) mod failed_index;
pub(super) mod id;
pub(super) mod memory;
pub(super) mod reader;
pub(super) mod recent_cache;
pub(super) mod record;
pub(super) mod record_overlay;
pub(super) mod record_scan;
pub(super) mod space;
pub(super) mod store;
pub(super) mod wal_prealloc;
