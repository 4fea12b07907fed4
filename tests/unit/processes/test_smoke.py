"""The few unit tests that use real processes. `tests/integration` explores each subject in depth."""

import json
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import confluent_kafka
import pytest

import kafkalite
from tests.conftest import OpenStore
from tests.kit import procs
from tests.kit.forks import Forked
from tests.kit.manual_clock import PATIENCE_S, until
from tests.unit.console.kit import api_of

pytestmark = pytest.mark.real_time

OPEN = """
import itertools, sys, kafkalite
store = kafkalite.connect(sys.argv[1])
orders = store.topic("orders", value=int)
"""
"""The beginning of each child's program."""


@pytest.fixture
def store(open_store: OpenStore, tmp_path: Path) -> kafkalite.Store:
    return open_store(tmp_path / "shop.klite")


@pytest.fixture
def orders(store: kafkalite.Store) -> kafkalite.Topic[bytes, int]:
    return store.topic("orders", value=int)


@pytest.fixture
def children() -> Iterator[ExitStack]:
    """Kills the processes that a test has entered."""
    with ExitStack() as stack:
        yield stack


def values(topic: kafkalite.Topic[bytes, int]) -> list[int | None]:
    return [record.value for record in topic.read()]


def command(*arguments: object) -> procs.Child:
    return procs.Child([sys.executable, "-m", "kafkalite", *map(str, arguments)])


@pytest.mark.quick
def test_sigkill_loses_no_acknowledged_record(open_store: OpenStore, tmp_path: Path) -> None:
    program = "for number in itertools.count():\n    orders.append(number)\n    print(number)"
    with procs.python(OPEN + program, tmp_path / "shop.klite") as writer:
        writer.wait_for("100")
        writer.kill()
    stored = values(open_store(tmp_path / "shop.klite").topic("orders", value=int))
    assert stored == list(range(len(stored)))
    assert len(stored) - len(writer.lines) in (0, 1)  # it may have died between the append and the print


