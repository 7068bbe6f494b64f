#!/usr/bin/env bash
# Runs the commands of docs/containers.md for the Compose file. image.sh calls it in namespaces of its own.
#
#   compose.sh DIRECTORY    has the store with the image
set -euo pipefail
work=$1
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
ip link set lo up
# podman keeps the namespaces and names of its networks there.
for directory in /run/netns /run/containers; do
    mkdir -p "$directory"
    mount -t tmpfs tmpfs "$directory"
done
cat >"$work/storage.conf" <<END
[storage]
driver = "$(podman --root "$work/images" --runroot "$work/run" --runtime runc info --format '{{.Store.GraphDriverName}}')"
graphroot = "$work/images"
runroot = "$work/run"
END
cat >"$work/containers.conf" <<END
[containers]
default_ulimits = ["nofile=20000:20000", "nproc=1000:1000"]
[engine]
runtime = "runc"
[network]
network_backend = "netavark"
network_config_dir = "$work/networks"
END
export CONTAINERS_STORAGE_CONF=$work/storage.conf CONTAINERS_CONF=$work/containers.conf
cp -r "$root/deploy/compose" "$work"
cd "$work/compose"
clean_up() {
    [ $? = 0 ] || for name in n1 front configure; do podman logs --tail 15 "compose_${name}_1" || true; done
    podman-compose down --timeout 0 --volumes >/dev/null 2>&1
}
trap clean_up EXIT

# block NUMBER: the commands of that block of the page.
block() { awk -v wanted="$1" '/^```$/ { inside = 0 } inside && number == wanted; /^```sh/ { inside = 1; number++ }' "$root/docs/containers.md"; }
bash -ec "$(block 2)" >"$work/up.log" 2>&1 || { cat "$work/up.log"; exit 1; }
[ "$(timeout 180 podman wait compose_configure_1)" = 0 ]
SECONDS=0
until said=$(bash -ec "$(block 3)" 2>&1 </dev/null) && grep -q 'Page one' <<<"$said"; do
    [ $SECONDS -lt 90 ] || { echo "$said"; exit 1; }
    sleep 1
done
grep -q '^Received: ' <<<"$said"
echo "the Compose file relayed a message"
