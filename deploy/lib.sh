# shellcheck shell=bash
# Prepares a fresh Debian or Ubuntu for building. Sourced by deploy/quickstart.sh and tests/run.sh.

# Runs a command as root, with sudo for other users.
as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# Installs those of the named Debian packages that are missing. Uses the network only then.
install_packages() {
    local missing=() package
    for package in "$@"; do
        dpkg-query -W -f='${Status}' "$package" 2>/dev/null | grep -q '^install ok installed$' || missing+=("$package")
    done
    [ ${#missing[@]} -eq 0 ] && return 0
    command -v apt-get >/dev/null || { echo "error  please install: ${missing[*]}" >&2; return 1; }
    echo "installing ${missing[*]}"
    as_root env DEBIAN_FRONTEND=noninteractive apt-get update -qq
    # Keeps packages from starting their services (invoke-rc.d(8), policy-rc.d).
    local policy=/usr/sbin/policy-rc.d made=
    [ -e "$policy" ] || { printf '#!/bin/sh\nexit 101\n' | as_root install -m 755 /dev/stdin "$policy" && made=yes; }
    local result=0
    as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null || result=$?
    [ -z "$made" ] || as_root rm -f "$policy"
    return "$result"
}

# What every build needs: C and C++ compilers, and libclang for RocksDB's bindings.
install_build_tools() {
    check_rust_version || return 1
    install_packages g++ make clang libclang-dev ca-certificates
}

# An older cargo stops with a message about the edition or a dependency, which does not name the cause.
check_rust_version() {
    local needed found
    needed=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$(dirname "${BASH_SOURCE[0]}")/../Cargo.toml")
    found=$(cargo --version 2>/dev/null | cut -d' ' -f2) || found=
    printf '%s\n' "$needed" "${found:-0}" | sort --version-sort --check=quiet && return 0
    echo "error  Posthouse needs Rust $needed or later; ${found:+only }${found:-none} is installed." >&2
    if command -v rustup >/dev/null; then
        echo "       Update it: rustup update stable" >&2
    else
        echo "       Install it with rustup: https://rustup.rs" >&2
    fi
    return 1
}

# set_build_environment [optimised|quick]: compiles RocksDB once per machine, and prefers its library to the crate's own
# build, which takes 25 minutes.
set_build_environment() {
    local level=${1:-optimised} rocksdb
    export CARGO_INCREMENTAL=0
    # A quick build is made once: filling ccache would only delay it.
    if [ "$level" = optimised ]; then
        install_packages ccache
        export CC="ccache gcc" CXX="ccache g++"
        export CCACHE_DIR="${CCACHE_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-ccache}" CCACHE_MAXSIZE=2G
        mkdir -p "$CCACHE_DIR"
    else
        use_packaged_jemalloc
        share_libraries
    fi
    rocksdb=$(bash "$(dirname "${BASH_SOURCE[0]}")/rocksdb.sh" "$level") || rocksdb=
    [ -z "$rocksdb" ] || export ROCKSDB_LIB_DIR=$rocksdb ROCKSDB_STATIC=1
}

# The crate's own jemalloc takes minutes to compile, and is slow without optimisation.
use_packaged_jemalloc() {
    local library
    install_packages libjemalloc-dev >&2 || return 0
    library=$(dpkg-query --listfiles libjemalloc-dev | grep '/libjemalloc_pic\.a$') || return 0
    export JEMALLOC_OVERRIDE=$library
}

# Lets the quickstart, the tests and the previous release use one build of each library. Clones take turns with it.
share_libraries() {
    local clone shared last profile
    clone=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd -P)
    shared=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-target}")
    last=$shared/last-clone
    if ! mkdir -p "$shared" || [ -n "$(find "$shared" -maxdepth 3 -type d ! -writable -print -quit)" ]; then
        echo "warning  $shared is not writable, perhaps after tests as root. To use it again: sudo chown -R $(id -u) $shared" >&2
        return 0
    fi
    export CARGO_BUILD_BUILD_DIR=$shared
    # The copy of tests/mistakes/run.py keeps its crates apart by itself.
    [[ $clone != "$shared"/* ]] || return 0
    [ "$(cat "$last" 2>/dev/null)" != "$clone" ] || return 0
    # Cargo compares only the times of files, so it would use the crates of another clone that was built later.
    for profile in first-look simulation; do
        [ ! -e "$last" ] || (cd "$clone" && cargo clean --quiet --locked --workspace --profile "$profile")
    done
    rm -f "$last"
    echo "$clone" >"$last"
}
