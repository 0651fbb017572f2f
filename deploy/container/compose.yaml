# One node: podman compose -f deploy/container/compose.yaml up
# Kafka's clients connect to localhost:9092 on the host, and to duramen:9092 in other containers.
services:
  duramen:
    image: duramen
    build:
      context: ../../target/dist
      dockerfile: ../../deploy/container/Containerfile
    read_only: true
    # An image in podman's default format has none of its own.
    healthcheck: {test: [CMD, /duramen, health], interval: 5s, timeout: 3s, start_period: 30s}
    environment:
      # For development: no TLS, and ports that are published on loopback only. Remove this when you set up TLS.
      DURAMEN_INSECURE_LISTEN: "true"
      # A second listener for the host. After the @ is the address at which its port is published.
      DURAMEN_KAFKA_LISTENERS: host=0.0.0.0:9094@localhost:9092
    ports: ["127.0.0.1:9092:9094", "127.0.0.1:8400:8400", "127.0.0.1:8080:8080"]
    volumes: ["data:/data"]
volumes:
  data:
