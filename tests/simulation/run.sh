#!/usr/bin/env bash
# Builds the simulation and runs it with the given arguments; --help lists them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. deploy/lib.sh

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-target}"
set_build_environment quick

cargo build --locked --package posthouse-simulation --features simulation --profile simulation
exec "$CARGO_TARGET_DIR/simulation/simulation" "$@"
