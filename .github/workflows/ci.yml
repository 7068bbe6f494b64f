name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    env:
      EXTENDED: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The rolling upgrade builds released commits.
          fetch-depth: 0
          persist-credentials: false

      # The oldest Rust that is supported. A newer clippy has more lints, and would fail commits that did not change.
      - name: Install Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          rustup default "$version"

      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/posthouse-*
            !~/.cache/posthouse-machine*
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ env.EXTENDED }}-${{ hashFiles('Cargo.lock', 'deploy/rocksdb.sh', 'tests/*.sh') }}
          restore-keys: |
            ${{ runner.os }}-${{ env.EXTENDED }}-
            ${{ runner.os }}-

      - name: Format, lints and tests
        if: env.EXTENDED != 'true'
        run: tests/run.sh

      - name: All sizes as root
        if: env.EXTENDED == 'true'
        run: |
          # The cache is saved without root.
          trap 'sudo chown -R "$USER" ~/.cache ~/.cargo' EXIT
          sudo -E env "PATH=$PATH" "HOME=$HOME" .ci/run
          sudo -E env "PATH=$PATH" "HOME=$HOME" tests/run.sh --full
