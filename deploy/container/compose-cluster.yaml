# Three nodes, for clients on the same network: podman compose -f deploy/container/compose-cluster.yaml up
x-node: &node
  image: duramen
  read_only: true
  # An image in podman's default format has none of its own.
  healthcheck: {test: [CMD, /duramen, health], interval: 5s, timeout: 3s, start_period: 30s}
services:
  n1:
    <<: *node
    command: ["--node-name=n1"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    command: ["--node-name=n2", "--join=n1:8401"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    command: ["--node-name=n3", "--join=n1:8401"]
    volumes: ["n3:/data"]
volumes:
  n1:
  n2:
  n3:
