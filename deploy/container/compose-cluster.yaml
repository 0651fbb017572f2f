# Three nodes: podman compose -f deploy/container/compose-cluster.yaml up
# Kafka's clients connect to localhost:19091, 19092 or 19093 on the host, and to n1:9092, n2:9092 or n3:9092 in other
# containers. Each node has a second listener for the host. After the @ is the address at which its port is published.
x-node: &node
  image: duramen
  read_only: true
  # An image in podman's default format has none of its own.
  healthcheck: {test: [CMD, /duramen, health], interval: 5s, timeout: 3s, start_period: 30s}
# The nodes bootstrap the cluster together, so one that has lost its volume cannot start a second cluster. To let it
# join again, run `duramen node remove NAME` in another container.
x-cluster: &cluster
  # For development: no TLS, and ports that are published on loopback only. Remove this when you set up TLS.
  DURAMEN_INSECURE_LISTEN: "true"
  DURAMEN_CLUSTER_FOUNDERS: n1,n2,n3
  DURAMEN_GOSSIP_JOIN: n1:8401,n2:8401,n3:8401
services:
  n1:
    <<: *node
    command: ["--node-name=n1"]
    environment:
      <<: *cluster
      DURAMEN_KAFKA_LISTENERS: "host=0.0.0.0:9094@localhost:19091"
    ports: ["127.0.0.1:19091:9094"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    command: ["--node-name=n2"]
    environment:
      <<: *cluster
      DURAMEN_KAFKA_LISTENERS: "host=0.0.0.0:9094@localhost:19092"
    ports: ["127.0.0.1:19092:9094"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    command: ["--node-name=n3"]
    environment:
      <<: *cluster
      DURAMEN_KAFKA_LISTENERS: "host=0.0.0.0:9094@localhost:19093"
    ports: ["127.0.0.1:19093:9094"]
    volumes: ["n3:/data"]
volumes:
  n1:
  n2:
  n3:
