#!/bin/sh
# A compiler for RUSTC_WORKSPACE_WRAPPER that lints while it builds. `cargo clippy` would read all code a second time.
exec clippy-driver "$@" -D warnings
