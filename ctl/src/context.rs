//! Contexts: the addresses of a cluster, its CA, and the administrator's certificate and key. They are in one file,
//! `contexts.toml`, which is refused when other users may read it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use posthouse_policy::advice::command;
use posthouse_runtime::durable_file::Access;
use posthouse_runtime::text_file;
use serde::{Deserialize, Serialize};

use crate::error::{Exit, Failure, code, nearest};
use crate::output;

const FILE_NAME: &str = "contexts.toml";
const LOCK_NAME: &str = "contexts.lock";
/// Largest context file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Access to one cluster.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    /// Name of the cluster.
    #[serde(default)]
    pub(crate) cluster: String,
    /// `host:port`, or `unix:/path`, as given; tried first.
    #[serde(default)]
    pub(crate) endpoints: Vec<String>,
    /// `host:port` of the members, updated by `status`; tried when no endpoint answers.
    #[serde(default)]
    pub(crate) members: Vec<String>,
    /// The cluster's CA, PEM. No other CA is trusted.
    #[serde(default)]
    pub(crate) ca: String,
    /// The administrator's certificate, PEM.
    #[serde(default)]
    pub(crate) cert: String,
    /// Its private key, PEM.
    #[serde(default)]
    pub(crate) key: String,
    /// A token instead of the certificate.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) token: String,
}

/// The file.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contexts {
    /// The context that is used without `--context`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, Context>,
}

impl Contexts {
    /// The file that gives another person or a script access to one cluster.
    pub(crate) fn with_one(name: &str, context: Context) -> Self {
        Self { current: None, contexts: BTreeMap::from([(name.to_owned(), context)]) }
    }

    pub(crate) fn to_text(&self) -> Result<String, Failure> {
        toml::to_string(self).map_err(|error| {
            Failure::new(Exit::Other, code::CONTEXT_FILE, "the context cannot be written", error.to_string(), "")
        })
    }
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Contexts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Contexts").field("current", &self.current).finish_non_exhaustive()
    }
}

/// The place of the context file.
#[derive(Clone, Debug)]
pub(crate) struct ContextStore {
    dir: PathBuf,
}

impl ContextStore {
    /// The file in the directory `named`, or in `posthouse` below the XDG configuration directory.
    ///
    /// # Errors
    /// When there is neither, because `HOME` is not set.
    pub(crate) fn locate(named: Option<&Path>) -> Result<Self, Failure> {
        if let Some(dir) = named {
            return Ok(Self { dir: dir.to_owned() });
        }
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        // XDG Base Directory Specification: relative paths are ignored.
        let base = variable("XDG_CONFIG_HOME")
            .filter(|path| path.is_absolute())
            .or_else(|| variable("HOME").map(|home| home.join(".config")));
        match base {
            Some(base) => Ok(Self { dir: base.join("posthouse") }),
            None => Err(Failure::new(
                Exit::Invalid,
                code::CONTEXT_FILE,
                "the directory of the context file is unknown",
                "neither XDG_CONFIG_HOME nor HOME is set",
                "--config-dir DIR",
            )),
        }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.join(FILE_NAME)
    }

    /// Reads the file; if it does not exist, there are no contexts.
    ///
    /// # Errors
    /// When it cannot be read or parsed, or other users may read it.
    pub(crate) fn load(&self) -> Result<Contexts, Failure> {
        let path = self.path();
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contexts::default()),
            Err(error) => return Err(unusable(&path, &error)),
        };
        let metadata = file.metadata().map_err(|error| unusable(&path, &error))?;
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(Failure::new(
                Exit::Invalid,
                code::CONTEXT_FILE,
                format!("{} is refused", path.display()),
                format!("it has private keys, and with mode {mode:04o} other users may read or change it"),
                format!("{}; if others may have read it, create new keys", command!("chmod 600", path.display())),
            ));
        }
        let text = text_file::read_toml_from(file, FILE_BYTES_MAX).map_err(|error| unusable(&path, &error))?;
        toml::from_str(&text).map_err(|error| {
            // toml's own text quotes the line, which may be a private key.
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            Failure::new(
                Exit::Invalid,
                code::CONTEXT_FILE,
                format!("{} cannot be read", path.display()),
                format!("line {}: {}", before.matches('\n').count() + 1, error.message()),
                "correct it, or remove it and create the contexts again",
            )
        })
    }

    /// Reads, changes and replaces the file under a lock.
    ///
    /// # Errors
    /// When the file cannot be read or written, or `change` refuses.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Contexts) -> Result<T, Failure>) -> Result<T, Failure> {
        let path = self.path();
        let lock = self.lock().map_err(|error| unwritable(&path, &error))?;
        let before = self.load()?;
        let mut contexts = before.clone();
        let answer = change(&mut contexts)?;
        if contexts != before {
            let text = toml::to_string_pretty(&contexts).map_err(|error| unwritable(&path, &error))?;
            output::file::replace(&self.path(), Access::Owner, text.as_bytes())
                .map_err(|error| unwritable(&path, &error))?;
        }
        drop(lock);
        Ok(answer)
    }

    fn lock(&self) -> io::Result<File> {
        output::file::create_dir_all(&self.dir, Access::Owner)?;
        let lock = output::file::open(&self.dir.join(LOCK_NAME), File::options().write(true).mode(0o600))?;
        lock.lock()?;
        Ok(lock)
    }
}

