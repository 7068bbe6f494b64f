//! Iterators. Each reads the content from the moment of its creation, and stops at a value that cannot be read.

use std::marker::PhantomData;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use crate::stored::Family;
use crate::{Error, ReadOptions};

#[derive(Clone, Copy, Debug)]
pub enum Direction {
    Forward,
    Reverse,
}

#[derive(Clone, Copy, Debug)]
pub enum IteratorMode<'a> {
    Start,
    End,
    From(&'a [u8], Direction),
}

/// A key and its value.
type Item = (Vec<u8>, Vec<u8>);

pub struct DBRawIteratorWithThreadMode<'a, D> {
    /// An error if the drive reads nothing.
    family: Result<Arc<Family>, Error>,
    options: ReadOptions,
    item: Result<Option<Item>, Error>,
    db: PhantomData<&'a D>,
}

impl<D> DBRawIteratorWithThreadMode<'_, D> {
    pub(crate) fn new(family: Result<Arc<Family>, Error>, options: ReadOptions) -> Self {
        Self { family, options, item: Ok(None), db: PhantomData }
    }

    pub fn seek_to_first(&mut self) {
        self.go(Unbounded, Direction::Forward);
    }

    pub fn seek(&mut self, key: impl AsRef<[u8]>) {
        self.go(Included(key.as_ref()), Direction::Forward);
    }

    pub fn next(&mut self) {
        self.step(Direction::Forward);
    }

    pub fn item(&self) -> Option<(&[u8], &[u8])> {
        self.item.as_ref().ok()?.as_ref().map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.item().map(|(key, _)| key)
    }

    pub fn value(&self) -> Option<&[u8]> {
        self.item().map(|(_, value)| value)
    }

    pub fn status(&self) -> Result<(), Error> {
        self.item.as_ref().map(drop).map_err(Clone::clone)
    }

    fn step(&mut self, direction: Direction) {
        if let Some(key) = self.key().map(<[u8]>::to_vec) {
            self.go(Excluded(&key), direction);
        }
    }

    /// Goes to the first key within the bounds from `start` on.
    fn go(&mut self, start: Bound<&[u8]>, direction: Direction) {
        let ReadOptions { lower_bound, upper_bound, ignores_checksums } = &self.options;
        let is_above = |key: &Vec<u8>| lower_bound.as_ref().is_none_or(|lower| key >= lower);
        let is_below = |key: &Vec<u8>| upper_bound.as_ref().is_none_or(|upper| key < upper);
        self.item = self.family.as_ref().map_err(Clone::clone).and_then(|family| {
            let found = match direction {
                Direction::Forward => family.range::<[u8], _>((start, Unbounded)).find(|(key, _)| is_above(key)),
                Direction::Reverse => family.range::<[u8], _>((Unbounded, start)).rfind(|(key, _)| is_below(key)),
            };
            let found = found.filter(|(key, _)| is_above(key) && is_below(key));
            found.map(|(key, value)| Ok((key.clone(), value.read(*ignores_checksums)?))).transpose()
        });
    }
}

pub struct DBIterator<'a, D> {
    raw: DBRawIteratorWithThreadMode<'a, D>,
    direction: Direction,
}

impl<'a, D> DBIterator<'a, D> {
    pub(crate) fn new(mut raw: DBRawIteratorWithThreadMode<'a, D>, mode: IteratorMode<'_>) -> Self {
        let (start, direction) = match mode {
            IteratorMode::Start => (Unbounded, Direction::Forward),
            IteratorMode::End => (Unbounded, Direction::Reverse),
            IteratorMode::From(key, direction) => (Included(key), direction),
        };
        raw.go(start, direction);
        Self { raw, direction }
    }
}

impl<D> Iterator for DBIterator<'_, D> {
    type Item = Result<(Box<[u8]>, Box<[u8]>), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = self.raw.item().map(|(key, value)| Ok((key.into(), value.into())));
        if item.is_none() {
            return std::mem::replace(&mut self.raw.item, Ok(None)).err().map(Err);
        }
        self.raw.step(self.direction);
        item
    }
}
