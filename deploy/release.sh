#!/usr/bin/env bash
# Makes a release from a tag: docs/internals/releasing.md.
set -euo pipefail
shopt -s nullglob
# A web server reads the files.
umask 022

usage() {
    cat <<'END'
Usage: deploy/release.sh --key FILE [--only build|sign] [--programs DIR] [--out DIR] TAG

Makes the release of a tag such as v0.5.0, which must be checked out. It publishes nothing.

  build   puts packages, an archive of the programs and the list of components into OUT/TAG, for this architecture
  sign    adds signed checksums to OUT/TAG, and makes the apt repository OUT/apt from all releases in OUT

  --key FILE       the secret OpenPGP key, as gpg --export-secret-keys writes it
  --only STEP      run one step; build needs no key, and sign no checked-out tag
  --programs DIR   take both programs from DIR; without it they are built
  --out DIR        OUT (default target/releases)
  -h, --help       print this help

POSTHOUSE_KEY_PASSPHRASE unlocks the key. DEBFULLNAME and DEBEMAIL name the maintainer in the packages.
END
}

fail() { echo "error  $*" >&2; exit 1; }
misuse() { echo "error  $*" >&2; usage >&2; exit 2; }

# ---- build --------------------------------------------------------------------------------------------------------
check_sources() {
    local commit changed name found
    git -C "$root" rev-parse --git-dir >/dev/null || fail "a release is built in a Git clone"
    commit=$(git -C "$root" rev-parse --quiet --verify "refs/tags/$tag^{commit}") || fail "there is no tag $tag"
    [ "$commit" = "$(git -C "$root" rev-parse HEAD)" ] || fail "$tag is not checked out: git switch --detach $tag"
    changed=$(git -C "$root" status --porcelain)
    [ -z "$changed" ] || fail "these files differ from $tag:"$'\n'"$changed"
    grep -qxF "version = \"$version\"" "$root/Cargo.toml" || fail "Cargo.toml does not have version $version"
    for name in version appVersion; do
        grep -qxF "$name: $version" "$root/deploy/helm/Chart.yaml" || fail "Chart.yaml does not have $name $version"
    done
    grep -qxE "## $version \([0-9]{4}-[0-9]{2}-[0-9]{2}\)" "$root/CHANGELOG.md" ||
        fail "CHANGELOG.md has no heading \"## $version (YYYY-MM-DD)\""
    ! grep -E '^\s*[^#[:space:]]' "$root/tests/flaky.txt" >&2 || fail "tests/flaky.txt lists flaky tests: mend their causes"
    [ -n "$programs" ] || return 0
    for name in posthouse posthousectl; do
        found=$("$programs/$name" --version) || fail "$programs/$name does not run"
        case "$found" in
            "$name $version (${commit:0:12})") ;;
            "$name $version") echo "warning  $programs/$name names no commit, so it may not be built from $tag" >&2 ;;
            *) fail "$programs/$name is not built from $tag: it is \"$found\"" ;;
        esac
    done
}

build() {
    local name program made=$work/packages unpacked=$work/unpacked
    name=posthouse-$version-linux-$(dpkg --print-architecture)
    "$root/deploy/packages.sh" --rpm --out "$made" ${programs:+--programs "$programs"} >/dev/null
    # The archive has the very programs of the packages.
    for program in posthouse posthousectl; do dpkg-deb --extract "$made/$program"_*.deb "$unpacked"; done
    "$root/deploy/symbols.sh" "$unpacked"/usr/bin/* || fail "a release must run on RHEL 9: build it on Debian 12"
    mkdir "$work/$name"
    mv "$unpacked"/usr/bin/* "$unpacked/usr/share/licenses/posthouse/components.txt" "$work/$name"
    cp "$root"/{LICENSE,CHANGELOG.md} "$root"/deploy/{*.service,*.example.toml} "$work/$name"
    mv "$unpacked/usr/share/posthousectl/powershell" "$work/$name"
    tar --create --gzip --file "$made/$name.tar.gz" --directory "$work" --sort=name --owner=0 --group=0 --numeric-owner \
        --mtime="@$(git -C "$root" log -1 --format=%ct)" "$name"
    mkdir -p "$out/$tag"
    mv "$work/$name/components.txt" "$out/$tag/$name-components.txt"
    mv "$made"/*.deb "$made"/*/*.rpm "$made/$name.tar.gz" "$out/$tag"
}

# ---- sign ---------------------------------------------------------------------------------------------------------
# gpg with a keyring that has only the given key.
with_key() {
    gpg --homedir "$work/keys" --batch --quiet --yes --digest-algo SHA512 --pinentry-mode loopback --passphrase-fd 3 \
        "$@" 3<<<"$passphrase"
}

import_key() {
    local count
    [ -r "$key" ] || fail "cannot read the key $key"
    install_packages apt-utils gpg gpg-agent >&2
    mkdir -m 700 "$work/keys"
    with_key --import <"$key" || fail "$key is not an OpenPGP key"
    count=$(with_key --list-secret-keys --with-colons | grep -c '^sec:') || true
    [ "$count" = 1 ] || fail "$key must have one secret key, and has $count: gpg --armor --export-secret-keys NAME"
    with_key --sign </dev/null >/dev/null ||
        fail "$key cannot sign: check its expiry date, and the passphrase in POSTHOUSE_KEY_PASSPHRASE"
    fingerprint=$(with_key --list-secret-keys --with-colons | awk -F: '$1 == "fpr" && !seen++ { print $10 }')
}