impl Contexts {
    /// The context `named`, else the current one, if there is one.
    ///
    /// # Errors
    /// When it does not exist.
    pub(crate) fn choose(&self, named: Option<&str>) -> Result<Option<(&str, &Context)>, Failure> {
        let Some(name) = named.or(self.current.as_deref()) else { return Ok(None) };
        match self.contexts.get_key_value(name) {
            Some((name, context)) => Ok(Some((name, context))),
            None => Err(self.not_found(name)),
        }
    }

    /// The error when the context `name` does not exist.
    pub(crate) fn not_found(&self, name: &str) -> Failure {
        Failure::new(
            Exit::NotFound,
            code::CONTEXT_MISSING,
            format!("context \"{name}\" not found"),
            "the context file has no context of that name",
            "posthousectl context list",
        )
        .with_suggestion(nearest(name, self.contexts.keys().map(String::as_str)))
    }
}

fn unusable(path: &Path, error: &io::Error) -> Failure {
    let message = format!("{} cannot be read", path.display());
    Failure::new(Exit::Invalid, code::CONTEXT_FILE, message, error.to_string(), "check the file and its directory")
}

fn unwritable(path: &Path, error: &dyn std::error::Error) -> Failure {
    let message = format!("{} cannot be written", path.display());
    Failure::new(Exit::Other, code::CONTEXT_FILE, message, error.to_string(), "use another directory: --config-dir DIR")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;

    fn store(dir: &Path) -> ContextStore {
        ContextStore::locate(Some(&dir.join("deeper"))).unwrap()
    }

    fn add(store: &ContextStore, name: &str) {
        let context = Context { endpoints: vec!["127.0.0.1:7101".into()], key: "secret".into(), ..Context::default() };
        store
            .update(|contexts| {
                contexts.contexts.insert(name.into(), context);
                contexts.current = Some(name.into());
                Ok(())
            })
            .unwrap();
    }

    #[test]
    fn a_written_file_is_private_and_reads_back() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        assert_eq!(store.load().unwrap(), Contexts::default());
        add(&store, "one");
        add(&store, "two");
        let mode = fs::metadata(store.path()).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o600);
        assert_eq!(fs::metadata(&store.dir).unwrap().permissions().mode() & 0o777, 0o700);
        let contexts = store.load().unwrap();
        assert_eq!(contexts.contexts.len(), 2);
        assert_eq!(contexts.choose(None).unwrap().unwrap().0, "two");
        assert_eq!(contexts.choose(Some("one")).unwrap().unwrap().1.key, "secret");
    }

    #[test]
    fn a_file_that_others_may_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        add(&store, "one");
        for mode in [0o640, 0o604, 0o620] {
            fs::set_permissions(store.path(), fs::Permissions::from_mode(mode)).unwrap();
            let failure = store.load().unwrap_err();
            assert_eq!(failure.exit_code(), Exit::Invalid as u8, "{mode:o}");
        }
    }

    #[test]
    fn an_unknown_context_is_not_found_and_a_near_one_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        add(&store, "production");
        let failure = store.load().unwrap().choose(Some("prodction")).map(|_| ()).unwrap_err();
        assert_eq!(failure.exit_code(), Exit::NotFound as u8);
        assert!(failure.render(output::Format::Table).contains("did you mean \"production\"?"));
    }

    #[test]
    fn a_refused_change_leaves_the_file_alone() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        add(&store, "one");
        let before = fs::read(store.path()).unwrap();
        let refused = store.update(|contexts| -> Result<(), Failure> {
            contexts.contexts.clear();
            Err(contexts.not_found("x"))
        });
        assert!(refused.is_err());
        assert_eq!(fs::read(store.path()).unwrap(), before);
    }

    #[test]
    fn a_damaged_file_is_named_with_its_line() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        add(&store, "one");
        fs::write(store.path(), "current = \"x\"\n[contexts.x]\nkey = 7 # s3cret\n").unwrap();
        let failure = store.load().unwrap_err();
        assert_eq!(failure.exit_code(), Exit::Invalid as u8);
        let text = failure.render(output::Format::Table);
        assert!(text.contains("line 3") && !text.contains("s3cret"), "{text}");
    }
}
