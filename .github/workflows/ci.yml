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
    strategy:
      fail-fast: false
      matrix:
        # One after the other, the two long sizes would take more than four hours.
        size: ${{ fromJSON((github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '["extended", "full"]' || '["quick"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7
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

      - uses: actions/setup-node@v6
        with:
          node-version: 26

      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/posthouse-*
            !~/.cache/posthouse-gate
            !~/.cache/posthouse-machine*
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ matrix.size }}-${{ hashFiles('Cargo.lock', 'deploy/rocksdb.sh', 'tests/*.sh') }}
          restore-keys: |
            ${{ runner.os }}-${{ matrix.size }}-
            ${{ runner.os }}-

      # Without it the long tests run one at a time, and a test that hangs is never stopped.
      - name: Install nextest
        run: |
          cargo install --locked --debug --root ~/.cache/posthouse-nextest cargo-nextest@0.9.143
          echo ~/.cache/posthouse-nextest/bin >>"$GITHUB_PATH"

      # The tests start both servers with files in temporary directories, which Ubuntu's profiles forbid.
      - name: Turn off the AppArmor profiles of rsyslog and slapd
        run: |
          sudo mkdir -p /etc/apparmor.d/disable
          sudo ln -sf /etc/apparmor.d/usr.sbin.{rsyslogd,slapd} /etc/apparmor.d/disable/
          if sudo grep -qs rsyslogd /sys/kernel/security/apparmor/profiles; then
            sudo apparmor_parser --remove /etc/apparmor.d/usr.sbin.rsyslogd
          fi

      - name: Prepare the runner for the long tests
        if: matrix.size != 'quick'
        run: |
          # tests/machine.sh passes apt's mirror to mmdebstrap, which needs a URL.
          sudo sed -i 's,mirror+file:/etc/apt/apt-mirrors.txt,http://azure.archive.ubuntu.com/ubuntu/,' \
            /etc/apt/sources.list.d/ubuntu.sources
          sudo apt-get update -qq
          # Docker's containerd.io conflicts with the package runc.
          if dpkg --status containerd.io >/dev/null 2>&1; then sudo apt-get remove -y -qq containerd.io; fi
          # Room for the builds, the machines and the full disks.
          sudo rm -rf /usr/local/lib/android /usr/local/.ghcup

      - name: Format, lints and tests
        if: matrix.size == 'quick'
        run: tests/run.sh

      - name: Long tests as root
        if: matrix.size != 'quick'
        env:
          COMMAND: ${{ matrix.size == 'full' && 'tests/run.sh --full' || '.ci/run' }}
        run: |
          # The cache is saved without root.
          trap 'sudo chown -R "$USER" ~/.cache ~/.cargo' EXIT
          sudo -E env "PATH=$PATH" "HOME=$HOME" bash -c "$COMMAND"

      # Also after a run that has passed, because a test may have been flaky. Names of artifacts' files cannot have colons.
      - name: Pack the logs of failed tests
        if: always()
        run: |
          logs=~/.cache/posthouse-gate/logs
          if [ -n "$(ls "$logs")" ]; then tar -czf "$RUNNER_TEMP/logs.tar.gz" -C "$logs" .; fi
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: logs-${{ matrix.size }}
          path: ${{ runner.temp }}/logs.tar.gz
          if-no-files-found: ignore
