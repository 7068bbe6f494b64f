name: Simulation

on:
  schedule:
    - cron: "47 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  new-seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Install Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          rustup default "$version"

      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/posthouse-*
            ~/.cargo/registry
          key: simulation-${{ runner.os }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'deploy/rocksdb.sh') }}
          restore-keys: simulation-${{ runner.os }}-

      # Each run has its own million seeds. A failure prints its seed and the command that repeats it.
      - name: New seeds for an hour
        run: |
          . deploy/lib.sh
          install_build_tools
          tests/simulation/run.sh --seed "$((GITHUB_RUN_NUMBER * 1000000))" --count 1000000 --minutes 60
