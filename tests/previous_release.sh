#!/usr/bin/env bash
# Builds `posthouse` of the previous release, from which the rolling upgrade is tested, once for each machine. Prints a
# directory that has VERSION/posthouse, or nothing if this clone lacks the commit.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. deploy/lib.sh

read -r _ version _ commit _ < <(grep '^| [0-9]' tests/released/README.md | tail -n 1)

cache="${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-previous"
if [ ! -x "$cache/$commit/posthouse" ]; then
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "no rolling upgrade: this clone lacks commit $commit (git fetch --unshallow)" >&2
        exit 0
    fi
    echo "building version $version, once for this machine" >&2
    set_build_environment quick >&2
    mkdir -p "$cache/$commit"
    work=$(mktemp -d "$cache/$commit/XXXXXX")
    trap 'rm -rf "$work"' EXIT
    git archive "$commit" | tar -x -m -C "$work"
    # With today's profiles, the workspace and a test, most libraries are those that the tests have built.
    sed -i '/^\[profile/,$d' "$work/Cargo.toml"
    sed -n '/^\[profile/,$p' Cargo.toml >>"$work/Cargo.toml"
    (cd "$work" && cargo build --locked --quiet --profile first-look --target-dir target --workspace \
        --bin posthouse --test layering) >&2
    # By a rename, so that an interrupted run leaves no partial program.
    cp "$work/target/first-look/posthouse" "$work/"
    mv "$work/posthouse" "$cache/$commit/"
fi
[ "$(readlink "$cache/$version")" = "$commit" ] || ln -sfn "$commit" "$cache/$version"
echo "$cache"
