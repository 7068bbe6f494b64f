//! The allocator of the program. Because this file exists, `cargo test` builds `posthouse`, which the system tests start.
#![cfg(feature = "jemalloc")]

use std::process::Command;

/// They are compiled in, so that a build without `.cargo/config.toml` has them too.
#[test]
fn the_allocator_has_its_settings() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_posthouse"));
    let output = command.arg("--version").env("MALLOC_CONF", "stats_print:true").output();
    let said = String::from_utf8(output.unwrap().stderr).unwrap();
    assert!(said.contains("opt.background_thread: true"), "{said}");
    assert!(said.contains("opt.oversize_threshold: 131072"), "{said}");
}
