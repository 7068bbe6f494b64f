#!/usr/bin/env bash
# The gate, in three sizes. Installs what the tests need, and changes no tracked file.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. deploy/lib.sh
. tests/gate/parts.sh
. tests/gate/powershell.sh

usage() {
    cat <<'END'
Usage: tests/run.sh [--extended | --full [PART...]]

Checks format and lints, and runs the unit tests and the quick system tests. Without root it names the tests that it
skipped. It ends with the minutes of each step, and the tests that took the most processor time.

With nextest, a failed test is repeated once, alone, unless it has found a lost, altered, repeated or wrongly relayed
message, or a panic. Nor are unit tests of the queue, the copies or the spool repeated, or more than ten tests. If the
repeat passes, the gate passes and ends with "FLAKY: NAME".

  --extended   run the rest of CI instead, as root: the other system tests, the simulation, booted machines, the previous
               release, large servers, a browser, measured times, runs under load, licences and the quickstart
  --full       run what CI leaves out instead, as root: the named parts, or else the parts that have not passed on this
               commit. A part takes at most half an hour
  -h, --help   print this help

Parts:
END
    describe_parts
}

# Lines of SECONDS and NAME: when each step began.
steps=
step() {
    steps+="$SECONDS $*"$'\n'
    printf '\n== [%ss] %s\n' "$SECONDS" "$*"
}

background=

# Runs a command on processors that nothing else uses. The job has its own process group.
in_background() {
    set -m
    {
        chrt --idle --pid 0 "$BASHPID" || true
        "$@"
    } </dev/null &
    background=$!
    set +m
}

wait_for_background() {
    local status=0
    wait "$background" || status=$?
    background=
    return $status
}

# Ends the run, also a failed one, with what was skipped and where the time went.
finish() {
    local status=$?
    [ -z "$background" ] || kill -- "-$background" 2>/dev/null || true
    printf '\n== %s\n' "$([ $status = 0 ] && echo passed || echo FAILED)"
    sort -u "$POSTHOUSE_GATE"
    echo "Minutes"
    printf '%s%s\n' "$steps" "$SECONDS" | awk '
        NR > 1 { printf "%7.1f  %s\n", ($1 - began) / 60, name }
        { began = $1; name = substr($0, length($1) + 2) }
        END { printf "%7.1f  in all\n", began / 60 }'
    if [ -e "$POSTHOUSE_TIMES" ]; then
        echo "Seconds of the 30 costliest tests, with the programs that they waited for: processor, elapsed"
        awk '$5 == "--exact" { print $1 + $2, $3, $6 }' "$POSTHOUSE_TIMES" | sort -rn | awk '
            { processor += $1; elapsed += $2 }
            NR <= 30 { printf "%7.0f %7.0f  %s\n", $1, $2, $3 }
            END { printf "%7.0f %7.0f  all tests\n", processor, elapsed }'
    fi
    if [ -e "$logs/verdicts" ]; then
        echo "The logs of the failed tests are in $logs. A flaky test belongs in tests/flaky.txt until its cause is mended."
        sort "$logs/verdicts"
    fi
    rm -rf "$work"
}

# Outside the clone, so that a machine that built once stays quick.
cache=${XDG_CACHE_HOME:-$HOME/.cache}
tools=$cache/posthouse-test-tools
logs=$cache/posthouse-gate/logs/$(date +%Y%m%d-%H%M%S)-$$
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$cache/posthouse-target}"

# named SIZES: the names of the tests whose size matches this regular expression. Each test states its own size.
named() {
    tests/src/sizes.sh | awk -F '\t' -v sizes="^($1)$" '$1 ~ sizes { sub(/.*::/, "", $2); print $2 }'
}

# prepare [--extended]
prepare() {
    work=$(mktemp -d)
    # tests/src/needs.rs lists skipped tests here, and fails a test whose program is missing.
    export POSTHOUSE_GATE=$work/skipped
    export POSTHOUSE_TIMES=$work/times
    touch "$POSTHOUSE_GATE"
    mkdir -p "${logs%/*}"
    find "${logs%/*}" -mindepth 1 -maxdepth 1 -mtime +30 -exec rm -r {} +
    trap finish EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
    step "tools"
    install_build_tools
    # On a new machine RocksDB compiles during the downloads.
    in_background deploy/rocksdb.sh quick >/dev/null
    install_packages time
    tests/install.sh "$tools" "$@"
    # Cargo would keep the crates of each clone apart if the compiler's path differed.
    install -p tests/clippy.sh "$tools/"
    step "RocksDB"
    wait_for_background || true
    set_build_environment quick
}

# Runs a cargo command with clippy as the compiler of our crates.
with_lints() {
    RUSTC_WORKSPACE_WRAPPER=$tools/clippy.sh "$@"
}

has_nextest() {
    cargo nextest --version >/dev/null 2>&1
}

build() {
    step "build and clippy"
    with_lints cargo build --locked --workspace --all-targets --profile first-look --keep-going
    # With this list nextest does not call cargo, and so does not wait for another build.
    if has_nextest; then
        with_lints cargo nextest list --locked --workspace --cargo-profile first-look --cargo-quiet \
            --list-type binaries-only --message-format json >"$work/binaries.json"
    fi
}

at_most() {
    echo $(($2 < $1 ? $2 : $1))
}

# A test group of nextest cannot be this limit: with more threads than the group has, nextest may never start a test that
# requires two threads, nor the tests after it.
long_tests_at_once=$(at_most 4 $((($(nproc) * 3 + 1) / 2)))

# run_tests THREADS [ARGUMENTS]: runs the tests that these arguments of libtest select, so many at a time.
run_tests() {
    local threads=$1
    shift
    if has_nextest; then
        tests/gate/nextest.sh "$work/binaries.json" "$logs" "$threads" "$@"
    else
        echo "NOTE without nextest no failed test is repeated, and no times are listed:" \
            "cargo install --locked cargo-nextest" >>"$POSTHOUSE_GATE"
        # Only nextest can run some tests alone and others side by side.
        [[ ${1:-} != *ignored ]] || threads=1
        with_lints cargo test --locked --workspace --profile first-look --no-fail-fast -- --test-threads "$threads" "$@"
    fi
}

# run_tests_without SIZES THREADS [ARGUMENTS]
run_tests_without() {
    local name names skipped=()
    names=$(named "$1")
    for name in $names; do skipped+=(--skip "$name"); done
    run_tests "${@:2}" "${skipped[@]}"
}

quick() {
    prepare
    step "format and scripts"
    cargo fmt --all --check
    # The fuzz targets have a lock file of their own, which must follow the workspace's versions.
    cargo tree --locked --quiet --manifest-path tests/fuzz/Cargo.toml >/dev/null
    shellcheck --external-sources --severity=warning .ci/run deploy/*.sh deploy/*/*.sh tests/*.sh tests/*/*.sh
    "$tools/venv/bin/ruff" check --quiet --config tests/ruff.toml tests deploy docs/site
    "$tools/venv/bin/mypy" --strict --ignore-missing-imports --no-error-summary --cache-dir "$tools/mypy" \
        tests/content tests/gate tests/mistakes deploy/*.py docs/site
    NODE_PATH=$tools/node_modules "$tools/node_modules/.bin/eslint" --config tests/browser/eslint.cjs \
        node/console/assets tests/browser tests/content
    "$tools/node_modules/.bin/tsc" --noEmit --allowJs --checkJs --strict --target es2022 \
        node/console/assets/console.js
    build
    step "tests"
    # These tests wait for more than half of their time.
    run_tests "$(at_most 6 $(($(nproc) * 3)))"
}

check_licences() {
    # Beside the build cache, where a machine without it builds it once.
    export PATH="$PATH:$CARGO_TARGET_DIR/cargo-deny/bin"
    if ! cargo deny --version >/dev/null 2>&1; then
        CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off \
            cargo install --locked --quiet --root "$CARGO_TARGET_DIR/cargo-deny" cargo-deny@0.22.3
    fi
    # It reads the licences of every platform's crates, of which building needed only ours.
    cargo fetch --locked --quiet
    cargo deny --offline --locked check --hide-inclusion-graph bans licenses sources
}

check_workflows() {
    if [ -x "$tools/actionlint/bin/actionlint" ]; then
        "$tools/actionlint/bin/actionlint"
    else
        echo "SKIPPED the check of the workflows: actionlint comes from conda-forge, by micromamba" >>"$POSTHOUSE_GATE"
    fi
}

check_powershell_module() {
    if has_powershell "$tools" && [ -d "$tools/powershell-modules/PSScriptAnalyzer" ]; then
        run_script_analyzer "$tools"
    else
        echo "SKIPPED the check of the PowerShell module: PSScriptAnalyzer comes from the PowerShell Gallery, by pwsh" \
            >>"$POSTHOUSE_GATE"
    fi
}

# prepare_as_root FLAG
prepare_as_root() {
    [ "$(id -u)" = 0 ] || { echo 'error  these tests need root: sudo -E env "PATH=$PATH" tests/run.sh' "$1" >&2; exit 2; }
    prepare --extended
}

# The packages' tools, a machine to boot, and the previous release.
prepare_long_tests() {
    install_packages debhelper lintian mmdebstrap podman rpm runc systemd-container \
        podman-compose netavark aardvark-dns iptables

    # Programs that are built on a newer distribution than Debian 12 need its glibc.
    local glibc
    glibc=$(getconf GNU_LIBC_VERSION | cut -d' ' -f2)
    dpkg --compare-versions "$glibc" le 2.36 || export POSTHOUSE_GLIBC_MAX=$glibc

    step "a machine for the packages"
    POSTHOUSE_MACHINE=$(tests/machine.sh)
    export POSTHOUSE_MACHINE

    step "the previous release"
    tests/previous_release.sh >/dev/null
}

extended() {
    local status=0
    prepare_as_root --extended
    step "workflows, PowerShell module, licences and fuzz targets"
    check_workflows
    check_powershell_module
    check_licences
    # Not of the workspace, and built from its sources: what they need must be there too.
    cargo check --locked --quiet --manifest-path tests/fuzz/Cargo.toml
    build
    step "build of the simulation, and clippy"
    with_lints tests/simulation/run.sh --unoptimised --help >/dev/null
    prepare_long_tests

    step "tests"
    # Many tests wait, or run alone, and no busy processor disturbs the simulation.
    in_background with_lints tests/simulation/run.sh --unoptimised --stories >"$work/stories.log" 2>&1
    run_tests_without 'full|by hand|unknown' "$long_tests_at_once" --ignored

    step "the README's first command"
    # With the compiler of the tests it finds everything built.
    with_lints tests/quickstart.sh

    step "the rest of the simulation's stories"
    wait_for_background || status=$?
    cat "$work/stories.log"
    [ "$status" = 0 ]
}

# run_part PART
run_part() {
    local size threads pattern names
    read -r _ size threads pattern < <(parts | grep "^$1 ")
    if [ "$1" = docs ]; then
        RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --quiet --profile first-look
        return
    fi
    names=$(tests_of_parts | awk -v part="$1" '$1 == part { sub(/.*::/, "", $2); print $2 }')
    if [ "$1" = debian13 ]; then
        local -x POSTHOUSE_MACHINE
        POSTHOUSE_MACHINE=$(tests/machine.sh trixie)
        names=$(tests/src/sizes.sh | awk -v pattern="$pattern" '$2 ~ pattern { sub(/.*::/, "", $2); print $2 }')
    fi
    if [ "$size" = larger ]; then
        local -x POSTHOUSE_TEST_FULL=1
        # A repeat must meet the same faults.
        local -x POSTHOUSE_SEED=${POSTHOUSE_SEED:-$(date +%s)}
    fi
    # shellcheck disable=SC2086 # An argument for each name.
    run_tests_without 'by hand' "$threads" --include-ignored ${names:?}
}

# What the run has skipped, and its failed tests.
remarks() {
    cat "$POSTHOUSE_GATE" "$logs/verdicts" 2>/dev/null | sort -u || true
}

# full [PART...]
full() {
    local commit part open
    local chosen=("$@")
    local status=0
    for part in "$@"; do
        parts | cut -d' ' -f1 | grep -qxF -- "$part" || misuse "unknown part $part"
    done
    # A part that has left out cells or claims has not passed.
    unset POSTHOUSE_CELLS POSTHOUSE_CLAIM
    commit=$(clean_commit)
    [ $# != 0 ] || mapfile -t chosen < <(open_parts)
    if [ ${#chosen[@]} != 0 ]; then
        prepare_as_root --full
        build
        prepare_long_tests
    fi

    for part in "${chosen[@]}"; do
        step "part $part"
        remarks >"$work/before"
        [ -z "$commit" ] || rm -f "$passed_parts/$commit/$part"
        if run_part "$part"; then
            remarks | comm -13 "$work/before" - >"$work/remarks"
            note_part "$part" "$commit" <"$work/remarks"
        else
            echo "The part $part has FAILED." >>"$POSTHOUSE_GATE"
            status=1
        fi
    done

    open=$(open_parts | xargs)
    echo "Parts that have not passed on this commit: ${open:-none}"
    return $status
}

misuse() {
    echo "error  $*" >&2
    usage >&2
    exit 2
}

case "$*" in
    '') quick ;;
    --extended) extended ;;
    --full | '--full '*) full "${@:2}" ;;
    -h | --help) usage ;;
    *) misuse "unknown argument $*" ;;
esac
