"""Two gateways forward into one topic of Apache Kafka, which goes down, while their mirrors are killed."""

import os
import random
import signal
import time
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, ResourceType

import kafkalite
from kafkalite.mirror import Mirror
from tests.kit import budget, procs
from tests.kit.apache_kafka import formatted, running
from tests.kit.ports import reserve_port

YEAR_MS = 365 * 86_400_000
PARTITIONS = {"berlin": 2, "lima": 3}
FAULTS = ["kill the broker", "kill a mirror", "pause the broker", "kill a mirror", "kill a mirror"]
ROUNDS = budget.size(1, release=3)
LONG_OUTAGES_S = budget.size([75], release=[75, 130])
"""Kafka aborts a transaction after 60 s."""
WRITE = """
import itertools, sys, time
import kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    topic = store.topic("sensors", value=str)
    for number in itertools.count(0, 10):
        for partition in range(topic.partition_count):
            topic.append_many([f"{sys.argv[2]} {partition} {number + n}" for n in range(10)], partition=partition)
        time.sleep(0.02)
"""
MIRROR = """
import logging, sys
from kafkalite.mirror import Mirror
logging.basicConfig(filename=sys.argv[3], format="%(asctime)s %(process)d %(message)s")
show = lambda status: print(status.records, flush=True)
Mirror(sys.argv[1], sys.argv[2], rename={"sensors": "readings"}, progress=show).run()
"""


def description(bootstrap: str) -> tuple[int, dict[str, object]]:
    """The topic's partition count, and each setting with its origin, according to Kafka."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    (future,) = admin.describe_configs([ConfigResource(ResourceType.TOPIC, "readings")]).values()
    settings: dict[str, object] = {name: (entry.value, entry.source) for name, entry in future.result().items()}
    return len(admin.list_topics("readings").topics["readings"].partitions), settings


def committed(bootstrap: str) -> dict[tuple[str, int], list[int]]:
    """The numbers that a plain Kafka consumer reads, by site and source partition."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "check", "enable.partition.eof": True})
    by_source: dict[tuple[str, int], list[int]] = {}
    for number in range(2):
        consumer.assign([TopicPartition("readings", number, 0)])
        while (message := consumer.poll(60)) is not None and (error := message.error()) is None:
            site, partition, value = (message.value() or b"").decode().split()
            assert int(partition) % 2 == number
            by_source.setdefault((site, int(partition)), []).append(int(value))
        assert message is not None
        assert error is not None
        assert error.code() == KafkaError._PARTITION_EOF
    consumer.close()
    return by_source


def wait_for_records(mirrors: Iterable[procs.Child]) -> None:
    """Wait until each mirror has committed more records. Fail if one has exited."""
    for child in mirrors:
        before = max(map(int, child.lines), default=0)
        deadline = time.monotonic() + 240
        while max(map(int, child.lines), default=0) == before:
            assert child.is_running(), child.complaints
            assert time.monotonic() < deadline
            time.sleep(0.1)


def test_two_gateways_into_one_topic(tmp_path: Path, seed: int) -> None:
    draw = random.Random(seed)
    port = reserve_port()
    bootstrap = f"127.0.0.1:{port}"
    (command,) = formatted(tmp_path, [port])
    url = f"kafka://{bootstrap}"
    paths = {site: tmp_path / site / "gateway.klite" for site in PARTITIONS}
    for site, path in paths.items():
        path.parent.mkdir()
        with kafkalite.connect(path, max_store_bytes=200_000_000) as store:
            store.topic("sensors", partitions=PARTITIONS[site], retention_bytes=10_000_000)

    with ExitStack() as stack:

        def start_mirror(site: str) -> procs.Child:
            return stack.enter_context(procs.python(MIRROR, paths[site], url, tmp_path / f"{site}.log"))

        broker = stack.enter_context(running(command, port, tmp_path / "broker.log"))
        admin = AdminClient({"bootstrap.servers": bootstrap})
        admin.create_topics([NewTopic("readings", 2, 1, config={"retention.ms": str(YEAR_MS)})])["readings"].result()
        del admin
        writers = [stack.enter_context(procs.python(WRITE, path, site)) for site, path in paths.items()]
        time.sleep(1)
        before = description(bootstrap)
        mirrors = {site: start_mirror(site) for site in paths}

        # Each round has two outages. The long ones come last.
        short_outages_s = [draw.uniform(3, 15) for _ in range(2 * ROUNDS - len(LONG_OUTAGES_S))]
        outages = [*LONG_OUTAGES_S, *short_outages_s]
        for fault in FAULTS * ROUNDS:
            wait_for_records(mirrors.values())
            time.sleep(draw.random())
            if fault == "kill a mirror":
                site = draw.choice(list(paths))
                mirrors[site].kill()
                mirrors[site] = start_mirror(site)
                continue
            os.kill(broker.pid, signal.SIGKILL if fault == "kill the broker" else signal.SIGSTOP)
            time.sleep(outages.pop())
            if fault == "kill the broker":
                broker = stack.enter_context(running(command, port, tmp_path / "broker.log"))
            else:
                os.kill(broker.pid, signal.SIGCONT)

        wait_for_records(mirrors.values())
        for child in (*writers, *mirrors.values()):
            child.kill()

        expected = {}
        for site, path in paths.items():
            status = Mirror(path, url, rename={"sensors": "readings"}).run(until="end")
            assert status.lag == 0
            with kafkalite.connect(path) as store:
                expected |= {(site, number): end for number, end in store.topic("sensors").end_offsets().items()}

        delivered = committed(bootstrap)
        assert {key: len(numbers) for key, numbers in delivered.items()} == expected
        assert [key for key, numbers in delivered.items() if numbers != list(range(len(numbers)))] == []
        assert description(bootstrap) == before

    lines = sum(len((tmp_path / f"{site}.log").read_text().splitlines()) for site in paths)
    print(f"{sum(expected.values())} records, {len(FAULTS) * ROUNDS} faults, {lines} log lines")
