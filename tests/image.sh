#!/usr/bin/env bash
# Builds the container image and runs a node in it, without rights and with a read-only root, until its health check passes.
# Then tests/compose.sh uses the image. Needs mounts of its own:
#
#   unshare --mount image.sh MACHINE PACKAGES    the directory of machine.sh, in place of the public base image; the
#                                                directory of the packages
set -euo pipefail
machine=$1 packages=$2
file=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/deploy/Containerfile
work=$(mktemp -d)
mount -t tmpfs tmpfs "$work"
export TMPDIR=$work
# crun, the default, needs control groups that not every test machine has.
in_own_store() { podman --root "$work/images" --runroot "$work/run" --runtime runc "$@"; }
clean_up() {
    in_own_store rm --force --all --time 0 >/dev/null || true
    umount --lazy "$work"
    rm -rf "$work"
}
trap clean_up EXIT

# Without Debian's packages, and large directories that the image does not use.
tar -C "$machine" --exclude=./{etc/apt/sources.list,srv/debian} \
    --exclude=./usr/{share/{doc,man,locale,groff,zoneinfo},lib/{python3\*,udev,\*/gconv}} -cf "$work/base.tar" .
in_own_store import "$work/base.tar" localhost/debian
in_own_store build --layers=false --isolation chroot --format docker --build-arg BASE=localhost/debian --tag posthouse \
    --file "$file" "$packages"

mkdir "$work/data"
cat >"$work/node.toml" <<'END'
[node]
name = "n1"
data_dir = "/var/lib/posthouse"

[cluster]
listen = "127.0.0.1:7180"

[[smtp]]
listen = "0.0.0.0:2525"
service_port = 25
END
in_own_store run --detach --name n1 --network none --read-only --cap-drop ALL --security-opt no-new-privileges \
    --ulimit nofile=20000:20000 --ulimit nproc=1000:1000 \
    --volume "$work/data:/var/lib/posthouse:U" --volume "$work/node.toml:/etc/posthouse/node.toml:ro" posthouse
SECONDS=0
until in_own_store healthcheck run n1; do
    [ $SECONDS -lt 120 ] || { in_own_store logs n1; exit 1; }
    sleep 0.2
done
in_own_store exec n1 posthousectl cluster init --name mail --postmaster admin@corp.example
in_own_store exec n1 posthousectl cluster status
# The check notices a process that does not answer.
in_own_store kill --signal STOP n1
if in_own_store healthcheck run n1; then
    echo "error  a stopped node is called healthy" >&2
    exit 1
fi
in_own_store rm --force --time 0 n1

unshare --net --mount "${file%/deploy/*}/tests/compose.sh" "$work"
