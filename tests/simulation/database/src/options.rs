//! Options. Bounds, checksums and syncs have an effect; the others tune files that do not exist here.

use crate::Error;

/// Defines a type whose setters do nothing.
macro_rules! without_effect {
    ($name:ident: $($setter:ident($($value:ty)?)),*) => {
        impl $name {
            $(pub fn $setter(&mut self $(, _: $value)?) {})*
        }
    };
}

#[derive(Clone, Default)]
pub struct Options(());

impl Options {
    pub fn get_options_from_string(&mut self, _: &str) -> Result<Self, Error> {
        Ok(Self(()))
    }
}

without_effect!(Options:
    create_if_missing(bool), create_missing_column_families(bool), set_allow_concurrent_memtable_write(bool),
    set_atomic_flush(bool), set_blob_compression_type(DBCompressionType), set_blob_gc_age_cutoff(f64),
    set_block_based_table_factory(&BlockBasedOptions), set_compression_type(DBCompressionType),
    set_disable_auto_compactions(bool), set_enable_blob_files(bool), set_enable_blob_gc(bool),
    set_keep_log_file_num(usize), set_log_level(LogLevel), set_max_background_jobs(i32), set_max_compaction_bytes(u64),
    set_max_log_file_size(usize), set_max_open_files(i32), set_max_total_wal_size(u64),
    set_max_write_buffer_number(i32), set_min_blob_size(u64), set_min_level_to_compress(i32), set_paranoid_checks(bool),
    set_recycle_log_file_num(usize), set_stats_dump_period_sec(u32), set_target_file_size_base(u64),
    set_wal_bytes_per_sync(u64), set_wal_recovery_mode(DBRecoveryMode), set_writable_file_max_buffer_size(u64),
    set_write_buffer_size(usize)
);

#[derive(Default)]
pub struct BlockBasedOptions(());
without_effect!(BlockBasedOptions: disable_cache(), set_block_cache(&Cache), set_block_size(usize));

#[derive(Default)]
pub struct CompactOptions(());
without_effect!(CompactOptions: set_exclusive_manual_compaction(bool));

#[derive(Default)]
pub struct IngestExternalFileOptions(());
without_effect!(IngestExternalFileOptions:
    set_allow_global_seqno(bool), set_move_files(bool), set_snapshot_consistency(bool)
);

#[derive(Default)]
pub struct ReadOptions {
    pub(crate) lower_bound: Option<Vec<u8>>,
    pub(crate) upper_bound: Option<Vec<u8>>,
    pub(crate) ignores_checksums: bool,
}
without_effect!(ReadOptions: fill_cache(bool), set_max_skippable_internal_keys(u64), set_readahead_size(usize));

impl ReadOptions {
    pub fn set_iterate_lower_bound(&mut self, key: impl Into<Vec<u8>>) {
        self.lower_bound = Some(key.into());
    }

    pub fn set_iterate_upper_bound(&mut self, key: impl Into<Vec<u8>>) {
        self.upper_bound = Some(key.into());
    }

    pub fn set_verify_checksums(&mut self, verifies: bool) {
        self.ignores_checksums = !verifies;
    }
}

#[derive(Default)]
pub struct WriteOptions {
    pub(crate) sync: bool,
}

impl WriteOptions {
    pub fn set_sync(&mut self, sync: bool) {
        self.sync = sync;
    }
}

pub struct ColumnFamilyDescriptor(String);

impl ColumnFamilyDescriptor {
    pub fn new(name: impl Into<String>, _: Options) -> Self {
        Self(name.into())
    }

    pub fn name(&self) -> &str {
        &self.0
    }
}

pub struct Cache;

impl Cache {
    pub fn new_lru_cache(_: usize) -> Self {
        Self
    }
}

pub enum DBCompressionType {
    None,
    Lz4,
}

pub enum DBRecoveryMode {
    PointInTime,
}

pub enum LogLevel {
    Warn,
}
