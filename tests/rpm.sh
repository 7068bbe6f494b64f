#!/usr/bin/env bash
# Installs the .rpm packages, upgrades them and removes them, with their scripts, and checks the user, owners and what is
# left. Needs mounts of its own:
#
#   unshare --mount rpm.sh MACHINE PACKAGES    the directory of machine.sh, in place of a distribution with rpm; the
#                                              directory of the packages
set -euo pipefail
machine=$1 packages=$2
spec=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/deploy/posthouse.spec
work=$(mktemp -d)
root=$work/root
mount -t tmpfs tmpfs "$work"
trap 'umount --lazy "$work" && rmdir "$work"' EXIT
mkdir "$work/changes" "$work/work" "$root"
mount -t overlay overlay -o "lowerdir=$machine,upperdir=$work/changes,workdir=$work/work" "$root"

# Nothing runs there. This one notes what the scripts ask systemd for.
mkdir -p "$root/run/systemd/system"
rm "$root/usr/bin/systemctl"
# shellcheck disable=SC2016 # It is for the other shell.
printf '#!/bin/sh\necho "$*" >>/asked\n' >"$root/usr/bin/systemctl"
chmod 755 "$root/usr/bin/systemctl"
in_root() { chroot "$root" "$@"; }
expect() { # WHAT EXPECTED FOUND
    [ "$2" = "$3" ] || { printf 'error  %s:\n%s\nexpected:\n%s\n' "$1" "$3" "$2" >&2; exit 1; }
}
expect_asked() { # LINES
    expect 'calls of systemctl' "$1" "$(cat "$root/asked")"
    rm "$root/asked"
}
run_rpm() { rpm --root "$root" "$@"; }

mapfile -t files < <(find "$packages" -name '*.rpm')
# Their dependencies are packages of distributions with rpm.
run_rpm --nodeps --install "${files[@]}"
expect_asked daemon-reload
expect 'the user' 'posthouse:/var/lib/posthouse:/sbin/nologin' "$(in_root getent passwd posthouse | cut -d: -f1,6,7)"
expect 'owners and modes' 'root:posthouse 750 /etc/posthouse
root:root 755 /usr/bin/posthouse
root:root 755 /usr/bin/posthousectl
root:root 644 /usr/lib/systemd/system/posthouse-front.service
root:root 644 /usr/lib/systemd/system/posthouse-node.service
root:root 644 /usr/lib/systemd/system/posthouse-peers.service' \
    "$(in_root sh -c "stat -c '%U:%G %a %n' /etc/posthouse /usr/bin/posthouse* /usr/lib/systemd/system/posthouse-*")"
for program in posthouse posthousectl; do in_root "$program" --version; done
symbols=$(dirname "$spec")/symbols.sh
"$symbols" "$root"/usr/bin/posthouse*
expect 'dependencies on libstdc++' '' "$(rpm --query --package --requires "${files[@]}" | grep -F stdc++)"
refusals=$(POSTHOUSE_GLIBC_MAX=2.33 "$symbols" "$root/usr/bin/apt" 2>&1) && refusals=
expect 'refusals of a program that needs more' 2 "$(grep -cE 'needs (GLIBC_2.34|libstdc)' <<<"$refusals")"

# The same files as a newer version, with small programs.
version=$(run_rpm --query --queryformat '%{VERSION}' posthouse)
mkdir "$work/tree"
run_rpm --query --list posthouse posthousectl | sed 's,^/,,' |
    tar -C "$root" --no-recursion --files-from - -c | tar -C "$work/tree" -x
rm -rf "$work/tree/usr/lib/.build-id"
for program in "$work"/tree/usr/bin/*; do cp /bin/true "$program"; done
rpmbuild -bb --quiet --define "_topdir $work/rpm" --define "_rpmdir $work/newer" --define '_binary_payload w0.gzdio' \
    --define "tree $work/tree" --define "version $version" --define 'revision 99' "$spec"
echo '[node]' >"$root/etc/posthouse/node.toml"
mkdir "$root/var/lib/posthouse"
user=$(in_root id posthouse)
mapfile -t files < <(find "$work/newer" -name '*.rpm')
run_rpm --nodeps --upgrade "${files[@]}"
expect_asked 'daemon-reload
try-reload-or-restart posthouse-front.service
--no-block try-restart posthouse-peers.service
--quiet is-active posthouse-node.service
daemon-reload'
expect 'the user after an upgrade' "$user" "$(in_root id posthouse)"
expect 'the packages after an upgrade' "posthouse $version-99
posthousectl $version-99" "$(run_rpm --query --all --queryformat '%{NAME} %{VERSION}-%{RELEASE}\n' | sort)"

run_rpm --nodeps --erase posthouse posthousectl
expect_asked 'disable --now posthouse-peers.service posthouse-front.service posthouse-node.service
daemon-reload'
expect 'what is left' '/etc/posthouse
/var/lib/posthouse' "$(in_root find /etc /usr /var -xdev -name '*posthouse*' | sort)"
expect 'the configuration' '[node]' "$(cat "$root/etc/posthouse/node.toml")"
echo 'the .rpm packages were installed, upgraded and removed'
