#!/bin/sh
# Waits up to five minutes for the cluster, and applies relay.toml.
set -eu
unset POSTHOUSECTL_SOCKET
POSTHOUSECTL_CONFIG_DIR=$(mktemp -d)
export POSTHOUSECTL_CONFIG_DIR POSTHOUSECTL_ENDPOINT=n1:7180,n2:7180,n3:7180
timeout 300 sh -c '
    until posthousectl context add cluster --token-file /run/secrets/admin; do sleep 2; done
    until posthousectl apply -f /etc/posthouse/relay.toml --yes; do sleep 2; done'
