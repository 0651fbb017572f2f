"""confluent-kafka as a worker; __main__.py says what it does. usage: worker.py BROKERS NAME explicit|implicit"""

import os
import sys
import time

from confluent_kafka import AcknowledgeType, ShareConsumer

LOCK_S = 4


def security() -> dict[str, str]:
    if "SASL_USER" not in os.environ:
        return {}
    user = {"sasl.username": os.environ["SASL_USER"], "sasl.password": os.environ["SASL_PASSWORD"]}
    secured = {"security.protocol": "SASL_SSL", "ssl.ca.location": os.environ["SASL_CA"]}
    return user | secured | {"sasl.mechanism": os.environ["SASL_MECHANISM"]}


def work(brokers: str, name: str, mode: str) -> None:
    settings = {"bootstrap.servers": brokers, "group.id": name, "share.acknowledgement.mode": mode}
    consumer = ShareConsumer(settings | security())
    consumer.subscribe([name])
    while True:
        for message in consumer.poll(0.2):
            job, count = (message.value() or b"").decode(), message.delivery_count()
            print("job", job, count, flush=True)
            if (job, count) == ("die", 1):
                os._exit(0)
            if (job, count) == ("slow", 1):
                time.sleep(1.5 * LOCK_S)
            if mode == "explicit":
                releases = job == "release" or (job, count) == ("once", 1)
                kind = AcknowledgeType.REJECT if job == "reject" else AcknowledgeType.ACCEPT
                consumer.acknowledge(message, AcknowledgeType.RELEASE if releases else kind)


if __name__ == "__main__":
    work(*sys.argv[1:])
