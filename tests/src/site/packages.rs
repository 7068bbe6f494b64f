//! Debian packages with the programs of this build.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::faults::netns::run;
use crate::tools::cache;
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

/// Both packages. Tests share them until a program or a file of `deploy` changes.
pub fn built() -> Vec<PathBuf> {
    stored(build)
}

/// Saves later tests the build. These packages must have the same programs and files.
pub fn share(packages: &[PathBuf]) {
    stored(|into| {
        for package in packages {
            std::fs::copy(package, into.join(package.file_name().unwrap())).unwrap();
        }
    });
}

fn stored(make: impl FnOnce(&Path)) -> Vec<PathBuf> {
    let store = cache().join("posthouse-test-packages");
    std::fs::create_dir_all(&store).unwrap();
    let lock = File::open(&store).unwrap();
    lock.lock().unwrap();

    let inputs = [binary("posthouse"), binary("posthousectl"), repository().join("deploy")];
    let [node, ctl, deploy] = inputs.each_ref().map(|path| path.to_str().unwrap());
    let digest = run("sh", &["-c", "find \"$@\" -type f -printf '%f %s %T@' | sha256sum", "sh", node, ctl, deploy]);
    let dir = store.join(&digest[..12]);
    if !dir.exists() {
        // Another run may still use the packages of the last hour.
        let prune = "find \"$0\" -mindepth 1 -maxdepth 1 -mmin +60 -exec rm -r {} +";
        run("sh", &["-c", prune, store.to_str().unwrap()]);
        let new = tempfile::tempdir_in(&store).unwrap();
        make(new.path());
        std::fs::rename(new.path(), &dir).unwrap();
    }
    run("touch", &[dir.to_str().unwrap()]);
    packages_in(&dir)
}

fn build(into: &Path) {
    let mut command = Command::new("eatmydata");
    command.arg(repository().join("deploy/packages.sh")).arg("--out").arg(into);
    command.arg("--programs").arg(binary("posthouse").parent().unwrap());
    let output = command.envs(environment()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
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
