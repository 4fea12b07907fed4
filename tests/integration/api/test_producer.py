"""Integration tests that extend `tests/unit/api/test_producer.py`."""

import subprocess
import sys
from collections.abc import Callable

import pytest

from kafkalite import (
    Store,
)
from tests.kit import procs
from tests.unit.api.kit import AN_HOUR, values

OpenStore = Callable[..., Store]


@pytest.mark.parametrize("linger_ms", [5, AN_HOUR])
def test_an_interpreter_that_exits_without_close_delivers(store: Store, linger_ms: int) -> None:
    code = """
import kafkalite, sys
store = kafkalite.connect(sys.argv[1])
producer = store.producer(linger_ms=float(sys.argv[2]))
producer.send(store.topic("t"), b"one")
producer.send_many("t", [b"two", b"three"])
producer.send("t", b"four")
"""
    topic = store.topic("t")
    with procs.python(code, store.path if store.path.suffix else f"{store.path}/", linger_ms) as child:
        child.succeed()
    assert values(topic) == [b"one", b"two", b"three", b"four"]


def test_an_uncaught_exception_does_not_keep_the_rest_from_being_delivered(store: Store) -> None:
    code = """
import kafkalite, sys
store = kafkalite.connect(sys.argv[1])
store.producer(linger_ms=3600000).send(store.topic("t"), b"v")
raise SystemExit("mine")
"""
    topic = store.topic("t")
    with procs.python(code, store.path if store.path.suffix else f"{store.path}/") as child:
        assert child.wait() == 1
    assert values(topic) == [b"v"]


def test_records_that_fail_at_exit_are_reported(store: Store) -> None:
    code = """
import kafkalite, sys
store = kafkalite.connect(sys.argv[1])
producer = store.producer(linger_ms=3600000)
producer.send(store.topic("t"), b"lost")
store.delete_topic("t")
"""
    path = store.path if store.path.suffix else f"{store.path}/"

    process = subprocess.run([sys.executable, "-c", code, path], capture_output=True, text=True, check=False)

    assert "DeliveryError: 1 record was not committed" in process.stderr
