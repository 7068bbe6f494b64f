#!/usr/bin/env bash
# Builds the simulation and runs it with the given arguments; --help lists them. --unoptimised must come first.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. deploy/lib.sh

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-target}"
set_build_environment quick

# For a few seeds, the optimised build takes longer than it saves. With the workspace and a test, the libraries get the
# features that they have in tests/run.sh, and are built once.
if [ "${1:-}" = --unoptimised ]; then
    shift
    optimised=()
    for crate in storage runtime simulated-machine simulated-database; do
        optimised+=(--config "profile.first-look.package.posthouse-$crate.opt-level=1")
    done
    cargo build --locked --workspace --profile first-look --features posthouse-simulation/simulation \
        --bin simulation --test contract "${optimised[@]}"
    exec "$CARGO_TARGET_DIR/first-look/simulation" "$@"
fi
cargo build --locked --package posthouse-simulation --features simulation --profile simulation
exec "$CARGO_TARGET_DIR/simulation/simulation" "$@"
