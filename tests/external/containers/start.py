"""Python's module, as modules.py describes. usage: start.py IMAGE zookeeper|kraft"""

import sys

from testcontainers.community.kafka import KafkaContainer

container = KafkaContainer(sys.argv[1])
with container.with_kraft() if sys.argv[2] == "kraft" else container as kafka:
    print("kafka", kafka.get_bootstrap_server(), flush=True)
    sys.stdin.read()
