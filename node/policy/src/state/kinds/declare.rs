//! The macro that declares the kinds of objects, and what other crates read of a row.

use std::fmt;

use super::{ObjectKey, ObjectKind};
use crate::setting::{Record, Setting};

/// Declares [`ObjectKind`], [`ObjectKey`] and [`ClusterState`](super::ClusterState) with a field for each row.
///
/// - `BYTE Kind(name: Type) in field: Store => row` is the first byte of the key, its other parts, the field of the
///   state, and a [`Row`].
/// - `, rules in module { PutChange.field, DeleteChange }` is for a kind whose objects have a name and are put and
///   deleted as a whole. The module has `put`, `delete`, and `delete_orphans` for the end of a rollback. Such objects
///   can be restored from a backup.
/// - `, secrets in function { Secret(names) field = "purpose" }` are its sealed secrets, as variants of
///   [`SecretName`](super::SecretName) and [`Resealed`](super::Resealed). The function finds them in the objects.
macro_rules! kinds {
    ($(
        $(#[$doc:meta])*
        $byte:literal $kind:ident $(($($part:ident: $type:ty),+))? in $field:ident: $store:ty => $row:expr
        $(, rules in $rules:ident { $put:ident.$object:ident, $delete:ident })?
        $(, secrets in $holders:path { $($secret:ident($($name:ident),*) $sealed:ident = $purpose:literal),+ })?;
    )+) => {
        use self::store::{Name, Store};
        use super::apply::Done;
        use super::snapshot::{decode, encode};
        use super::{Change, Command, Refusal, SealedSecret, SnapshotError, StateDigest};

        /// The replicated state of the cluster. Cloning is cheap: collections are shared until changed.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct ClusterState {
            $($(#[$doc])* pub $field: $store,)+
            /// Hash of all objects, updated with each change, to compare nodes.
            pub digest: StateDigest,
        }

        /// A kind of object.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ObjectKind {
            $($(#[$doc])* $kind,)+
        }

        /// The key of an object in the state. History records store keys, in this order.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        pub enum ObjectKey {
            $($kind $(($($type),+))?,)+
        }

        impl ObjectKind {
            /// In the order of their keys.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// The stored forms of the secrets in an [object's JSON](ClusterState::object_json), found by their types.
            /// `None` if the JSON is not of this kind.
            #[must_use]
            pub fn secrets_in(self, json: &str) -> Option<Vec<String>> {
                match self { $(Self::$kind => <$store as Store>::secrets(json),)+ }
            }

            fn byte(self) -> u8 {
                match self { $(Self::$kind => $byte,)+ }
            }

            fn row(self) -> declare::Row {
                match self { $(Self::$kind => $row,)+ }
            }
        }

        impl ObjectKey {
            #[must_use]
            pub fn kind(&self) -> ObjectKind {
                match self { $(Self::$kind { .. } => ObjectKind::$kind,)+ }
            }

            /// The name within its kind; empty for the only object of a kind.
            #[must_use]
            pub fn name(&self) -> String {
                match self { $(Self::$kind $(($($part),+))? => ($($($part.to_owned(),)+)?).text(),)+ }
            }

            /// Encodes the key: a kind byte, then the name. Unique, and sorted by kind.
            #[must_use]
            pub fn to_bytes(&self) -> Vec<u8> {
                let name = match self { $(Self::$kind $(($($part),+))? => ($($($part.to_owned(),)+)?).bytes(),)+ };
                [&[self.kind().byte()][..], &name].concat()
            }

            /// Decodes a key.
            ///
            /// # Errors
            /// [`SnapshotError::Key`] if the bytes are not a key.
            pub fn from_bytes(bytes: &[u8]) -> Result<Self, SnapshotError> {
                let key = match bytes.split_first() {
                    $(Some(($byte, name)) => Name::parse(name).map(|($($($part,)+)?)| Self::$kind $(($($part),+))?),)+
                    _ => None,
                };
                key.ok_or(SnapshotError::Key)
            }
        }

        impl ClusterState {
            /// The keys of all objects of a kind, in order.
            #[must_use]
            pub fn keys_of(&self, kind: ObjectKind) -> Vec<ObjectKey> {
                match kind {
                    $(ObjectKind::$kind => {
                        self.$field.names().map(|($($($part,)+)?)| ObjectKey::$kind $(($($part),+))?).collect()
                    })+
                }
            }

            /// Encodes one object; `None` if it does not exist.
            #[must_use]
            pub fn encode_object(&self, key: &ObjectKey) -> Option<Vec<u8>> {
                match key {
                    $(ObjectKey::$kind $(($($part),+))? => {
                        self.$field.stored(&($($($part.to_owned(),)+)?)).map(encode)
                    })+
                }
            }

            /// Puts an encoded object in its place. The digest stays as it is.
            pub(super) fn decode_object(&mut self, key: &ObjectKey, value: &[u8]) -> Result<(), SnapshotError> {
                match key {
                    $(ObjectKey::$kind $(($($part),+))? => {
                        self.$field.store(($($($part.to_owned(),)+)?), decode(key, value)?)
                    })+
                }
            }

            /// The JSON of one object without its revision; `None` if it does not exist, or its kind has no history.
            #[must_use]
            pub fn object_json(&self, key: &ObjectKey) -> Option<String> {
                match key {
                    _ if !key.kind().has_history() => None,
                    $(ObjectKey::$kind $(($($part),+))? => self.$field.json(&($($($part.to_owned(),)+)?)),)+
                }
            }

            /// Sets an object from the JSON in the history, or deletes it.
            pub(super) fn restore_json(
                &mut self,
                key: &ObjectKey,
                json: Option<&str>,
                revision: u64,
            ) -> Result<(), SnapshotError> {
                match key {
                    _ if !key.kind().has_history() => Err(SnapshotError::Key),
                    $(ObjectKey::$kind $(($($part),+))? => {
                        self.$field.restore(key, ($($($part.to_owned(),)+)?), json, revision)
                    })+
                }
            }

            /// The change that puts this object into another state; `None` unless its row names its rules.
            #[must_use]
            pub fn put_change(&self, key: &ObjectKey, create: bool) -> Option<Change> {
                match key {
                    $($(ObjectKey::$kind(name) => {
                        Some(Change::$put { create, $object: (*self.$field.get(name)?.value).clone().into() })
                    })?)+
                    _ => None,
                }
            }
        }

        /// Which secret of which object.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum SecretName<'a> {
            $($($($secret { $($name: &'a str),* },)+)?)+
        }

        /// A secret that was sealed again, as the Raft log has it.
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Resealed {
            $($($($secret { $($name: String,)* $sealed: SealedSecret },)+)?)+
        }

        impl SecretName<'_> {
            /// The associated data for sealing the secret, so that it cannot be used in place of another secret.
            #[must_use]
            pub fn context(self) -> String {
                match self { $($($(Self::$secret { $($name),* } => [$purpose $(, $name)*].join(":"),)+)?)+ }
            }

            fn with(self, sealed: SealedSecret) -> Resealed {
                match self {
                    $($($(Self::$secret { $($name),* } => {
                        Resealed::$secret { $($name: $name.to_owned(),)* $sealed: sealed }
                    })+)?)+
                }
            }
        }

        impl Resealed {
            pub(super) fn parts(&self) -> (SecretName<'_>, &SealedSecret) {
                match self {
                    $($($(Self::$secret { $($name,)* $sealed } => (SecretName::$secret { $($name),* }, $sealed),)+)?)+
                }
            }
        }

        /// The objects of all kinds that have secrets.
        pub(super) fn holders(state: &mut ClusterState) -> Vec<secrets::Holder<'_>> {
            [$($($holders(&mut state.$field),)?)+].into_iter().flatten().collect()
        }

        /// The pattern of the changes that rows name.
        macro_rules! changes_of_rows {
            () => { $($(| Change::$put { .. } | Change::$delete { .. })?)+ };
        }
        pub(super) use changes_of_rows;

        /// Makes a change that matches `changes_of_rows!()`.
        pub(super) fn run(state: &mut ClusterState, command: &Command, revision: u64) -> Result<Done, Refusal> {
            match &command.change {
                $($(
                    Change::$put { create, $object } => $rules::put(state, command, revision, *create, $object),
                    Change::$delete { name } => $rules::delete(state, command, name),
                )?)+
                _ => unreachable!("the caller has matched changes_of_rows!()"),
            }
        }

        /// Deletes what belongs to objects that a rollback has deleted.
        pub(super) fn delete_orphans(state: &mut ClusterState, done: &mut Done) {
            $($($rules::delete_orphans(state, done);)?)+
        }
    };
}

pub(super) use kinds;

/// The columns of a row that are plain data. [`ObjectKind`] has a method for each.
pub(super) struct Row {
    word: &'static str,
    has_history: bool,
    title: Option<&'static str>,
    settings: fn() -> Vec<&'static Setting>,
}

pub(super) fn row(word: &'static str) -> Row {
    Row { word, has_history: false, title: None, settings: Vec::new }
}

impl Row {
    /// The history keeps earlier versions. Not for what can be revoked: a rollback would undo the revocation.
    pub(super) fn history(self) -> Self {
        Self { has_history: true, ..self }
    }

    /// The objects have the table of settings `R`.
    pub(super) fn table<R: Record>(self, title: &'static str) -> Self {
        Self { title: Some(title), settings: || R::settings().collect(), ..self }
    }
}

impl ObjectKind {
    /// The kind with this [`Self::word`].
    #[must_use]
    pub fn find(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.word() == word)
    }

    /// Its name in `--object KIND/NAME`, in configuration files and in the audit log.
    #[must_use]
    pub fn word(self) -> &'static str {
        self.row().word
    }

    /// Whether the history keeps its objects, so that their changes can be undone and rolled back.
    #[must_use]
    pub fn has_history(self) -> bool {
        self.row().has_history
    }

    /// The heading of its table of settings; `None` if it has no table.
    #[must_use]
    pub fn title(self) -> Option<&'static str> {
        self.row().title
    }

    /// The rows of its table of settings.
    #[must_use]
    pub fn settings(self) -> Vec<&'static Setting> {
        (self.row().settings)()
    }
}

/// `connector/scanners`, or `settings`.
impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name().as_str() {
            "" => f.write_str(self.kind().word()),
            name => write!(f, "{}/{name}", self.kind().word()),
        }
    }
}
