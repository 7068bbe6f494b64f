//! Compiles jemalloc's settings in, links libstdc++ statically, finds the version that `posthouse --version` shows, and
//! warns about a build without the flags of `.cargo/config.toml`.

use std::env::var;
use std::path::Path;

#[path = "../deploy/commit.rs"]
mod commit;

fn main() {
    println!("cargo::rerun-if-changed=malloc_conf.c");
    // jemalloc defines this symbol too, as a weak one: a linker takes ours only from a whole archive.
    #[cfg(feature = "jemalloc")]
    cc::Build::new().file("malloc_conf.c").link_lib_modifier("+whole-archive").compile("malloc_conf");

    #[cfg(feature = "static-libstdcxx")]
    if var("TARGET").is_ok_and(|target| target.contains("linux-gnu"))
        && let Err(error) = link_libstdcxx_statically()
    {
        println!("cargo::warning=the program will need the shared libstdc++: {error}");
    }

    commit::set_version(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));

    let features = var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    if var("CARGO_CFG_TARGET_ARCH").as_deref() == Ok("x86_64") && !features.split(',').any(|name| name == "sse4.2") {
        println!(
            "cargo::warning=built without SSE4.2, so checksums are 8 times slower. Clone the repository and run there: \
             cargo install --locked --path node"
        );
    }
}

/// RocksDB's crate passes `-lstdc++`, on which `-static-libstdc++` has no effect. The linker takes the archive if it first
/// searches a directory that has only the archive.
#[cfg(feature = "static-libstdcxx")]
fn link_libstdcxx_statically() -> std::io::Result<()> {
    use std::path::PathBuf;
    use std::{fs, io};

    let compiler = cc::Build::new().cpp(true).try_get_compiler().map_err(io::Error::other)?;
    let printed = compiler.to_command().arg("-print-file-name=libstdc++.a").output()?.stdout;
    let archive = PathBuf::from(String::from_utf8_lossy(&printed).trim());
    if !archive.is_file() {
        return Err(io::Error::other("the C++ compiler has no libstdc++.a"));
    }

    let directory = PathBuf::from(var("OUT_DIR").map_err(io::Error::other)?).join("libstdc++");
    fs::create_dir_all(&directory)?;
    // Not `fs::copy`, because the next build could not replace the copy of a read-only archive.
    fs::write(directory.join("libstdc++.a"), fs::read(&archive)?)?;
    println!("cargo::rerun-if-changed={}", archive.display());
    println!("cargo::rustc-link-search=native={}", directory.display());

    println!("cargo::rerun-if-changed=arc4random.c");
    cc::Build::new().file("arc4random.c").link_lib_modifier("+whole-archive").compile("arc4random");
    Ok(())
}
