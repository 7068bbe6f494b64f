//! Writes what `import` found in another mail server as files for `diff -f` and `apply -f`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use posthouse_import::configuration::kinds::{Kind, Objects, SECRETS};

use super::{export, read, write};
use crate::error::{Exit, Failure, code};

/// The first line of each file, by which the next import recognises those of an earlier one.
const MARK: &str = "# Written by posthousectl import.";

/// Writes the files and a report into a directory. Files of an earlier import are replaced. Returns their paths.
///
/// # Errors
/// When the directory has other configuration files, or cannot be written; or when `apply` could not read a file.
pub(crate) fn write_files(directory: &Path, objects: &Objects, report: String) -> Result<Vec<PathBuf>, Failure> {
    let present = if directory.is_dir() { read::toml_files(directory)? } else { Vec::new() };
    for path in &present {
        let text = std::fs::read(path).map_err(|error| Failure::unreadable(path, &error))?;
        if !text.starts_with(MARK.as_bytes()) {
            return Err(Failure::new(
                Exit::Invalid,
                code::FILE,
                format!("{} has other configuration files", directory.display()),
                format!("{} is not from an import, and would be mixed with it", path.display()),
                "choose an empty directory",
            ));
        }
    }
    let mut files = BTreeMap::from([(PathBuf::from("IMPORT.md"), report)]);
    for (file, kind, about) in [
        ("domains.toml", Kind::Domain, ""),
        ("routes.toml", Kind::Route, SECRETS),
        ("aliases.toml", Kind::Alias, ""),
        ("rewrites.toml", Kind::Rewrite, ""),
    ] {
        // An empty table would say that there are none, and apply --prune would delete those of the cluster.
        if objects.keys().any(|(found, _)| *found == kind) {
            files.insert(file.into(), format!("{MARK}\n{about}{}", write::tables(kind, objects)));
        }
    }
    let mut taken = BTreeSet::new();
    for ((_, name), object) in objects.iter().filter(|((kind, _), _)| *kind == Kind::Connector) {
        let path = PathBuf::from("connectors").join(format!("{}.toml", write::file_name(name, &mut taken)));
        files.insert(path, format!("{MARK}\n{}", write::table(Kind::Connector, name, object)));
    }
    let mut read_back = read::Files::default();
    for (path, text) in files.iter().filter(|(_, text)| text.starts_with(MARK)) {
        read_back.add(&path.display().to_string(), directory, text).map_err(|failure| {
            failure.with_fix("nothing was written; correct this value in the export").with_code(code::IMPORT)
        })?;
    }
    export::replace(directory, &files, MARK).map_err(|error| {
        let what = format!("{} cannot be written", directory.display());
        Failure::new(Exit::Invalid, code::FILE, what, error.to_string(), "choose a directory that you may write")
    })?;
    Ok(files.into_keys().map(|file| directory.join(file)).collect())
}
