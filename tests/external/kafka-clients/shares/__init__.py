"""Share groups: the same workers against duramen and against Apache Kafka."""
