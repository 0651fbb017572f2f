# shellcheck shell=bash
# Kafka's own clients against a fresh node, as users run them: kcat and confluent-kafka, every codec, idempotent
# producers, seeks, times, topics, records that cross over to duramen's own commands, and a hung and a slow consumer.
source tests/external/lib.sh
find_program
need_program kcat
python_tools
make_work_directory
cd "$work"
start_node data
[ -n "$kafka" ] || fail "ports.json lacks the address for Kafka: $(cat data/ports.json)"

seq 1 1000 >lines
for codec in none gzip snappy lz4 zstd; do
  timeout 20 kcat -b "$kafka" -P -t "kcat-$codec" -z "$codec" -l lines || fail "kcat -P -z $codec"
  timeout 20 kcat -b "$kafka" -C -t "kcat-$codec" -o beginning -e -q >back || fail "kcat -C ($codec)"
  cmp lines back || fail "what kcat read is not what it wrote ($codec)"
done
group() { timeout 30 kcat -b "$kafka" -G ci-group -X auto.offset.reset=earliest -e -q kcat-none; }
group >back || fail "kcat -G"
cmp lines back || fail "a consumer group"
seq 1001 1010 | tee new | timeout 20 kcat -b "$kafka" -P -t kcat-none || fail "kcat -P"
group | cmp new - || fail "a consumer group goes on where it stopped"
timeout 20 kcat -b "$kafka" -Q -t kcat-none:0:-1 | grep 'offset 1010' >/dev/null || fail "kcat -Q"
"$duramen" consume kcat-zstd --rpc-addr "$rpc" | cmp lines - || fail "duramen consume of what kcat wrote"
"$duramen" produce log --rpc-addr "$rpc" <lines 2>/dev/null || fail "duramen produce"
timeout 20 kcat -b "$kafka" -C -t log -o beginning -e -q | cmp lines - || fail "kcat -C of what duramen wrote"

python - "$kafka" <<'PYTHON' || fail "confluent-kafka"
import sys, time
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka import OFFSET_BEGINNING, OFFSET_END
from confluent_kafka.admin import AdminClient, ConfigResource, NewPartitions, NewTopic

node = {"bootstrap.servers": sys.argv[1]}

def produce(topic, count, **settings):
    offsets, errors = [], []
    def done(error, message):
        errors.append(error) if error else offsets.append(message.offset())
    producer = Producer(node | settings)
    for number in range(count):
        producer.produce(topic, str(number), key="k", headers={"h": b"v"}, on_delivery=done)
    assert producer.flush(20) == 0 and not errors, (topic, settings, errors[:2])
    return offsets

def consumer(topic, offset, reset="earliest"):
    made = Consumer(node | {"group.id": "ci", "enable.auto.commit": False, "auto.offset.reset": reset})
    made.assign([TopicPartition(topic, 0, offset)])
    return made

def read(made, count):
    found, until = [], time.time() + 20
    while len(found) < count and time.time() < until:
        message = made.poll(0.2)
        if message:
            assert not message.error(), message.error()
            found.append(message)
    return found

for codec in ["none", "gzip", "snappy", "lz4", "zstd"]:
    topic = f"python-{codec}"
    offsets = produce(topic, 500, **{"compression.type": codec, "enable.idempotence": True})
    assert sorted(offsets) == list(range(500)), topic
    found = read(consumer(topic, OFFSET_BEGINNING), 500)
    assert [message.value() for message in found] == [str(n).encode() for n in range(500)], topic
    assert found[0].key() == b"k" and found[0].headers() == [("h", b"v")], topic
for acks in ["0", "1", "all"]:
    produce(f"acks-{acks}", 50, acks=acks)
    assert len(read(consumer(f"acks-{acks}", OFFSET_BEGINNING), 50)) == 50, acks

one = consumer("python-none", 300)
first = read(one, 1)[0]
assert first.offset() == 300
one.seek(TopicPartition("python-none", 0, 10))
assert read(one, 1)[0].offset() == 10
assert one.get_watermark_offsets(TopicPartition("python-none", 0), timeout=10) == (0, 500)
found = one.offsets_for_times([TopicPartition("python-none", 0, first.timestamp()[1])], timeout=10)
assert 0 <= found[0].offset <= 300, found
assert read(consumer("python-none", 9_999), 1)[0].offset() == 0, "out of range: earliest"

late = consumer("acks-all", OFFSET_END, "latest")
assert not late.poll(0.5)
produce("acks-all", 1)
assert read(late, 1)[0].offset() == 50

admin = AdminClient(node)
def done(futures):
    return [future.result(10) for future in futures.values()]
done(admin.create_topics([NewTopic("made", 2, 1, config={"retention.ms": "86400000"})]))
done(admin.create_partitions([NewPartitions("made", 3)]))
assert len(admin.list_topics("made", timeout=10).topics["made"].partitions) == 3
configs = done(admin.describe_configs([ConfigResource(ConfigResource.Type.TOPIC, "made")]))[0]
assert configs["retention.ms"].value == "86400000", configs
done(admin.delete_topics(["made"]))
try:
    done(admin.delete_topics(["made"]))
    raise SystemExit("a topic was deleted twice")
except KafkaException:
    pass
PYTHON
python "$root/tests/external/kafka-clients/lag.py" "$duramen" "$kafka" "$rpc" || fail "a hung and a slow consumer"
stop_node
echo "kafka: ok"
