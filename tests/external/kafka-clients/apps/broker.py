"""Starts Apache Kafka: small brokers that are their own controllers."""

from apps.java import Java, Process
from nodes import free_port

FORMAT_S = 180


def start_broker(java: Java, settings: str = "", sasl_address: str = "") -> str:
    """Returns its address, at which it will soon listen. `settings` are further lines of its properties."""
    (address,) = start_brokers(java, 1, settings, sasl_address)
    return address


def start_brokers(java: Java, count: int, settings: str = "", sasl_address: str = "") -> dict[str, Process]:
    """By their addresses, in the order of their ids from 1 on. Each has a replica of every partition."""
    addresses = {number: [f"127.0.0.1:{free_port()}" for _ in range(2)] for number in range(1, count + 1)}
    voters = ",".join(f"{number}@{controller}" for number, (_, controller) in addresses.items())
    with_sasl = f",SASL_PLAINTEXT://{sasl_address}" if sasl_address else ""
    files = {}
    for number, (broker, controller) in addresses.items():
        files[broker] = java.directory / f"kafka{number}.properties"
        files[broker].write_text(f"""
            process.roles=broker,controller
            node.id={number}
            controller.quorum.voters={voters}
            controller.listener.names=CONTROLLER
            listeners=PLAINTEXT://{broker},CONTROLLER://{controller}{with_sasl}
            listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
            log.dirs={java.directory}/kafka{number}
            log.cleaner.dedupe.buffer.size=10485760
            default.replication.factor={count}
            offsets.topic.num.partitions=2
            offsets.topic.replication.factor={count}
            transaction.state.log.num.partitions=2
            transaction.state.log.replication.factor={count}
            transaction.state.log.min.isr=1
            share.coordinator.state.topic.num.partitions=2
            share.coordinator.state.topic.replication.factor={count}
            share.coordinator.state.topic.min.isr=1
            {settings}
        """)
    tool = ("kafka.tools.StorageTool", "format", "-t", "ZHVyYW1lbi1taWdyYXRpbw", "-c")
    for formatting in [java.start(*tool, file) for file in files.values()]:
        assert formatting.wait(FORMAT_S) == 0, "Kafka's directory was not formatted"
    return {broker: java.start("kafka.Kafka", file) for broker, file in files.items()}
