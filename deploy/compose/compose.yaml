# Three nodes, a front and a mail server on one machine, for trying things out: docs/containers.md.
x-node: &node
  image: localhost/posthouse
  restart: unless-stopped
  stop_grace_period: 60s
  secrets: [node, front, admin]

services:
  n1:
    <<: *node
    environment: { NODE_NAME: n1 }
    volumes: ["n1:/var/lib/posthouse", "./node.toml:/etc/posthouse/node.toml:ro"]
    ports: ["127.0.0.1:8443:8443"]
  n2:
    <<: *node
    environment: { NODE_NAME: n2 }
    volumes: ["n2:/var/lib/posthouse", "./node.toml:/etc/posthouse/node.toml:ro"]
  n3:
    <<: *node
    environment: { NODE_NAME: n3 }
    volumes: ["n3:/var/lib/posthouse", "./node.toml:/etc/posthouse/node.toml:ro"]
  front:
    image: localhost/posthouse
    command: [front]
    restart: unless-stopped
    healthcheck:
      test: [CMD, posthouse, check-health, --front]
    secrets: [front]
    volumes: ["front:/var/lib/posthouse", "./front.toml:/etc/posthouse/front.toml:ro"]
    ports: ["127.0.0.1:2525:2525"]
  # Files each message in /var/lib/posthouse/mail/new.
  mailbox:
    image: localhost/posthouse
    command: [sink, --listen, "0.0.0.0:2526", --maildir, /var/lib/posthouse/mail]
    healthcheck:
      disable: true
  # Applies relay.toml when the cluster has formed, and ends.
  configure:
    image: localhost/posthouse
    entrypoint: [sh, /etc/posthouse/configure.sh]
    healthcheck:
      disable: true
    secrets: [admin]
    volumes: ["./configure.sh:/etc/posthouse/configure.sh:ro", "./relay.toml:/etc/posthouse/relay.toml:ro"]

volumes:
  n1:
  n2:
  n3:
  front:

secrets:
  node: { file: ./secrets/node }
  front: { file: ./secrets/front }
  admin: { file: ./secrets/admin }
