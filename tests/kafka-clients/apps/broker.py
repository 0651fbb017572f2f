"""Starts Apache Kafka: one small broker that is its own controller."""

from apps.java import Java
from nodes import free_port

FORMAT_S = 180


def start_broker(java: Java, settings: str = "", sasl_address: str = "") -> str:
    """Returns its address, at which it will soon listen. `settings` are further lines of its properties."""
    broker, controller = (f"127.0.0.1:{free_port()}" for _ in range(2))
    with_sasl = f",SASL_PLAINTEXT://{sasl_address}" if sasl_address else ""
    properties = java.directory / "kafka.properties"
    properties.write_text(f"""
        process.roles=broker,controller
        node.id=1
        controller.quorum.voters=1@{controller}
        controller.listener.names=CONTROLLER
        listeners=PLAINTEXT://{broker},CONTROLLER://{controller}{with_sasl}
        listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
        log.dirs={java.directory}/kafka
        log.cleaner.dedupe.buffer.size=10485760
        offsets.topic.num.partitions=2
        offsets.topic.replication.factor=1
        transaction.state.log.num.partitions=2
        transaction.state.log.replication.factor=1
        transaction.state.log.min.isr=1
        share.coordinator.state.topic.num.partitions=2
        share.coordinator.state.topic.replication.factor=1
        share.coordinator.state.topic.min.isr=1
        {settings}
    """)
    formatting = java.start("kafka.tools.StorageTool", "format", "-t", "ZHVyYW1lbi1taWdyYXRpbw", "-c", properties)
    assert formatting.wait(FORMAT_S) == 0, "Kafka's directory was not formatted"
    java.start("kafka.Kafka", properties)
    return broker
