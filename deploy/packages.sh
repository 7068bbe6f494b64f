#!/usr/bin/env bash
# Builds the packages of Posthouse, on the oldest Debian or Ubuntu that they are for.
set -euo pipefail

usage() {
    cat <<'END'
Usage: deploy/packages.sh [--programs DIR] [--revision N] [--out DIR] [--rpm]

Builds posthouse_VERSION-N_ARCH.deb, posthousectl_VERSION-N_ARCH.deb, and packages with their debug symbols.

  --programs DIR   take both programs from DIR; without it they are built, which takes about 55 minutes on two cores
  --revision N     number of these packages among those of the same version (default 1): a higher one is an upgrade
  --out DIR        where the packages go (default target/packages)
  --rpm            build .rpm packages too; those from Debian 12 have programs for RHEL 9 and newer
  -h, --help       print this help

DEBFULLNAME and DEBEMAIL name the maintainer in the packages. DPKG_DEB_COMPRESSOR_TYPE=none turns compression off.
END
}

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
. "$root/deploy/lib.sh"
programs='' revision=1 out=$root/target/packages rpm=false
while [ $# -gt 0 ]; do
    case "$1" in
        --programs|--revision|--out)
            [ $# -ge 2 ] || { echo "error  $1 needs a value" >&2; exit 2; }
            case "$1" in
                --programs) programs=$2 ;;
                --revision) revision=$2 ;;
                --out) out=$2 ;;
            esac
            shift ;;
        --rpm) rpm=true ;;
        -h|--help) usage; exit 0 ;;
        *) echo "error  unknown argument $1" >&2; usage >&2; exit 2 ;;
    esac
    shift
done
case "$revision" in *[!0-9]*|'') echo "error  --revision needs a number, not \"$revision\"" >&2; exit 2 ;; esac

install_packages dpkg-dev debhelper python3
! $rpm || install_packages rpm
if [ -z "$programs" ]; then
    install_build_tools
    set_build_environment
    (cd "$root" && cargo build --locked --release -p posthouse-node -p posthouse-ctl)
    programs=${CARGO_TARGET_DIR:-$root/target}/release
fi
programs=$(cd "$programs" && pwd)
"$root/deploy/symbols.sh" "$programs"/posthouse{,ctl} ||
    echo 'warning  these programs may not run on RHEL 9. For that, build them on Debian 12' >&2
mkdir -p "$out"
out=$(cd "$out" && pwd)
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
# The same sources give the same packages. An archive of them has no commit, but its files have the commit's date.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2>/dev/null || stat -c %Y "$root/Cargo.toml")}
export SOURCE_DATE_EPOCH
maintainer="${DEBFULLNAME:-Posthouse} <${DEBEMAIL:-posthouse@$(hostname --fqdn 2>/dev/null || hostname)}>"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# ---- What both kinds of packages contain --------------------------------------------------------------------------
source=$work/posthouse-$version
tree=$source/tree
install -D -t "$tree/usr/bin" "$programs/posthouse" "$programs/posthousectl"
command -v cargo >/dev/null || install_build_tools
"$root/deploy/components.py" >"$work/components.txt"
for name in posthouse posthousectl; do
    # Not in /usr/share/doc, which small container images leave out.
    install -D -m 644 -t "$tree/usr/share/licenses/$name" "$work/components.txt"
    "$root/deploy/man.sh" "$programs/$name" "$tree/usr/share/man/man1"
    for target in bash:bash-completion/completions/$name zsh:zsh/vendor-completions/_$name \
        fish:fish/vendor_completions.d/$name.fish; do
        mkdir -p "$tree/usr/share/$(dirname "${target#*:}")"
        "$programs/$name" completion "${target%%:*}" >"$tree/usr/share/${target#*:}"
    done
done
for name in node front; do
    install -D -m 644 "$root/deploy/$name.example.toml" "$tree/usr/share/doc/posthouse/examples/$name.toml"
done
for name in node front peers; do
    # Packages have their programs in /usr/bin.
    mkdir -p "$tree/usr/lib/systemd/system"
    sed 's,/usr/local/bin/,/usr/bin/,' "$root/deploy/posthouse-$name.service" \
        >"$tree/usr/lib/systemd/system/posthouse-$name.service"
done
install -D -m 644 -t "$tree/usr/share/doc/posthouse/examples/monitoring" "$root"/deploy/monitoring/*
install -D -m 644 -t "$tree/usr/share/posthousectl/powershell/Posthouse" "$root"/deploy/powershell/Posthouse/*

# ---- .deb ---------------------------------------------------------------------------------------------------------
cp -r "$root/deploy/debian" "$root/CHANGELOG.md" "$source/"
MAINTAINER=$maintainer perl -pi -e 's/\@MAINTAINER\@/$ENV{MAINTAINER}/' "$source/debian/control"
for name in node front peers; do
    mv "$tree/usr/lib/systemd/system/posthouse-$name.service" "$source/debian/posthouse.posthouse-$name.service"
done
cat >"$source/debian/changelog" <<END
posthouse ($version-$revision) unstable; urgency=medium

  * Version $version: see changelog.gz beside this file.

 -- $maintainer  $(date --utc --date "@$SOURCE_DATE_EPOCH" --rfc-email)
END
(cd "$source" && dpkg-buildpackage --no-sign --build=binary --no-check-builddeps) >"$work/log" 2>&1 || {
    cat "$work/log" >&2
    exit 1
}
mv "$work"/*.deb "$work"/*.changes "$work"/*.buildinfo "$out/"

# ---- .rpm ---------------------------------------------------------------------------------------------------------
if $rpm; then
    for name in node front peers; do
        cp "$source/debian/posthouse.posthouse-$name.service" "$tree/usr/lib/systemd/system/posthouse-$name.service"
    done
    mv "$tree/usr/share/zsh/vendor-completions" "$tree/usr/share/zsh/site-functions"
    strip "$tree"/usr/bin/*
    payload=()
    [ "${DPKG_DEB_COMPRESSOR_TYPE:-}" != none ] || payload=(--define '_binary_payload w.ufdio')
    rpmbuild -bb --quiet "${payload[@]}" --define "_topdir $work/rpm" --define "_rpmdir $out" --define "tree $tree" \
        --define "version $version" --define "revision $revision" "$root/deploy/posthouse.spec"
fi
find "$out" -name "posthouse*$version-$revision*.deb" -o -name "posthouse*$version-$revision*.rpm"
