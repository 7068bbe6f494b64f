#!/usr/bin/env bash
# The gate, in two sizes. Installs what the tests need, and changes no tracked file.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. deploy/lib.sh

usage() {
    cat <<'END'
Usage: tests/run.sh [--extended]

Checks format and lints, and runs the quick tests and the simulation. Without root it names the tests that it skipped.

  --extended   run the rest instead, as root: booted machines, older releases, large servers, a browser, measured
               times, long runs under load, documentation, licences and the quickstart
  -h, --help   print this help
END
}

step() { printf '\n== [%ss] %s\n' "$SECONDS" "$*"; }

# Outside the clone, so that a machine that built once stays quick.
cache=${XDG_CACHE_HOME:-$HOME/.cache}
tools=$cache/posthouse-test-tools
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$cache/posthouse-target}"

# Ignored tests that not even --extended runs; docs/internals/testing.md has their commands.
by_hand=(for_five_minutes for_ten_minutes of_six_thousand a_million_entries every_mistake shadow::model_tests)

# prepare [--extended]
prepare() {
    step "tools"
    install_build_tools
    tests/install.sh "$tools" "$@"
    # Cargo would keep the crates of each clone apart if the compiler's path differed.
    install -p tests/clippy.sh "$tools/"
    step "RocksDB"
    set_build_environment quick
}

# Runs a cargo command with clippy as the compiler of our crates.
with_lints() {
    RUSTC_WORKSPACE_WRAPPER=$tools/clippy.sh "$@"
}

build() {
    step "build and clippy"
    with_lints cargo build --locked --workspace --all-targets --profile first-look --keep-going
}

# run_tests THREADS [ARGUMENTS]: runs the tests that these arguments of libtest select, so many at a time.
run_tests() {
    local threads=$1
    shift
    step "tests"
    # tests/src/needs.rs lists skipped tests here, and fails a test whose program is missing.
    POSTHOUSE_GATE=$(mktemp)
    export POSTHOUSE_GATE
    trap 'sort "$POSTHOUSE_GATE"; rm -f "$POSTHOUSE_GATE"' EXIT
    if cargo nextest --version >/dev/null 2>&1; then
        with_lints cargo nextest run --locked --workspace --cargo-profile first-look --no-fail-fast \
            --config-file tests/nextest.toml --test-threads "$threads" -- "$@"
    else
        # Only nextest can run some tests alone and others side by side.
        [ $# -eq 0 ] || threads=1
        with_lints cargo test --locked --workspace --profile first-look --no-fail-fast -- --test-threads "$threads" "$@"
    fi
}

quick() {
    prepare
    step "format and scripts"
    cargo fmt --all --check
    shellcheck --external-sources --severity=warning .ci/run deploy/*.sh deploy/*/*.sh tests/*.sh tests/*/*.sh
    "$tools/venv/bin/ruff" check --quiet tests
    NODE_PATH=$tools/node_modules "$tools/node_modules/.bin/eslint" --config tests/browser/eslint.cjs \
        node/console/assets tests/browser
    "$tools/node_modules/.bin/tsc" --noEmit --allowJs --checkJs --strict --target es2022 \
        node/console/assets/console.js
    build
    # These tests wait half of their time.
    run_tests $(($(nproc) * 2))
    step "simulation: each story once, and as many seeds without a story"
    with_lints tests/simulation/run.sh --count 88
}

check_licences() {
    # Beside the build cache, where a machine without it builds it once.
    export PATH="$PATH:$CARGO_TARGET_DIR/cargo-deny/bin"
    if ! cargo deny --version >/dev/null 2>&1; then
        CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off \
            cargo install --locked --quiet --root "$CARGO_TARGET_DIR/cargo-deny" cargo-deny
    fi
    # It reads the licences of every platform's crates, of which building needed only ours.
    cargo fetch --locked --quiet
    cargo deny --offline --locked check --hide-inclusion-graph bans licenses sources
}

extended() {
    [ "$(id -u)" = 0 ] || { echo 'error  the extended tests need root: sudo -E env "PATH=$PATH" tests/run.sh --extended' >&2; exit 2; }
    prepare --extended
    install_packages debhelper lintian mmdebstrap podman rpm runc systemd-container \
        podman-compose netavark aardvark-dns iptables

    step "older releases"
    tests/previous_release.sh >/dev/null

    step "a machine for the packages"
    POSTHOUSE_MACHINE=$(tests/machine.sh)
    export POSTHOUSE_MACHINE

    build
    local name skipped=()
    for name in "${by_hand[@]}"; do skipped+=(--skip "$name"); done
    run_tests $((($(nproc) * 3 + 1) / 2)) --ignored "${skipped[@]}"

    step "licences, sources, bans"
    check_licences

    step "documentation and fuzz targets"
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --quiet --profile first-look
    # Not of the workspace, and built from its sources: what they need must be there too.
    cargo check --locked --quiet --manifest-path tests/fuzz/Cargo.toml

    step "the README's first command"
    tests/quickstart.sh
}

case "$*" in
    '') quick ;;
    --extended) extended ;;
    -h | --help) usage; exit 0 ;;
    *) echo "error  unknown argument $*" >&2; usage >&2; exit 2 ;;
esac
step "done"
