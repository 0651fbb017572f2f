"""Applications that are built on Kafka, each with a trial against duramen. .ci/check kafka-apps runs them."""
