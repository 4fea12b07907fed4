"""Handles notice that another process has changed a topic's format."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import TopicSettingsError
from tests.unit.contract.formats_kit import WRITES, Write

ALTER = """
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    store.topic("t").alter(value_format=sys.argv[2])
"""


@pytest.mark.parametrize("write", WRITES)
def test_the_next_write_follows_the_new_format(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path, write: Write
) -> None:
    store = open_store(tmp_path / "s.klite")
    topic = store.topic("t", value=int)
    write(store, topic, None, 1)

    subprocess.run([sys.executable, "-c", ALTER, store.location, "str"], check=True)
    with pytest.raises(TopicSettingsError):
        write(store, topic, None, 2)
    subprocess.run([sys.executable, "-c", ALTER, store.location, "int"], check=True)
    write(store, topic, None, 3)

    assert [record.value for record in topic.read()] == [1, 3]
