#!/usr/bin/env bash
# Fails if a program needs more than glibc 2.34 and the libgcc_s of GCC 11, which RHEL 9 has.
#
#   deploy/symbols.sh PROGRAM...
#
# POSTHOUSE_GLIBC_MAX allows a newer glibc, for tests on a distribution that is newer than Debian 12.
set -euo pipefail
export LC_ALL=C
glibc=${POSTHOUSE_GLIBC_MAX:-2.34}
[ $# -gt 0 ] || { echo 'Usage: deploy/symbols.sh PROGRAM...' >&2; exit 2; }

is_at_most() { printf '%s\n' "$1" "$2" | sort --version-sort --check=quiet; }

is_available() {
    case "$1" in
        libc.so.6|libm.so.6|libdl.so.2|libpthread.so.0|librt.so.1|libgcc_s.so.1|ld-linux-*) ;;
        GLIBC_[0-9]*) is_at_most "${1#GLIBC_}" "$glibc" ;;
        GCC_[0-9]*) is_at_most "${1#GCC_}" 11.0 ;;
        *) return 1 ;;
    esac
}

result=0
for program in "$@"; do
    needs=$(readelf --wide --dynamic --version-info "$program" |
        sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p; s/.* Name: \([^ ]*\)  *Flags:.*/\1/p' | sort -u)
    for need in $needs; do
        is_available "$need" && continue
        symbol=$(readelf --wide --dyn-syms "$program" | sed -n "s/.* \([^ ]*\)@$need .*/\1/p" | sed -n 1p)
        echo "$program needs $need${symbol:+ for $symbol}" >&2
        result=1
    done
done
exit "$result"
