//! Links `determinism.c` into the program.

fn main() {
    println!("cargo::rerun-if-changed=determinism.c");
    if std::env::var_os("CARGO_FEATURE_SIMULATION").is_some() {
        println!("cargo::rustc-link-arg-bins=-Wl,--export-dynamic-symbol=getrandom");
        cc::Build::new().file("determinism.c").link_lib_modifier("+whole-archive").compile("determinism");
    }
}
