#!/usr/bin/env bash
# Builds `posthouse` of the releases from which the rolling upgrade is tested, once for each machine. Prints a directory
# that has VERSION/posthouse for each release, or nothing if this clone lacks one of the commits. With --extended it
# builds only the last release.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. deploy/lib.sh

releases=(
    0.1.0:613e8bbeadf9045221e118da01ea39766418609c
    0.2.0:75dc478bc13601b887f60294791e6a3af7031638
    0.3.0:d572d17595ad51f18a02b462a6c06b7880be7e77
    0.4.0:99ca51c6fb39a65ddc7babf43d8e218238d5abec
)
[ "${1:-}" != --extended ] || releases=("${releases[-1]}")

cache="${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-previous"
work=
trap 'rm -rf "$work"' EXIT
for release in "${releases[@]}"; do
    version=${release%:*} commit=${release#*:}
    if [ ! -x "$cache/$commit/posthouse" ]; then
        if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
            echo "no rolling upgrade: this clone lacks commit $commit (git fetch --unshallow)" >&2
            exit 0
        fi
        echo "building version $version, once for this machine" >&2
        set_build_environment quick >&2
        mkdir -p "$cache/$commit"
        work=$(mktemp -d "$cache/$commit/XXXXXX")
        git archive "$commit" | tar -x -m -C "$work"
        # With today's profiles, the workspace and a test, most libraries are those that the tests have built.
        sed -i '/^\[profile/,$d' "$work/Cargo.toml"
        sed -n '/^\[profile/,$p' Cargo.toml >>"$work/Cargo.toml"
        (cd "$work" && cargo build --locked --quiet --profile first-look --target-dir target --workspace \
            --bin posthouse --test layering) >&2
        # By a rename, so that an interrupted run leaves no partial program.
        cp "$work/target/first-look/posthouse" "$work/"
        mv "$work/posthouse" "$cache/$commit/"
        rm -rf "$work"
    fi
    [ "$(readlink "$cache/$version")" = "$commit" ] || ln -sfn "$commit" "$cache/$version"
done
echo "$cache"
