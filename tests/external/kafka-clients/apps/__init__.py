"""Applications that are built on Kafka, each with a trial against duramen. .ci/kafka-apps runs them."""
