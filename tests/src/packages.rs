//! Debian packages with the programs of this build.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::faults::netns::run;
use crate::{binary, repository};

/// Variables for `deploy/packages.sh`. With programs that are not optimised, compressing would take minutes, and so
/// would writing and checking all manual pages.
pub fn environment() -> [(&'static str, &'static str); 6] {
    let is_full = crate::dice::is_full();
    [
        ("DPKG_DEB_COMPRESSOR_TYPE", "none"),
        ("GZIP", "-1"),
        ("DEB_BUILD_OPTIONS", "noautodbgsym"),
        ("POSTHOUSE_MAN_PAGES", if is_full { "" } else { "^posthouse-|ctl-(apply|status|connector(-create)?)$" }),
        ("DEBFULLNAME", "Posthouse"),
        ("DEBEMAIL", "posthouse@example.org"),
    ]
}

/// Builds both packages into a directory.
pub fn build(into: &Path) -> Vec<PathBuf> {
    let mut command = Command::new("eatmydata");
    command.arg(repository().join("deploy/packages.sh")).arg("--out").arg(into);
    command.arg("--programs").arg(binary("posthouse").parent().unwrap());
    let output = command.envs(environment()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    packages_in(into)
}

/// Both packages in a directory.
pub fn packages_in(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let packages: Vec<_> = files.filter(|file| file.extension().is_some_and(|ending| ending == "deb")).collect();
    assert_eq!(packages.len(), 2, "{packages:?}");
    packages
}

/// Packs the same files as another version.
pub fn with_version(package: &Path, version: &str, into: &Path) {
    repack(package, into, &format!("sed -i 's/^Version: .*/Version: {version}/' DEBIAN/control"), "none");
}

/// Packs a package anew after a change of its files.
pub fn repack(package: &Path, into: &Path, change: &str, compression: &str) {
    let files = into.join("files");
    let pack = format!("dpkg-deb --root-owner-group -Z{compression} --build . \"$2\"");
    let script = format!("set -e; dpkg-deb --raw-extract \"$0\" \"$1\"; cd \"$1\"; {change}; {pack}");
    let (old, files, new) = (package.to_str().unwrap(), files.to_str().unwrap(), into.to_str().unwrap());
    run("eatmydata", &["sh", "-c", &script, old, files, new]);
    std::fs::remove_dir_all(files).unwrap();
}