# check_release DIRECTORY: each architecture has both packages, of the version in the directory's name.
check_release() {
    local package fields packages=("$1"/posthouse{,ctl}_*.deb) name
    [ ${#packages[@]} -gt 0 ] || fail "$1 has no packages"
    for package in "${packages[@]}"; do
        fields=$(dpkg-deb --show --showformat '${Version}_${Architecture}' "$package") || fail "$package is not a package"
        [[ v$fields == "${1##*/}"-* ]] || fail "$package does not belong to ${1##*/}"
        for name in posthouse posthousectl; do
            [ -e "$1/${name}_$fields.deb" ] || fail "$1/${name}_$fields.deb is missing"
        done
    done
}

# check_signed DIRECTORY: a package that was altered after its release must not get a new signature.
check_signed() {
    local changed
    with_key --verify "$1/SHA256SUMS.asc" "$1/SHA256SUMS" 2>/dev/null || fail "$1/SHA256SUMS is not signed with a key in $key"
    changed=$(cd "$1" && sha256sum posthouse{,ctl}_*.deb | awk 'NR == FNR { signed[$0]; next } !($0 in signed) { print $2 }' SHA256SUMS -)
    [ -z "$changed" ] || fail "changed after ${1##*/} was signed: $changed"
}

sign() {
    local release
    [ -d "$out/$tag" ] || fail "$out/$tag does not exist: run the step build first"
    [ ! -e "$out/apt" ] || [ -e "$out/apt/posthouse.asc" ] || fail "$out/apt was not made by this script: use another --out"
    for release in "$out"/v[0-9]*; do
        check_release "$release"
        [[ $release == "$out/$tag" && ! -e $release/SHA256SUMS.asc ]] || check_signed "$release"
    done
    if [ ! -e "$out/$tag/SHA256SUMS.asc" ]; then
        (cd "$out/$tag" && sha256sum posthouse* >SHA256SUMS)
        with_key --armor --detach-sign "$out/$tag/SHA256SUMS"
    fi
    rm -rf "$out/apt.new"
    mkdir "$out/apt.new"
    (cd "$out/apt.new"; make_repository)
    rm -rf "$out/apt"
    mv "$out/apt.new" "$out/apt"
    echo "$out/$tag and $out/apt are signed with the key $fingerprint"
}

# In the current directory. It has no debug symbols, which are larger than the programs.
make_repository() {
    local architectures architecture index
    mkdir pool
    ln "$out"/v[0-9]*/posthouse{,ctl}_*.deb pool
    architectures=$(basename --suffix .deb pool/* | cut -d_ -f3 | sort -u | xargs)
    for architecture in $architectures; do
        index=dists/stable/main/binary-$architecture
        mkdir -p "$index"
        apt-ftparchive --no-md5 --no-sha1 --no-sha512 --arch "$architecture" packages pool >"$index/Packages"
    done
    apt-ftparchive --no-md5 --no-sha1 --no-sha512 release dists/stable >"$work/Release" \
        -oAPT::FTPArchive::Release::{{Origin,Label}=Posthouse,{Suite,Codename}=stable,Components=main} \
        -oAPT::FTPArchive::Release::Architectures="$architectures"
    with_key --clearsign --output dists/stable/InRelease "$work/Release"
    with_key --armor --export "$fingerprint" >posthouse.asc
}

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
. "$root/deploy/lib.sh"
# Build scripts of crates do not inherit it.
passphrase=${POSTHOUSE_KEY_PASSPHRASE:-}
unset POSTHOUSE_KEY_PASSPHRASE
tag='' key='' only='' programs='' out=$root/target/releases
while [ $# -gt 0 ]; do
    case "$1" in
        --key|--only|--programs|--out)
            [ -n "${2:-}" ] || misuse "$1 needs a value"
            printf -v "${1#--}" %s "$2"
            shift ;;
        -h|--help) usage; exit 0 ;;
        -*) misuse "unknown argument $1" ;;
        *) [ -z "$tag" ] || misuse "name only one tag"; tag=$1 ;;
    esac
    shift
done
[[ $tag =~ ^v[0-9]+\.[0-9]+\.[0-9]+$ ]] || misuse "name a tag such as v0.5.0${tag:+, not \"$tag\"}"
[[ $only =~ ^(build|sign|)$ ]] || misuse "--only needs build or sign, not \"$only\""
[ "$only" = build ] || [ -n "$key" ] || misuse "--key is missing"
version=${tag#v}
out=$(realpath --canonicalize-missing "$out")
work=$(mktemp -d)
trap '[ ! -d "$work/keys" ] || gpgconf --homedir "$work/keys" --kill gpg-agent; rm -rf "$work"' EXIT

# The key is tried first, because the build takes an hour.
[ "$only" = build ] || import_key
if [ "$only" != sign ]; then
    [ ! -e "$out/$tag/SHA256SUMS.asc" ] || fail "$out/$tag is signed already. If it was never published, delete it"
    check_sources
    build
fi
[ "$only" = build ] || sign
