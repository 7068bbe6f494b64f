#!/usr/bin/env bash
# Fetches servers that the tests use and that must not be installed, because they would start at once: unpacks Postfix,
# Exim and BIND's named into the directory that is named. Tests whose server is missing fail.
set -euo pipefail
into=$1
command -v apt-get >/dev/null && command -v dpkg-deb >/dev/null || { echo "no apt-get, so no servers of others: their tests will fail"; exit 0; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Unpacks Debian packages into $work/unpacked.
unpack() {
    rm -rf "$work/unpacked" "$work"/*.deb
    (cd "$work" && apt-get download -qq "$@" >/dev/null 2>&1) || { echo "$1 cannot be fetched: its test will fail"; return 1; }
    for package in "$work"/*.deb; do dpkg-deb -x "$package" "$work/unpacked"; done
}

if [ ! -x "$into/usr/sbin/postalias" ] && unpack postfix; then
    mkdir -p "$into/usr/sbin" "$into/usr/lib"
    cp -r "$work/unpacked/usr/lib/postfix" "$into/usr/lib/"
    cp "$work"/unpacked/usr/sbin/{smtp-sink,postmap,postconf,postalias} "$into/usr/sbin/"
fi
if [ ! -x "$into/exim/exim4" ] && unpack exim4-daemon-light libidn12; then
    mkdir -p "$into/exim"
    find "$work/unpacked" -name 'libidn.so.12*' -exec cp -P {} "$into/exim/" \;
    # Without the mode that would make it root's: it delivers as whoever runs it.
    install -m 755 "$work/unpacked/usr/sbin/exim4" "$into/exim/exim4"
fi
if [ ! -x "$into/usr/sbin/named" ] && unpack bind9; then
    mkdir -p "$into/usr/sbin"
    cp "$work/unpacked/usr/sbin/named" "$into/usr/sbin/"
fi
