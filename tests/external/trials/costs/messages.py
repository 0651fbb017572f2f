"""The Raft messages that a record costs on a partition with little traffic.

They are counted on the wire, because `duramen_peer_messages_total` counts a bundle for several partitions only once.
"""

import time
from collections import defaultdict
from collections.abc import Iterator

from nodes import wait

from .figure import Figure
from .harness import Load, Programs, proxied_cluster
from .proxy import Observer

MESSAGES_MAX = 15
# An append to each of two followers, and their responses. A lower count means that the decoder misses messages.
MESSAGES_MIN = 4
PARTITIONS = 100

HTTP2_PREFACE_BYTES = 24
HTTP2_HEADER_BYTES = 9
HTTP2_DATA = 0
GRPC_HEADER_BYTES = 5
PROTOBUF_VARINT = 0
PROTOBUF_FIXED_BYTES = {1: 8, 5: 4}
# The fields of `PeerFrame` in peer.proto that are not Raft messages.
NODE_FIELDS = {1: "introduction", 5: "condition", 6: "status", 7: "clock", 9: "wants_ack"}
HEARTBEAT_FIELD = 10
SILENT_LEADERS_FIELD = 2
# An `Introduction` begins with field 1, the cluster's id of 36 characters.
INTRODUCTION_PREFIX = b"\x0a\x24"


def take(buffer: bytearray, count: int) -> bytearray:
    taken = buffer[:count]
    del buffer[:count]
    return taken


def take_varint(buffer: bytearray) -> int:
    (byte,) = take(buffer, 1)
    return byte if byte < 0x80 else byte - 0x80 + (take_varint(buffer) << 7)


def protobuf_fields(message: bytearray) -> Iterator[tuple[int, bytearray]]:
    """Yields the number and the content of each field. The content of a varint is left out."""
    while message:
        number, wire_type = divmod(take_varint(message), 8)
        if wire_type == PROTOBUF_VARINT:
            take_varint(message)
            yield number, bytearray()
        else:
            yield number, take(message, PROTOBUF_FIXED_BYTES.get(wire_type) or take_varint(message))


def take_frames(buffer: bytearray, header_bytes: int, length: slice) -> Iterator[tuple[bytearray, bytearray]]:
    """Removes the complete frames, and yields their headers and payloads. `length` locates a header's length field."""
    while len(buffer) >= header_bytes + (payload_bytes := int.from_bytes(buffer[length], "big")):
        yield take(buffer, header_bytes), take(buffer, payload_bytes)


def count_messages(field: int, content: bytearray) -> int:
    """Counts the messages in a field of a `PeerFrame`. A node's heartbeat also counts for each partition it lists."""
    if field == HEARTBEAT_FIELD:
        return 1 + sum(number == SILENT_LEADERS_FIELD for number, _ in protobuf_fields(content))
    return 0 if field in NODE_FIELDS else 1


class ConnectionDecoder:
    """Counts the Raft messages in the `Exchange` calls of one gRPC connection."""

    def __init__(self) -> None:
        self.messages = 0
        self.preface_bytes_left = HTTP2_PREFACE_BYTES
        self.buffer = bytearray()
        self.streams: dict[int, bytearray] = defaultdict(bytearray)
        self.exchange_streams: set[int] = set()

    def feed(self, chunk: bytes) -> None:
        self.buffer += chunk
        self.preface_bytes_left -= len(take(self.buffer, self.preface_bytes_left))
        for header, payload in take_frames(self.buffer, HTTP2_HEADER_BYTES, length=slice(0, 3)):
            if header[3] == HTTP2_DATA:
                self.feed_stream(int.from_bytes(header[5:], "big"), payload)

    def feed_stream(self, stream: int, payload: bytearray) -> None:
        self.streams[stream] += payload
        for _, message in take_frames(self.streams[stream], GRPC_HEADER_BYTES, length=slice(1, 5)):
            for number, content in protobuf_fields(message):
                if NODE_FIELDS.get(number) == "introduction" and content.startswith(INTRODUCTION_PREFIX):
                    self.exchange_streams.add(stream)
                elif stream in self.exchange_streams:
                    self.messages += count_messages(number, content)


class MessageCounter:
    """Counts the Raft messages of a whole cluster."""

    def __init__(self) -> None:
        self.decoders: list[ConnectionDecoder] = []

    def observe_connection(self) -> Observer:
        decoder = ConnectionDecoder()
        self.decoders.append(decoder)
        return decoder.feed

    def total(self) -> int:
        return sum(decoder.messages for decoder in self.decoders)

    def total_when_idle(self) -> int:
        """Waits for the heartbeats that follow the last record, since they are part of its cost."""

        def is_idle() -> bool:
            before = self.total()
            time.sleep(0.5)
            return self.total() - before < PARTITIONS

        wait("idle partitions", 60, is_idle)
        return self.total()


def per_record(programs: Programs) -> Iterator[Figure]:
    counter = MessageCounter()
    flags = f"-shape steady -partitions {PARTITIONS} -rate {PARTITIONS} -duration 10s"
    with (
        proxied_cluster(programs.duramen, 0, counter.observe_connection) as cluster,
        Load(programs, cluster, flags) as load,
    ):
        cluster.until_healthy()
        before = counter.total_when_idle()
        records = load.run()["records"]
        messages = (counter.total_when_idle() - before) / records
    assert messages >= MESSAGES_MIN, f"only {messages:.1f} messages per record: adapt the decoder to peer.proto"
    yield Figure("Raft messages per record, at one record per partition and second", messages, at_most=MESSAGES_MAX)
