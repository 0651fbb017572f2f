"""aiokafka in the matrix of clients: ../programs.py says what its commands do."""

import asyncio
import os
import signal
import ssl
import sys
from collections.abc import Callable
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic


def reach(nodes: str) -> dict[str, Any]:
    if "SASL_MECHANISM" not in os.environ:
        return {"bootstrap_servers": nodes}
    return {
        "bootstrap_servers": nodes,
        "security_protocol": "SASL_SSL",
        "ssl_context": ssl.create_default_context(cafile=os.environ["SASL_CA"]),
        "sasl_mechanism": os.environ["SASL_MECHANISM"],
        "sasl_plain_username": os.environ["SASL_USER"],
        "sasl_plain_password": os.environ["SASL_PASSWORD"],
    }


async def create(nodes: str, topic: str, replicas: str) -> None:
    admin = AIOKafkaAdminClient(**reach(nodes))
    await admin.start()
    answer = await admin.create_topics([NewTopic(topic, 3, int(replicas))])
    await admin.close()
    assert answer.topic_errors[0][1] == 0, answer


async def produce(nodes: str, topic: str, idempotent: str = "") -> None:
    loop = asyncio.get_running_loop()
    async with AIOKafkaProducer(enable_idempotence=bool(idempotent), **reach(nodes)) as producer:
        sent = []
        while line := await loop.run_in_executor(None, sys.stdin.readline):
            sent.append(await producer.send(topic, line.rstrip("\n").encode()))
        await asyncio.gather(*sent)


async def consume(nodes: str, topic: str, group: str) -> None:
    stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
    async with AIOKafkaConsumer(topic, group_id=group, auto_offset_reset="earliest", **reach(nodes)) as consumer:
        while not stopped.is_set():
            for messages in (await consumer.getmany(timeout_ms=100)).values():
                for message in messages:
                    print(message.value.decode(), flush=True)


async def read(nodes: str, topic: str, isolation: str, *starts: str) -> None:
    async with AIOKafkaConsumer(isolation_level=isolation, auto_offset_reset="none", **reach(nodes)) as consumer:
        partitions = [TopicPartition(topic, partition) for partition in range(len(starts))]
        consumer.assign(partitions)
        for partition, start in zip(partitions, starts, strict=True):
            consumer.seek(partition, int(start))
        ends = await consumer.end_offsets(partitions)
        while True:
            for messages in (await consumer.getmany(timeout_ms=100)).values():
                for one in messages:
                    print(one.partition, one.offset, one.key.decode(), (one.value or b"NULL").decode(), flush=True)
            for partition in [one for one, end in ends.items() if await consumer.position(one) >= end]:
                print("end", partition.partition, ends.pop(partition), flush=True)


async def transact(nodes: str, topic: str, group: str = "") -> None:
    producer = AIOKafkaProducer(transactional_id=topic, transaction_timeout_ms=300_000, **reach(nodes))
    steps: dict[str, Callable[..., Any]] = {
        "init": producer.start,
        "begin": producer.begin_transaction,
        "send": lambda to, value: producer.send_and_wait(topic, value.encode(), value.encode(), int(to)),
        "position": lambda offset: producer.send_offsets_to_transaction({TopicPartition(group, 0): int(offset)}, group),
        "commit": producer.commit_transaction,
        "abort": producer.abort_transaction,
    }
    while line := await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline):
        step, *arguments = line.split()
        try:
            await steps[step](*arguments)
            print("ok", flush=True)
        except Exception as error:
            print(repr(error), flush=True)


if __name__ == "__main__":
    commands: dict[str, Callable[..., Any]] = {
        "create": create,
        "produce": produce,
        "consume": consume,
        "read": read,
        "transact": transact,
    }
    asyncio.run(commands[sys.argv[1]](*sys.argv[2:]))
