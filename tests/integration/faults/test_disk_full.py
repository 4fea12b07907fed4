"""A full disk under the index and the journal, at many fill levels; a file truncated before it is read.

A child process has a small disk in its own mount namespace. For each amount of free space, an open store appends
until it is refused, a closed store is opened, batches are merged, and a key is deleted. Each operation must succeed or
report the full disk. Acknowledged records must survive, the store must work again once there is space, and the process
must never crash.
"""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import CorruptRecordError
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import BYTE_MASK
from tests.kit import damage, small_store
from tests.kit.file_systems import mount_small_disk, on_each_small_disk
from tests.kit.forked_child import forked
from tests.kit.ledger import LEDGER
from tests.kit.mounts import in_mount_namespace
from tests.kit.procs import python
from tests.kit.small_store import LAYOUTS
from tests.unit.storage.kit import regions_of

FAULT_CLASS = "full disks"

CHILD = """
import os, subprocess, sys
from pathlib import Path
import kafkalite
from kafkalite.storage.journal.place import resolve
from tests.kit import independent_reader
from tests.kit.file_systems import leave_free
from tests.kit.forked_child import forked

where, name, durability = sys.argv[1:4]
path, ballast = f"{where}/disk/{name}", f"{where}/disk/ballast"

def fill(left):
    leave_free(Path(ballast), left)

def values(store):
    if "t" not in store.topics():
        return []
    return [record.value for record in store.topic("t", create=False).read()]

def append_until_full(left, size):
    acknowledged = []
    with kafkalite.connect(path, durability=durability) as store:
        topic = store.topic("t", partitions=2)
        acknowledged += values(store)
        before = len(acknowledged)
        fill(left)
        refused = ""
        try:
            for number in range(3000):
                value = b"%d.%d " % (left, number) + bytes(size)
                topic.append(value, partition=0)
                acknowledged.append(value)
        except kafkalite.KafkaliteError as error:
            refused = type(error).__name__
        if values(store) != acknowledged:
            return "wrong: while full"
        os.unlink(ballast)
        topic.append(b"goes on", partition=0)
        acknowledged.append(b"goes on")
        if values(store) != acknowledged or not store.check().ok:
            return f"wrong: once there was space, {refused} {len(acknowledged)} {len(values(store))} {store.check()}"
    with kafkalite.connect(path) as store:
        if values(store) != acknowledged or not store.check().ok:
            return "wrong: opened again"
    return f"right {refused} {len(acknowledged) - before}"

def open_when_full(left, rebuild):
    with kafkalite.connect(path, durability=durability) as store:
        store.topic("t", partitions=2)
        expected = values(store)
    if rebuild:
        resolve(Path(path)).index.unlink()
    fill(left)
    refused = ""
    try:
        with kafkalite.connect(path) as store:
            if values(store) != expected:
                return "wrong: opened on a full disk"
    except (kafkalite.KafkaliteError, OSError) as error:
        refused = type(error).__name__
    os.unlink(ballast)
    with kafkalite.connect(path) as store:
        if values(store) != expected or not store.check().ok:
            return "wrong: once there was space"
    return f"right {refused} {len(expected)}"

def rewrite_when_full(left, what):
    with kafkalite.connect(path, durability=durability) as store:
        topic = store.topic("t", key_index=True)
        for number in range(300):
            topic.append(os.urandom(1500), key=b"%d" % (number % 3))
            if number == 150:
                store.compact()
        before = values(store)
        after = before if what == "merge" else [value for number, value in enumerate(before) if number % 3]
        act = store.compact if what == "merge" else lambda: topic.delete_key(b"0")
        fill(left)
        refused = ""
        try:
            act()
        except kafkalite.KafkaliteError as error:
            refused = type(error).__name__
        if values(store) != (before if refused else after):
            return "wrong: while full"
        os.unlink(ballast)
        act()
    with kafkalite.connect(path) as store:
        independent = [record[3] for record in independent_reader.read(Path(path))["t", 0]]
        if not values(store) == independent == after or not store.check().ok:
            return "wrong: once there was space"
    return f"right {refused} {len(after)}"

def clear():
    for entry in os.listdir(f"{where}/disk"):
        subprocess.run(["rm", "-r", f"{where}/disk/{entry}"], check=True)

for size in (10, 3000, 60_000):
    for left in (0, 4096, 12_288, 40_960, 120_000, 300_000, 600_000, 1_200_000):
        print("append", size, left, forked(lambda: append_until_full(left, size)), flush=True)
        clear()
for left in range(0, 200_000, 8192):
    for rebuild in (False, True):
        print("open", rebuild, left, forked(lambda: open_when_full(left, rebuild)), flush=True)
        clear()
for left in (0, 40_960, 300_000, 600_000, 1_200_000):
    for what in ("merge", "delete_key"):
        print("rewrite", what, left, forked(lambda: rewrite_when_full(left, what)), flush=True)
        clear()
"""


