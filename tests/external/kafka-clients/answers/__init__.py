"""The same requests to duramen and to Apache Kafka, with their answers compared field by field."""
