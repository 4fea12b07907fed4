"""Integration tests that extend `tests/unit/backend/test_encoder.py`."""

from collections.abc import Callable
from pathlib import Path

from kafkalite import (
    Store,
)
from tests.kit import procs
from tests.unit.backend.kit import only

OpenStore = Callable[..., Store]


LONE_SURROGATE = r"""
import sys
import kafkalite

store = kafkalite.connect(sys.argv[1])
topic, producer = store.topic("t"), store.producer()
headers = [("\ud800", b"")]
for name, call in {
    "append": lambda: topic.append(b"v", headers=headers),
    "append_many": lambda: topic.append_many([b"v"], headers=[headers]),
    "send": lambda: producer.send(topic, b"v", headers=headers),
    "send_many": lambda: producer.send_many(topic, [b"v"], headers=[headers]),
    "after": lambda: producer.send(topic, b"after").result(5),
    "close": producer.close,
}.items():
    try:
        call()
        print(name, "done")
    except Exception as error:
        print(name, type(error).__name__)
"""


# Once broken: found out only when the batch is sealed, it stays in the producer's queue and fails all after it.
def test_non_utf8_header_is_rejected_by_its_own_call(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s.klite")  # a child's affair: what is stuck in a producer is stuck for good
    with procs.python(LONE_SURROGATE, store.path) as child:
        said = dict(line.split() for line in child.succeed())
    refused = dict.fromkeys(["append", "append_many", "send", "send_many"], "SerializationError")
    assert said == refused | {"after": "done", "close": "done"}
    assert only(store.topic("t").read()).value == b"after"
