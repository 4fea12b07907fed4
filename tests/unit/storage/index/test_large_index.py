"""No call makes a hidden pass over a large index, and a pass that is needed reads the file in order."""

import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.opening import trusting
from kafkalite.system import disk
from tests.unit.storage.index.checkpoint_kit import take
from tests.unit.storage.kit import state_of
from tests.unit.storage.opening_kit import rebuilds

__all__ = ["rebuilds"]  # fixtures

KEYS = [b"%200d" % number for number in range(1000)]


@pytest.fixture(params=[-1, 64 << 20], ids=["unbounded", "bounded"])
def index_path(request: pytest.FixtureRequest, path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Provide a closed store whose index is too large for a digest of its contents, and return that index."""
    monkeypatch.setattr(trusting, "MAX_DIGESTED_BYTES", 100_000)
    with kafkalite.connect(path, max_store_bytes=request.param) as store:
        store.topic("t", key_index=True).append_many([b"v"] * len(KEYS), keys=KEYS)
    return resolve(path).index


@pytest.fixture
def index_reads(index_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[range]:
    """The ranges of the index's file that system calls read from now on."""
    ranges = []
    read = disk.read

    def record_read(fd: int, size: int, position: int) -> bytes:
        data = read(fd, size, position)
        if disk.identity(fd) == disk.path_identity(index_path):
            ranges.append(range(position, position + len(data)))
        return data

    monkeypatch.setattr(disk, "read", record_read)
    return ranges


def test_short_processes_do_not_read_the_index(path: Path, index_reads: list[range], rebuilds: list[Path]) -> None:
    for _ in range(2):
        with kafkalite.connect(path) as store:
            store.topic("t").append(b"v", key=KEYS[0])
        with kafkalite.connect(path) as store:
            assert store.topic("t").get(KEYS[1]) is not None

    assert sum(map(len, index_reads)) <= 4 * disk.PAGE
    assert rebuilds == []


@pytest.mark.parametrize("change", ["written", "extended"])
def test_an_index_that_was_changed_is_rebuilt(path: Path, index_path: Path, rebuilds: list[Path], change: str) -> None:
    status = index_path.stat()
    if change == "extended":
        os.truncate(index_path, status.st_size + disk.PAGE)
        os.utime(index_path, ns=(status.st_atime_ns, status.st_mtime_ns))
    elif disk.MAP_EXTENDS_FILE:
        pytest.skip("on this platform, opening an index sets its time")
    else:
        os.utime(index_path, ns=(status.st_atime_ns, status.st_mtime_ns + 2_000_000_000))

    # The second opening trusts the rebuilt index.
    for _ in range(2):
        kafkalite.connect(path).close()

    assert rebuilds == [path]


@pytest.mark.skipif(not hasattr(os, "chown"), reason="needs owners")
@pytest.mark.usefixtures("index_path")
def test_a_change_of_owner_causes_no_rebuild(path: Path, rebuilds: list[Path]) -> None:
    for file in path.parent.rglob("*"):
        os.chown(file, os.getuid(), os.getgid())

    kafkalite.connect(path).close()

    assert rebuilds == []


@pytest.mark.usefixtures("index_path")
def test_the_time_of_the_index_is_on_disk_before_the_clean_end(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a power failure after a clean close would cause a rebuild from the whole journal."""
    had_clean_end = []
    monkeypatch.setattr(disk, "flush_with_times", lambda _: had_clean_end.append(state_of(path).has_clean_end))

    with kafkalite.connect(path) as store:
        store.topic("t").append(b"v", key=KEYS[0])

    assert had_clean_end == [False]


@pytest.mark.parametrize("call", ["backup", "check", "checkpoint"])
def test_a_pass_first_reads_the_index_in_order(
    path: Path, tmp_path: Path, index_path: Path, index_reads: list[range], call: str
) -> None:
    with kafkalite.connect(path) as store:
        index_reads.clear()
        if call == "backup":
            store.backup(tmp_path / "backup.klite")
        elif call == "check":
            store.check()
        else:
            take(store)

        starts = [part.start for part in index_reads]
        assert starts == sorted(starts)
        assert sum(map(len, index_reads)) == index_path.stat().st_size
