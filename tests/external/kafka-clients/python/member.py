"""A member of a group that commits what it has processed, until SIGTERM: ../groups.py kills and replaces them.

It prints `partition offset` for each record, before it commits. A position that is not there is an error: the records
would be read again, or not at all.
"""

import signal
import sys

from confluent_kafka import Consumer, KafkaError, KafkaException

RESET = (KafkaError._AUTO_OFFSET_RESET, KafkaError.OFFSET_OUT_OF_RANGE)


def main(nodes: str, topic: str, group: str, strategy: str) -> None:
    stopped: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: stopped.append(number))
    consumer = Consumer(
        {
            "bootstrap.servers": nodes,
            "group.id": group,
            "auto.offset.reset": "error",
            "enable.auto.commit": False,
            "partition.assignment.strategy": strategy,
            "session.timeout.ms": 6_000,
            "heartbeat.interval.ms": 1_000,
            "log_level": 2,
        }
    )
    consumer.subscribe([topic])
    is_due = False
    while not stopped:
        messages = consumer.consume(100, 0.2)
        for message in messages:
            error = message.error()
            if error and error.code() in RESET:
                sys.exit(f"the position was lost: {error}")
            print(error or f"{message.partition()} {message.offset()}")
            is_due = is_due or not error
        sys.stdout.flush()
        if is_due:
            try:
                consumer.commit(asynchronous=False)
                is_due = False
            except KafkaException as refused:
                # During a rebalance. What this member keeps is committed after that; others process the rest again.
                is_due = refused.args[0].code() != KafkaError._NO_OFFSET
                print(f"no commit: {refused}", flush=True)
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
