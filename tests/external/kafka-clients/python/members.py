"""Members of a group, each of which leaves after a while and is replaced.

../consumer_groups.py says what they print. Any error but a refused commit ends the process.
"""

import itertools
import os
import random
import sys
import threading
import time
import traceback
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

LIFE_S = (20, 60)
COMMIT_EVERY_S = 0.5
RESET = (KafkaError._AUTO_OFFSET_RESET, KafkaError.OFFSET_OUT_OF_RANGE)


def say(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def commit(consumer: Consumer) -> None:
    try:
        consumer.commit(asynchronous=False)
    except KafkaException as refused:
        if refused.args[0].code() != KafkaError._NO_OFFSET:
            print(f"no commit: {refused}", file=sys.stderr)


def member(nodes: str, topic: str, group: str, name: str, protocol_file: Path) -> None:
    def note(event: str, partitions: list[TopicPartition]) -> None:
        for at in partitions:
            say(f"{event} {name} {at.partition} {time.monotonic_ns()}")

    def revoked(consumer: Consumer, partitions: list[TopicPartition]) -> None:
        commit(consumer)
        note("revoked", partitions)

    protocol = protocol_file.read_text()
    say(f"uses {name.rpartition('.')[0]} {protocol}")
    choice = {"group.protocol": protocol} if protocol == "consumer" else {"partition.assignment.strategy": protocol}
    consumer = Consumer(
        {
            **choice,
            "bootstrap.servers": nodes,
            "group.id": group,
            "auto.offset.reset": "error",
            "enable.auto.commit": False,
            "fetch.min.bytes": 100_000,
            # Above fetch.wait.max.ms; docs/build/groups.md says why.
            "retry.backoff.ms": 1000,
            "log_level": 2,
        }
    )
    consumer.subscribe(
        [random.choice((topic, f"^{topic}.*"))],
        on_assign=lambda _, partitions: note("assigned", partitions),
        on_revoke=revoked,
        on_lost=lambda _, partitions: note("lost", partitions),
    )
    end = time.monotonic() + random.uniform(*LIFE_S)
    while (now := time.monotonic()) < end and protocol_file.read_text() == protocol:
        while time.monotonic() < now + COMMIT_EVERY_S:
            message = consumer.poll(COMMIT_EVERY_S)
            if message is None:
                continue
            if error := message.error():
                assert error.code() not in RESET and not error.fatal(), error
                print(error, file=sys.stderr)
            else:
                say(f"{message.partition()} {message.offset()}")
        commit(consumer)
    consumer.close()


def main(nodes: str, topic: str, group: str, name: str, count: str, protocol_file: str) -> None:
    def run(place: int) -> None:
        try:
            for life in itertools.count():
                member(nodes, topic, group, f"{name}.{place}.{life}", Path(protocol_file))
        except Exception:
            traceback.print_exc()
            os._exit(1)

    for place in range(int(count)):
        threading.Thread(target=run, args=(place,)).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
