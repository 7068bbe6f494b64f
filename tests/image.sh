#!/usr/bin/env bash
# Builds the container image and runs a node in it, without rights and with a read-only root, until its health check passes.
# Then tests/compose.sh uses the image.
#
#   image.sh MACHINE PACKAGES    the directory of machine.sh, in place of the public base image; the directory of the packages
set -euo pipefail
machine=$1 packages=$2
file=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/deploy/Containerfile
work=$(mktemp -d)
# crun, the default, needs control groups that not every test machine has.
in_own_store() { podman --root "$work/images" --runroot "$work/run" --runtime runc "$@"; }
clean_up() {
    in_own_store rm --force --all --time 0 >/dev/null || true
    # The end of a container starts another podman, which can leave the store mounted.
    local tries=0
    until rm -rf "$work" 2>/dev/null; do
        [ $((tries += 1)) -lt 50 ] || { echo "error  $work cannot be removed" >&2; return 1; }
        umount "$work/images/overlay" 2>/dev/null || true
        sleep 0.2
    done
}
trap clean_up EXIT

# Without this file no index of all manual pages is made.
tar -C "$machine" --exclude ./var/lib/man-db/auto-update -c . | in_own_store import - localhost/debian
in_own_store build --isolation chroot --format docker --build-arg BASE=localhost/debian --tag posthouse --file "$file" "$packages"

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
in_own_store exec n1 posthousectl status
# The check notices a process that does not answer.
in_own_store kill --signal STOP n1
if in_own_store healthcheck run n1; then
    echo "error  a stopped node is called healthy" >&2
    exit 1
fi
in_own_store rm --force --time 0 n1

unshare --net --mount "${file%/deploy/*}/tests/compose.sh" "$work"
