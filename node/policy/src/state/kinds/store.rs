//! The shapes that a field of the state can have, and the shapes of the names in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::connector::RemoteIpRange;
use crate::secret::secrets_read_by;
use crate::state::{
    AllowlistEntry, ClusterFacts, Entries, LEVEL, ObjectKey, Objects, Settings, SnapshotError, Versioned,
};

/// A field of the state: all objects of one kind.
pub(super) trait Store {
    /// The parts of a key, as a tuple.
    type Name: Name;
    /// An object as disk and snapshots have it.
    type Stored: Serialize + DeserializeOwned;

    /// All names in order.
    fn names(&self) -> impl Iterator<Item = Self::Name>;

    fn stored(&self, name: &Self::Name) -> Option<&Self::Stored>;

    fn store(&mut self, name: Self::Name, stored: Self::Stored) -> Result<(), SnapshotError>;

    /// An object as the history has it. Objects without a revision have no history.
    fn json(&self, _: &Self::Name) -> Option<String> {
        None
    }

    /// The secrets in a [`Self::json`], as they are stored; `None` if it cannot be read.
    fn secrets(_: &str) -> Option<Vec<String>> {
        None
    }

    /// Sets an object from its [`Self::json`], or deletes it.
    fn restore(&mut self, _: &ObjectKey, _: Self::Name, _: Option<&str>, _: u64) -> Result<(), SnapshotError> {
        Err(SnapshotError::Key)
    }
}

impl<K: Ord + Clone, V: Serialize + DeserializeOwned + Clone> Store for Objects<K, V>
where
    (K,): Name,
{
    type Name = (K,);
    type Stored = Versioned<V>;

    fn names(&self) -> impl Iterator<Item = (K,)> {
        self.keys().map(|name| (name.clone(),))
    }

    fn stored(&self, (name,): &(K,)) -> Option<&Versioned<V>> {
        self.get(name)
    }

    fn store(&mut self, (name,): (K,), stored: Versioned<V>) -> Result<(), SnapshotError> {
        Self::make_mut(self).insert(name, stored);
        Ok(())
    }

    fn json(&self, (name,): &(K,)) -> Option<String> {
        self.get(name).map(|found| json(&found.value))
    }

    fn secrets(json: &str) -> Option<Vec<String>> {
        secrets_in::<V>(json)
    }

    fn restore(&mut self, key: &ObjectKey, name: (K,), json: Option<&str>, revision: u64) -> Result<(), SnapshotError> {
        match json {
            Some(json) => Self::make_mut(self).insert(name.0, Versioned { revision, value: parse(key, json)? }),
            None => Self::make_mut(self).remove(&name.0),
        };
        Ok(())
    }
}

/// Records by revision.
impl<V: Serialize + DeserializeOwned> Store for Arc<BTreeMap<u64, Arc<V>>> {
    type Name = (u64,);
    type Stored = Arc<V>;

    fn names(&self) -> impl Iterator<Item = (u64,)> {
        self.keys().map(|revision| (*revision,))
    }

    fn stored(&self, (revision,): &(u64,)) -> Option<&Arc<V>> {
        self.get(revision)
    }

    fn store(&mut self, (revision,): (u64,), stored: Arc<V>) -> Result<(), SnapshotError> {
        Self::make_mut(self).insert(revision, stored);
        Ok(())
    }
}

impl Store for Option<Arc<ClusterFacts>> {
    type Name = ();
    type Stored = ClusterFacts;

    fn names(&self) -> impl Iterator<Item = ()> {
        self.iter().map(|_| ())
    }

    fn stored(&self, (): &()) -> Option<&ClusterFacts> {
        self.as_deref()
    }

    fn store(&mut self, (): (), facts: ClusterFacts) -> Result<(), SnapshotError> {
        if facts.level > LEVEL {
            return Err(SnapshotError::Level { level: facts.level });
        }
        *self = Some(Arc::new(facts));
        Ok(())
    }
}

impl Store for Arc<Settings> {
    type Name = ();
    type Stored = Settings;

    fn names(&self) -> impl Iterator<Item = ()> {
        std::iter::once(())
    }

