# One node: podman compose -f deploy/container/compose.yaml up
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
      # The address by which clients outside of the container reach the published port.
      DURAMEN_KAFKA_ADVERTISED_ADDR: localhost:9092
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:8400:8400", "127.0.0.1:8080:8080"]
    volumes: ["data:/data"]
volumes:
  data:
