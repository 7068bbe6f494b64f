#!/usr/bin/env bash
# Builds the simulation and runs it with the given arguments; --help lists them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. deploy/lib.sh

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-target}"
set_build_environment quick

# Seeds take longer than the build, so our crates are optimised a little: all but the admin API and the console.
optimised=()
for crate in core front node storage runtime outbound policy smtp proto simulation simulated-machine simulated-database; do
    optimised+=(--config "profile.first-look.package.posthouse-$crate.opt-level=1")
done
# With the workspace and a test, the libraries get the features that they have in tests/run.sh, and are built once.
cargo build --locked --workspace --profile first-look --features posthouse-simulation/simulation \
    --bin simulation --test contract "${optimised[@]}"
exec "$CARGO_TARGET_DIR/first-look/simulation" "$@"