@in_mount_namespace
def run_at_every_level(tmp_path: Path, kind: str, name: str, durability: str) -> list[str]:
    mount_small_disk(tmp_path / "disk", kind, 6 << 20)
    with python(CHILD, tmp_path, name, durability, cwd=Path(__file__).parents[3]) as child:
        return child.succeed(timeout=300)


@pytest.mark.full
@pytest.mark.needs("root", "mount", "unshare")
@on_each_small_disk
@pytest.mark.parametrize(
    ("name", "durability"),
    [
        ("s.klite", "commit"),
        ("s", "none"),
        pytest.param("s", "commit", marks=pytest.mark.release),
        pytest.param("s.klite", "none", marks=pytest.mark.release),
    ],
)
def test_a_full_disk_at_every_level(tmp_path: Path, kind: str, name: str, durability: str) -> None:
    """Refused with a word about space, nothing acknowledged lost, and on it goes; however much was free.

    Of level `commit` too: what was appended needs no more space to be published.
    """
    said = run_at_every_level(tmp_path, kind, name, durability)
    assert len(said) == 3 * 8 + 2 * 25 + 2 * 5
    bad = []
    for line in said:
        what, how, left, result = line.split(" ", 3)
        LEDGER.fault(f"{what} {how} {kind} {name} {durability}", left, "disk full")
        LEDGER.dead(result.startswith("signal"))
        LEDGER.wrong(result.startswith("wrong"))
        if not result.startswith("right"):
            bad.append(line)
        else:
            LEDGER.acknowledged(int(result.split()[-1]))
    assert bad == []
    assert sum("StoreFullError" in line for line in said) > 10, said


# A file that is cut while the store is open


@pytest.mark.parametrize("name", LAYOUTS)
def test_segment_truncated_under_an_open_store_before_a_read(tmp_path: Path, name: str) -> None:
    """The size is compared before each read: an error that names the segment, never SIGBUS; whole again, it is read."""
    path = tmp_path / name
    truth = small_store.make(path)
    for is_mapped in (False, True):
        for length in (*range(0, small_store.SEGMENT_SIZE, 512), 95, 97, 4095):
            said = forked(lambda: cut_and_read(truth, length, is_mapped=is_mapped))  # noqa: B023  (called at once)
            LEDGER.fault(f"read {name} {is_mapped}", length, "cut in use")
            LEDGER.dead(said.startswith("signal"))
            assert said == "right", (length, is_mapped, said)
    with kafkalite.connect(path) as store:
        assert small_store.contents(store) == truth.answer
        assert store.check().ok


def cut_and_read(truth: small_store.Truth, length: int, *, is_mapped: bool) -> str:
    """Cut the newest segment, and read all: in a child."""
    last = regions_of(truth.path)[-1]
    file = truth.path if truth.path.is_file() else max(truth.path.glob("*.segment"))
    with kafkalite.connect(truth.path) as store:
        if is_mapped and small_store.contents(store) != truth.answer:
            return "wrong: before"
        with damage.cut(file, last.start + length):
            try:
                small_store.contents(store)
            except CorruptRecordError as error:
                if "segment" not in str(error):
                    return f"wrong: {error}"
            else:
                return "wrong: no error"
        return "right" if small_store.contents(store) == truth.answer else "wrong: after"


def test_canary_a_segment_whose_size_is_not_compared(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Touched all the same, a map beyond its file's end kills the process: the child's death is seen."""
    truth = small_store.make(tmp_path / "s")
    monkeypatch.setattr(
        Journal,
        "read",
        lambda self, at, size: (self._maps.get(at >> 32) or self._map(at)).data[at & BYTE_MASK :][:size].tobytes(),
    )
    assert forked(lambda: cut_and_read(truth, 0, is_mapped=True)) == "signal 7"
    file = max((tmp_path / "s").glob("*.segment"))
    assert file.stat().st_size == 0  # the child died before it could put it back