@pytest.mark.gate
def test_processes_append_to_one_file_concurrently(
    store: kafkalite.Store, orders: kafkalite.Topic[bytes, int], children: ExitStack
) -> None:
    program = (
        "print('ready')\nstart = int(input())\nfor number in range(start, start + 100):\n    orders.append(number)"
    )
    writers = {start: children.enter_context(procs.python(OPEN + program, store.path)) for start in (0, 100, 200)}
    for writer in writers.values():
        writer.wait_for("ready")
    for start, writer in writers.items():
        writer.say(str(start))
    for writer in writers.values():
        writer.succeed()
    stored = [value for value in values(orders) if value is not None]
    assert sorted(stored, key=lambda value: value // 100) == list(range(300))  # stable: each writer's order is kept


def test_a_reader_follows_another_process(store: kafkalite.Store, orders: kafkalite.Topic[bytes, int]) -> None:
    with procs.python(OPEN + "for record in orders.read(until=None):\n    print(record.value)", store.path) as reader:
        for number in range(3):
            orders.append(number)
            reader.wait_for(str(number))
        assert reader.lines == ["0", "1", "2"]


@pytest.mark.needs("fork")
@pytest.mark.quick
def test_a_forked_child_uses_its_parents_store(orders: kafkalite.Topic[bytes, int]) -> None:
    orders.append(1)
    child = Forked(lambda: orders.append(2).offset)
    try:
        assert child.result() == 1
    finally:
        child.close()
    orders.append(3)
    assert values(orders) == [1, 2, 3]


HANG_AT_3 = """
with store.{}("billing", orders) as group:
    for record in group:
        print(record.value)
        if record.value == 3:
            input()
"""


@pytest.mark.gate
def test_a_group_resumes_at_the_record_of_a_killed_member(
    store: kafkalite.Store, orders: kafkalite.Topic[bytes, int]
) -> None:
    orders.append_many(range(6))
    with procs.python(OPEN + HANG_AT_3.format("consumer_group"), store.path) as member:
        member.wait_for("3")
        member.kill()
    with store.consumer_group("billing", orders) as group:
        assert [record.value for record in group.records(until="end")] == [3, 4, 5]


def test_the_job_of_a_killed_worker_is_delivered_again(
    store: kafkalite.Store, orders: kafkalite.Topic[bytes, int]
) -> None:
    orders.append(3)
    with procs.python(OPEN + HANG_AT_3.format("share_group"), store.path) as worker:
        worker.wait_for("3")
        worker.kill()
    with store.share_group("billing", orders) as group:
        assert [(job.value, job.delivery_count) for job in group.poll(timeout=PATIENCE_S)] == [(3, 2)]


@pytest.mark.gate
def test_a_worker_pool_handles_each_record_and_keeps_dead_letters(store: kafkalite.Store, tmp_path: Path) -> None:
    (tmp_path / "billing.py").write_text(
        "import os\n\ndef bill(order):\n    assert order.value != 4\n    os.write(1, b'%d\\n' % order.value)\n"
    )
    store.topic("bills", partitions=2, value=kafkalite.JSON).append_many(range(6))
    failed = store.topic("failed")
    options = "billing:bill --group g --topic bills --value json --workers 2 --dead-letter failed --burst"
    options += " --retries 1 --backoff 0.01"
    work = [sys.executable, "-m", "kafkalite", "work", str(store.path), *options.split()]
    with procs.Child(work, cwd=tmp_path) as pool:
        assert sorted(pool.succeed()) == ["0", "1", "2", "3", "5"]
    assert [record.value for record in failed.read()] == [b"4"]


@pytest.mark.gate
def test_a_kafka_client_loses_nothing_when_the_server_is_killed(store: kafkalite.Store) -> None:
    topic = store.topic("orders")
    sent = [b"%d" % number for number in range(100)]

    with command("serve", store.path, "--port", 0) as server:
        until(lambda: any("is served at" in line for line in server.complaints), "the server listens")
        (address,) = re.findall(r"127\.0\.0\.1:\d+", " ".join(server.complaints))

        outcomes: list[object] = []
        producer = confluent_kafka.Producer({"bootstrap.servers": address, "enable.idempotence": True})
        for value in sent:
            producer.produce("orders", value, on_delivery=lambda error, _: outcomes.append(error))
        producer.flush(PATIENCE_S)
        assert outcomes == [None] * len(sent)

        consumer = confluent_kafka.Consumer(
            {"bootstrap.servers": address, "group.id": "g", "auto.offset.reset": "earliest"}
        )
        consumer.subscribe(["orders"])
        messages = consumer.consume(len(sent), PATIENCE_S)
        assert [message.value() for message in messages] == sent

        consumer.close()
        producer.close()
        server.kill()

    assert [record.value for record in topic.read()] == sent


@pytest.mark.needs("sh")
def test_the_command_line_works_in_a_pipeline(store: kafkalite.Store) -> None:
    store.topic("orders")
    script = 'printf "tea\\ncake\\n" | "$0" -m kafkalite produce "$1" orders && "$0" -m kafkalite consume "$1" orders'
    with procs.Child(["sh", "-c", script, sys.executable, str(store.path)]) as shell:
        assert shell.succeed() == ["tea", "cake"]


@pytest.mark.gate
def test_the_console_runs_a_query_in_a_separate_process(store: kafkalite.Store) -> None:
    store.topic("bills", value=kafkalite.JSON).append_many([{"amount": 3}, {"amount": 4}])
    with api_of(store) as api:
        api("prepare_sql")
        lines = api("sql", query="SELECT sum(amount) AS total FROM bills").splitlines()
    assert list(map(json.loads, lines)) == [
        {"is_endless": False, "columns": ["total"]},
        {"kinds": ["number"]},
        [7],
        {"is_truncated": False, "warnings": []},
    ]
