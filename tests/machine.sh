#!/usr/bin/env bash
# Makes the root directory of a small Debian machine, once for this machine, and prints it. tests/src/site boots
# copies of it. Its user "admin" may use sudo without a password. Where none can boot, prints only the reason, as an error.
#   tests/machine.sh [RELEASE]    such as trixie; by default the release of this machine
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. deploy/lib.sh

# What the standard installation has, and what docs/install.md installs: the machines reach no package server.
packages=systemd,systemd-sysv,dbus,netbase,adduser,procps,sudo,man-db,iproute2,libstdc++6,curl,keepalived,nftables
packages+=,ca-certificates,jq
# For Ansible.
packages+=,openssh-server,python3,python3-apt,xz-utils
# Not installed: apt finds them, and what they depend on, in /srv/debian.
offered='exim4-daemon-light postfix nginx libnginx-mod-stream frr ufw firewalld'
own_release=$(. /etc/os-release && echo "$VERSION_CODENAME")
release=${1:-$own_release}
# Ubuntu has some of these in universe.
components=$(. /etc/os-release && if [ "$ID" = ubuntu ]; then echo main,universe; else echo main; fi)
make_machine() {
    local mirror download
    mirror=$(apt-get indextargets --format '$(RELEASE) $(REPO_URI)' 'Created-By: Packages' |
        awk -v release="$own_release" '$1 == release { print $2; exit }')
    download='APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -qq install --download-only -o Dir::Cache::archives="$1/srv/debian"'
    mmdebstrap --quiet --variant=minbase --components="$components" --include="$packages" \
        --customize-hook='chroot "$1" useradd --create-home --shell /bin/bash admin' \
        --customize-hook='echo "admin ALL=(ALL) NOPASSWD: ALL" >"$1/etc/sudoers.d/admin"' \
        --customize-hook='mkdir -p "$1/srv/debian/partial"' \
        --customize-hook="for name in $offered; do $download \$name || exit; done" \
        "$release" "$1" "$mirror" >&2
    (cd "$1/srv/debian" && apt-ftparchive packages . >Packages)
    echo 'deb [trusted=yes] file:/srv/debian ./' >"$1/etc/apt/sources.list"
    chroot "$1" apt-get -qq update >&2
    echo 'debconf debconf/frontend select Noninteractive' | chroot "$1" debconf-set-selections
    # No test needs an index of the manual pages.
    rm "$1/var/lib/man-db/auto-update"
}
made_of=$({ echo "$packages $offered"; declare -f make_machine; } | sha256sum | cut -c1-12)
into="${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-machine/$release-$made_of"
not_run() {
    echo "NOT RUN: the tests of packages, because no Debian machine can boot here: $*" >&2
    exit 0
}
reason=$(unshare --mount true 2>&1) || not_run "$reason"
work=()
trap 'rm -rf "${work[@]}"' EXIT
install_packages apt-utils mmdebstrap systemd-container >&2
if [ ! -d "$into" ]; then
    echo "making a machine for the tests of packages, once for this machine" >&2
    mkdir -p "${into%/*}"
    new=$(mktemp -d "$into.XXXXXX")
    work+=("$new")
    make_machine "$new/root"
    mv "$new/root" "$into"
fi

# Boots it and switches it off, with the same steps as tests/src/site/machine.rs: some containers allow mounts and no more.
try=$(mktemp -d)
work+=("$try")
mkdir "$try/changes" "$try/work" "$try/root"
# shellcheck disable=SC2016 # The inner shell expands them.
timeout --signal KILL 60 unshare --mount sh -c '
    mount -t overlay overlay -o "lowerdir=$1,upperdir=$2/changes,workdir=$2/work" "$2/root" &&
        exec systemd-nspawn --quiet --register=no --keep-unit --console=pipe --private-network --machine=posthouse-try \
            --directory="$2/root" --boot systemd.unit=poweroff.target' sh "$into" "$try" </dev/null >"$try/log" 2>&1 ||
    not_run "$(tail -n 3 "$try/log")"
echo "$into"
