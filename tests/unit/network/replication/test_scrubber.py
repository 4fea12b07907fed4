"""The scrubber finds damage anywhere in a journal, and never mistakes the cleaner's work for damage."""

import errno
import os
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError
from kafkalite.network.replication import scrubber
from kafkalite.network.replication.scrubber import Scrubber, verify
from kafkalite.network.server.cluster_metadata import Replication
from kafkalite.storage.journal import segment
from kafkalite.system import disk
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient
from tests.unit.network.replication.scrubber_kit import MARKS, file_with, filled, flip
from tests.unit.network.server.kit import BROKERS, fetch, served

DAMAGES: dict[str, Callable[[Path], object]] = {
    "old record": lambda path: flip(path, MARKS[0]),
    "record larger than a chunk": lambda path: flip(path, MARKS[1]),
    "last record": lambda path: flip(path, MARKS[2]),
    "frame header": lambda path: flip(path, MARKS[1], segment.HEADER_SIZE + 13),
    "segment header": lambda path: flip(path, MARKS[1], 20),
    "truncated segment": lambda path: os.truncate(file_with(path, MARKS[1]), 8192),
    "deleted segment": lambda path: file_with(path, MARKS[1]).unlink(),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_is_found_while_the_store_is_open(tmp_path: Path, damage: str) -> None:
    with filled(tmp_path) as store:
        assert sum(verify(engine_of(store))) > 3 * segment.FIRST_SIZE
        DAMAGES[damage](tmp_path)
        with pytest.raises(CorruptRecordError):
            sum(verify(engine_of(store)))


def test_a_read_error_is_damage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    read = disk.read

    def failing(fd: int, size: int, position: int) -> bytes:
        if position == segment.HEADER_SIZE:
            raise disk.translate_error(OSError(errno.EIO, "Input/output error"), "cannot read")
        return read(fd, size, position)

    with filled(tmp_path) as store, monkeypatch.context() as patch:
        patch.setattr(disk, "read", failing)
        with pytest.raises(CorruptRecordError):
            sum(verify(engine_of(store)))


def test_a_segment_that_is_freed_meanwhile_is_no_damage(tmp_path: Path) -> None:
    with filled(tmp_path) as store:
        chunks = verify(engine_of(store))
        next(chunks)
        store.topic("t").delete_records({0: 2})
        assert not any(MARKS[1] in segment_path.read_bytes() for segment_path in tmp_path.glob("*.segment"))
        sum(chunks)


@pytest.mark.real_time
def test_a_fetch_of_a_damaged_batch_starts_a_pass(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scrubber, "PAUSE_SECONDS", 3600.0)
    on_damage = Mock()
    with filled(tmp_path) as store:
        running = Scrubber(engine_of(store), on_damage)
        cluster = Replication(True, lambda: BROKERS, on_damage=running.verify_now)
        try:
            until(running.has_verified.is_set)
            assert not running.damage
            flip(tmp_path, MARKS[0])
            with served(store, cluster) as server, WireClient(server.host, server.port) as client:
                assert fetch(client, "t", 0).error_code == CorruptRecordError.code
            until(lambda: on_damage.called)
        finally:
            running.close()
