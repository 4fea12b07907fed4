"""The console displays, finds and appends records in the formats that a topic records."""

from collections.abc import Callable

import pytest

import kafkalite
from tests.unit.console.kit import api_of

pytestmark = pytest.mark.real_time


def test_formats_replace_detection(open_store: Callable[..., kafkalite.Store]) -> None:
    store = open_store(":memory:")
    topic = store.topic("t", key=kafkalite.MSGPACK, value=kafkalite.MSGPACK, key_index=True)

    # The key's byte looks like the text "A", and the value's eight bytes like an integer.
    with api_of(store, write=True) as api:
        api("append", topic="t", key=["text", "65"], value=["json", '{"id": "tea"}'], headers=[])
        refusal = api.error("append", topic="t", key=["null", ""], value=["text", "tea"], headers=[])
        (row,) = api("search", topic="t", selection={"key": "65"})["records"]
        details = api("record", topic="t", partition=0, offset=0, selection={})
        copied = api("content", topic="t", partition=0, offset=0, part="key", type="auto")

    assert [(record.key, record.value) for record in topic.read()] == [(65, {"id": "tea"})]
    assert "value_format='msgpack'" in refusal
    assert row["value"]["text"] == '{"id": "tea"}'
    assert details["key"]["text"] == "65"
    assert copied == b"65"