    fn stored(&self, (): &()) -> Option<&Settings> {
        Some(self)
    }

    fn store(&mut self, (): (), settings: Settings) -> Result<(), SnapshotError> {
        *self = Self::new(settings);
        Ok(())
    }

    fn json(&self, (): &()) -> Option<String> {
        Some(json(&Settings { revision: 0, ..Settings::clone(self) }))
    }

    fn secrets(json: &str) -> Option<Vec<String>> {
        secrets_in::<Settings>(json)
    }

    fn restore(&mut self, key: &ObjectKey, (): (), json: Option<&str>, revision: u64) -> Result<(), SnapshotError> {
        *self = Self::new(self.rolled_back_to(parse(key, json.ok_or(SnapshotError::Key)?)?, revision));
        Ok(())
    }
}

/// The ranges of each connector.
impl Store for Arc<BTreeMap<String, Entries>> {
    type Name = (String, RemoteIpRange);
    type Stored = Versioned<AllowlistEntry>;

    fn names(&self) -> impl Iterator<Item = Self::Name> {
        self.iter().flat_map(|(connector, entries)| entries.keys().map(|range| (connector.clone(), *range)))
    }

    fn stored(&self, (connector, range): &Self::Name) -> Option<&Self::Stored> {
        self.get(connector)?.get(range)
    }

    fn store(&mut self, (connector, range): Self::Name, entry: Self::Stored) -> Result<(), SnapshotError> {
        if entry.value.range != range {
            return Err(SnapshotError::Key);
        }
        Self::make_mut(self).entry(connector).or_default().insert(entry);
        Ok(())
    }

    fn json(&self, name: &Self::Name) -> Option<String> {
        self.stored(name).map(|found| json(&found.value))
    }

    fn secrets(json: &str) -> Option<Vec<String>> {
        secrets_in::<AllowlistEntry>(json)
    }

    fn restore(
        &mut self,
        key: &ObjectKey,
        (connector, range): Self::Name,
        json: Option<&str>,
        revision: u64,
    ) -> Result<(), SnapshotError> {
        let lists = Self::make_mut(self);
        let entries = lists.entry(connector.clone()).or_default();
        match json {
            Some(json) => drop(entries.insert(Versioned { revision, value: parse(key, json)? })),
            None => drop(entries.remove(&range)),
        }
        if entries.is_empty() {
            lists.remove(&connector);
        }
        Ok(())
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("objects have string keys only")
}

fn secrets_in<T: DeserializeOwned>(json: &str) -> Option<Vec<String>> {
    secrets_read_by(|| serde_json::from_str::<T>(json))
}

fn parse<T: DeserializeOwned>(key: &ObjectKey, json: &str) -> Result<T, SnapshotError> {
    serde_json::from_str(json).map_err(|source| SnapshotError::Value { key: key.clone(), source })
}

/// What follows the kind in a key.
pub(super) trait Name: Sized {
    /// For people.
    fn text(self) -> String;

    /// As it is stored.
    fn bytes(self) -> Vec<u8> {
        self.text().into_bytes()
    }

    fn parse(bytes: &[u8]) -> Option<Self>;
}

impl Name for () {
    fn text(self) -> String {
        String::new()
    }

    fn parse(_: &[u8]) -> Option<Self> {
        Some(())
    }
}

impl Name for (String,) {
    fn text(self) -> String {
        self.0
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        Some((str::from_utf8(bytes).ok()?.to_owned(),))
    }
}

impl Name for (u64,) {
    fn text(self) -> String {
        self.0.to_string()
    }

    fn bytes(self) -> Vec<u8> {
        self.0.to_be_bytes().to_vec()
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        Some((u64::from_be_bytes(bytes.try_into().ok()?),))
    }
}

impl Name for (String, RemoteIpRange) {
    fn text(self) -> String {
        format!("{}/{}", self.0, self.1)
    }

    // Connector names have no control characters, so NUL separates the parts.
    fn bytes(self) -> Vec<u8> {
        format!("{}\0{}", self.0, self.1).into_bytes()
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (connector, range) = str::from_utf8(bytes).ok()?.split_once('\0')?;
        Some((connector.to_owned(), range.parse().ok()?))
    }
}
