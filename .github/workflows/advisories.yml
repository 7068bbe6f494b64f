# Not for pull requests: a new advisory must not fail a change that has nothing to do with it.
name: Advisories

on:
  schedule:
    - cron: "7 1 * * *"
  workflow_dispatch:
  # From release.yml.
  workflow_call:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Install Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          rustup default "$version"

      # A later version may need a newer Rust.
      - name: Install cargo-deny
        run: cargo install --locked --debug cargo-deny@0.22.3

      - name: Check Cargo.lock against the RustSec database
        run: cargo deny --locked check advisories
