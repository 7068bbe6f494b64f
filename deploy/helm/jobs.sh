#!/bin/sh
# The jobs of the chart. Each can be repeated.
#
#   resize RELEASE REPLICAS BEFORE    removes the nodes that go away, and allows the nodes that come; BEFORE is 0 if unknown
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

job=$1
shift
case $job in
    resize)
        connect
        resize "$@"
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
