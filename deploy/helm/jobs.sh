#!/bin/sh
# The jobs of the chart. Each can be repeated.
#
#   resize RELEASE REPLICAS BEFORE    removes the nodes that go away, and allows the nodes that come; BEFORE is 0 if unknown
#   upgrade RELEASE REPLICAS BEFORE   the same, and then fails unless the cluster can spare a node
#   apply [OPTIONS]                   applies $FILES/relay.toml
#   import NAME                       imports the certificate in $FILES
set -eu
# The image names the socket of a node, and none runs here.
unset POSTHOUSECTL_SOCKET

# The cluster may not have formed yet. The deadline of the job ends the wait.
connect() {
    until posthousectl context add cluster --token-file "$FILES/admin-token"; do sleep 2; done
}

resize() {
    release=$1 replicas=$2 next=$3
    members=$(posthousectl node list -o name)
    for number in $(echo "$members" | sed -n "s/^$release-\([0-9]*\)\$/\1/p" | sort -rn); do
        [ "$number" -lt "$next" ] || next=$((number + 1))
        # Its volume stays, and messages would wait in it.
        [ "$number" -lt "$replicas" ] || posthousectl node remove "$release-$number" --move-queue --if-exists --yes
    done
    while [ "$next" -lt "$replicas" ]; do
        posthousectl node allow "$release-$next"
        next=$((next + 1))
    done
}

# Kubernetes replaces the highest pod first, also while another pod is down, and preStop can only delay that.
may_stop() {
    last=$(posthousectl node list -o name | sed -n "s/^$1-\([0-9]*\)\$/\1/p" | sort -rn | head -n 1)
    answer=0
    posthousectl node ok-to-stop "$1-$last" --wait 20s || answer=$?
    # A cluster that cannot answer has another exit code, and may need this upgrade.
    [ "$answer" = 1 ] || return 0
    echo "The upgrade would stop $1-$last now. If this upgrade repairs the cluster, add --no-hooks." >&2
    return 1
}

job=$1
shift
case $job in
    resize)
        connect
        resize "$@"
        ;;
    upgrade)
        connect
        resize "$@"
        may_stop "$1"
        ;;
    apply)
        connect
        posthousectl apply -f "$FILES/relay.toml" --yes "$@"
        ;;
    import)
        posthousectl context add cluster --from-file "$FILES/context.toml"
        posthousectl tls import "$1" --cert "$FILES/tls.crt" --key "$FILES/tls.key"
        ;;
esac
