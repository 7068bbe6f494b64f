//! Changes that are written together: batches, and table files that are ingested.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use posthouse_simulated_machine::lock;

use crate::db::Handle;
use crate::stored::{Change, Value};
use crate::{DEFAULT_COLUMN_FAMILY_NAME, Error, Options};

const PUT: u8 = 0;
const DELETE: u8 = 1;
const DELETE_RANGE: u8 = 2;

/// Each change is four fields with their lengths: kind, family, key, and the value or the end of the range.
#[derive(Default)]
pub struct WriteBatch(Vec<u8>);

impl WriteBatch {
    pub fn with_capacity_bytes(_: usize) -> Self {
        Self::default()
    }

    pub fn from_data(data: &[u8]) -> Self {
        Self(data.to_vec())
    }

    pub fn data(&self) -> &[u8] {
        &self.0
    }

    pub fn len(&self) -> usize {
        self.fields().count() / 4
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn size_in_bytes(&self) -> usize {
        self.0.len()
    }

    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.add(PUT, DEFAULT_COLUMN_FAMILY_NAME, key.as_ref(), value.as_ref());
    }

    pub fn put_cf(&mut self, family: &Handle<'_>, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.add(PUT, family.name, key.as_ref(), value.as_ref());
    }

    pub fn put_log_data(&mut self, _: impl AsRef<[u8]>) {}

    pub fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.add(DELETE, DEFAULT_COLUMN_FAMILY_NAME, key.as_ref(), &[]);
    }

    pub fn delete_cf(&mut self, family: &Handle<'_>, key: impl AsRef<[u8]>) {
        self.add(DELETE, family.name, key.as_ref(), &[]);
    }

    pub fn delete_range_cf<K: AsRef<[u8]>>(&mut self, family: &Handle<'_>, from: K, to: K) {
        self.add(DELETE_RANGE, family.name, from.as_ref(), to.as_ref());
    }

    fn add(&mut self, kind: u8, family: &str, key: &[u8], value: &[u8]) {
        for field in [&[kind], family.as_bytes(), key, value] {
            self.0.extend(field.len().to_le_bytes());
            self.0.extend(field);
        }
    }

    fn fields(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let (field, after) = after.split_at_checked(usize::from_le_bytes(*length))?;
            rest = after;
            Some(field)
        })
    }

    pub(crate) fn changes(&self) -> Vec<Change> {
        let fields: Vec<&[u8]> = self.fields().collect();
        let change = |[kind, family, key, value]: &[&[u8]; 4]| Change {
            family: String::from_utf8_lossy(family).into_owned(),
            key: key.to_vec(),
            value: (*kind == [PUT]).then(|| Arc::new(Value::new(value))),
            until: (*kind == [DELETE_RANGE]).then(|| value.to_vec()),
        };
        fields.as_chunks().0.iter().map(change).collect()
    }
}

/// Writes a batch to a real file.
pub struct SstFileWriter<'a> {
    path: Mutex<PathBuf>,
    batch: WriteBatch,
    options: PhantomData<&'a ()>,
}

impl SstFileWriter<'_> {
    pub fn create(_: &Options) -> Self {
        Self { path: Mutex::default(), batch: WriteBatch::default(), options: PhantomData }
    }

    pub fn open(&self, path: impl AsRef<Path>) -> Result<(), Error> {
        path.as_ref().clone_into(&mut lock(&self.path));
        std::fs::write(path, "").map_err(Error::io)
    }

    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.batch.put(key, value);
        Ok(())
    }

    pub fn finish(&mut self) -> Result<(), Error> {
        std::fs::write(&*lock(&self.path), self.batch.data()).map_err(Error::io)
    }
}
