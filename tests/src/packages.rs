//! Debian packages with the programs of this build.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::faults::netns::run;
use crate::{binary, repository};

/// Builds both packages from the programs of this build.
pub fn build(dir: &Path, options: &[&str]) -> Vec<PathBuf> {
    let out = dir.join("packages");
    let mut command = Command::new(repository().join("deploy/packages.sh"));
    command.arg("--out").arg(&out);
    command.args(options).arg("--programs").arg(binary("posthouse").parent().unwrap());
    // Packing would take longer than everything else.
    std::fs::write(dir.join(".rpmmacros"), "%_binary_payload w0.gzdio\n").unwrap();
    command.env("HOME", dir);
    command.envs([("DPKG_DEB_COMPRESSOR_TYPE", "none"), ("DEB_BUILD_OPTIONS", "noautodbgsym")]);
    command.envs([("DEBFULLNAME", "Posthouse"), ("DEBEMAIL", "posthouse@example.org")]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let packages = String::from_utf8(output.stdout).unwrap();
    let packages: Vec<_> = packages.lines().filter(|line| line.ends_with(".deb")).map(PathBuf::from).collect();
    assert_eq!(packages.len(), 2, "{packages:?}");
    packages
}

/// Packs a package anew after a change of its files. Returns the new one.
pub fn repack(package: &Path, into: &Path, change: &str, compression: &str) -> PathBuf {
    let files = into.join("files");
    let pack = format!("dpkg-deb --root-owner-group -Z{compression} --build . \"$2\"");
    let script = format!("set -e; dpkg-deb --raw-extract \"$0\" \"$1\"; cd \"$1\"; {change}; {pack}");
    let (old, files, new) = (package.to_str().unwrap(), files.to_str().unwrap(), into.to_str().unwrap());
    run("sh", &["-c", &script, old, files, new]);
    std::fs::remove_dir_all(files).unwrap();
    let made = std::fs::read_dir(into).unwrap().map(|entry| entry.unwrap().path());
    let name = package.file_name().unwrap().to_str().unwrap().split('_').next().unwrap().to_owned();
    made.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with(&format!("{name}_"))).max().unwrap()
}
