"""The API over `kafka://`. The peer is confluent-kafka, used directly on the same server."""

import json
import subprocess
from contextlib import closing, contextmanager

import kafkalite
from tests.benchmarks.wide.inputs import COMMAND, HEADERS, LARGE_64, MEDIUM, MEDIUM_64, ONE, Data, decode, encode
from tests.benchmarks.wide.reading import read_all, reading
from tests.benchmarks.wide.rows import SERVER_PIDS, cleanup, count, new_name, row
from tests.benchmarks.wide.writing import appending, transacting


@contextmanager
def serving(path):
    with subprocess.Popen(
        [COMMAND, "serve", path, "--port", "0"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as server:
        try:
            address = json.loads(server.stdout.readline())["bootstrap"]
            SERVER_PIDS.append(server.pid)
            yield address
        finally:
            SERVER_PIDS.clear()
            server.terminate()


def serve(data):
    """Start a server for the rest of this row, and return its address."""
    return cleanup.enter_context(serving(data.new_store()))


def fetching(data, address, starts, times=1):
    """Return a side that reads each partition to its end, from the positions that `starts` finds."""
    from confluent_kafka import Consumer, TopicPartition

    def side(clock):
        total = 0
        settings = {"bootstrap.servers": address, "group.id": "unused", "fetch.wait.max.ms": 10}
        with closing(Consumer(settings | {"enable.auto.commit": False})) as consumer, clock:
            for _ in range(times):
                ends = consumer.offsets_for_times([TopicPartition("orders", p, -1) for p in range(data.partitions)])
                ends = {end.partition: end.offset for end in ends}
                positions = [TopicPartition("orders", p, offset) for p, offset in starts(consumer, ends) if offset >= 0]
                left = sum(ends[position.partition] - position.offset for position in positions)
                consumer.assign(positions)
                total += left
                while left:
                    messages = consumer.consume(min(left, 1000), 1)
                    left -= count((m.key().decode(), m.headers(), decode(m.value())) for m in messages)
                consumer.unassign()
        return total

    return side


@row("url-read", "confluent-kafka", LARGE_64, HEADERS)
def url_read(data):
    address = serve(data)
    peer = fetching(data, address, lambda _, ends: [(p, 0) for p in ends])
    return reading(data, read_all, target=f"kafka://{address}"), peer


@row("url-tail", "confluent-kafka", MEDIUM, MEDIUM_64)
def url_tail(data):
    address = serve(data)
    peer = fetching(data, address, lambda _, ends: [(p, max(end - 10, 0)) for p, end in ends.items()], 10)
    return reading(data, lambda topic: topic.tail(10), 10, f"kafka://{address}"), peer


def producing(data, address, size):
    """Return a side that commits a transaction for `size` records at a time."""
    from confluent_kafka import Producer

    chunks = list(data.chunks(size))

    def side(clock):
        with kafkalite.connect(f"kafka://{address}") as store:
            name = data.topic(store, new_name()).name
        sender = Producer({"bootstrap.servers": address, "transactional.id": name, "linger.ms": 0})
        with clock:
            sender.init_transactions()
            sender.list_topics(name)
            for chunk in chunks:
                sender.begin_transaction()
                for key, value in zip(chunk["keys"], chunk["values"], strict=True):
                    sender.produce(name, encode(value), key)
                sender.commit_transaction()

    return side


@row("url-append-many", "confluent-kafka", MEDIUM_64)
def url_append_many(data):
    address = serve(ONE)
    return appending(data, 1000, f"kafka://{address}"), producing(data, address, 1000)


@row("url-transaction", "confluent-kafka", Data(100))
def url_transaction(data):
    address = serve(ONE)
    return transacting(data, f"kafka://{address}"), producing(Data(2 * data.size), address, 2)
