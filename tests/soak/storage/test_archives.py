"""Copies of a running store that real tools make. One opens with a prefix of the commits, or has a hole and is refused.

Each copy is restored elsewhere, and then in place, where its files may get their old inode numbers.
"""

import os
import random
import re
import shutil
import signal
import subprocess
import time
from collections import Counter
from itertools import pairwise
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import CorruptRecordError
from kafkalite.storage.journal.frame import END
from kafkalite.storage.journal.place import resolve
from tests.kit import procs
from tests.unit.storage.kit import frames_of

COPIES = 15
"""For each tool and layout."""
MAX_PAUSES = 40
COMMANDS = {
    # The first command saves `volume/`, and the second restores it in the directory TARGET.
    "tar": ("tar -cf saved.tar -C volume .", "tar -xf saved.tar -C TARGET"),
    # rsync would skip a file of the same size that changed within the second of its copy, and so mix two states.
    "rsync": ("rsync -a volume/ saved/", "rsync -a --ignore-times --delete saved/ TARGET/"),
    "cp": ("cp -a volume saved", "cp -a saved/. TARGET/"),
}
WRITER = """
import itertools, sys, kafkalite
topic = kafkalite.connect(sys.argv[1]).topic("t")
for number in itertools.count():
    topic.append(b"<record %d>" % number + bytes(number * 997 % 8000))
    if number == 20:
        print("writing", flush=True)
"""
READER = """
import sys, kafkalite
topic = kafkalite.connect(sys.argv[1]).topic("idle")
print("waiting", flush=True)
next(topic.read(until=None))
"""


def archive_a_running_store(path: Path, command: str, chance: random.Random) -> None:
    with procs.python(READER, path) as reader:
        reader.wait_for("waiting")
        with procs.python(WRITER, path) as writer:
            writer.wait_for("writing")
            time.sleep(chance.uniform(0, 0.1))
            run_with_pauses(command, path.parents[1], chance.choice((0, MAX_PAUSES)))


def run_with_pauses(command: str, directory: Path, pauses: int) -> None:
    """Run a tool as if it wrote to a slow disk. A hole arises only where the store's writer overtakes it."""
    # The tools complain about files that change or vanish, and users ignore that.
    with subprocess.Popen(command.split(), cwd=directory, stderr=subprocess.DEVNULL, process_group=0) as tool:
        for _ in range(pauses):
            if tool.poll() is not None:
                return
            os.killpg(tool.pid, signal.SIGSTOP)
            time.sleep(0.02)
            os.killpg(tool.pid, signal.SIGCONT)
            time.sleep(0.0003)


def has_hole(path: Path) -> bool:
    """Return whether a journal has any trace of a record after one whose frame is missing."""
    frames = frames_of(path)
    # The frame that ends a segment has no record, and may be missing too.
    if any(earlier.end != later.position and earlier.kind != END for earlier, later in pairwise(frames)):
        return True

    intact_numbers = record_numbers(b"".join(frame.batch for frame in frames))
    if intact_numbers != list(range(len(intact_numbers))):
        return True

    data = b"".join(file.read_bytes() for file in resolve(path).journal_files())
    return max(record_numbers(data), default=0) > len(intact_numbers)


def record_numbers(data: bytes) -> list[int]:
    return [int(number) for number in re.findall(rb"<record (-?\d+)>", data)]


def numbers_in(store: kafkalite.Store) -> list[int]:
    return record_numbers(b"".join(record.value or b"" for record in store.topic("t").read()))


def verify(path: Path) -> str:
    """Open a restored store, after a repair if necessary, use it, and return the outcome."""
    is_holed = has_hole(path)
    outcome = "opened"
    try:
        kafkalite.connect(path).close()
    except CorruptRecordError:
        assert is_holed
        kafkalite.repair(path)
        outcome = "refused"

    with kafkalite.connect(path) as store:
        numbers = numbers_in(store)
        store.topic("t").append(b"<record -1>")
        assert store.check().ok

    resolve(path).index.unlink()
    with kafkalite.connect(path) as store:
        assert numbers_in(store) == [*numbers, -1]

    if outcome == "opened":
        assert numbers == list(range(max(len(numbers), 20)))
    return f"{outcome} with a hole" if is_holed else outcome


@pytest.mark.needs("signals")
@pytest.mark.parametrize("name", ["shop.klite", "shop"])
@pytest.mark.parametrize("tool", COMMANDS)
def test_a_copy_opens_with_a_prefix_or_has_a_hole(tmp_path: Path, tool: str, name: str, seed: int) -> None:
    if not shutil.which(tool):
        pytest.skip(f"needs {tool}")
    chance = random.Random(seed)
    save, restore = COMMANDS[tool]
    outcomes: Counter[tuple[str, str]] = Counter()

    for number in range(COPIES):
        directory = tmp_path / str(number)
        for target in ("volume", "elsewhere"):
            (directory / target).mkdir(parents=True)
        archive_a_running_store(directory / "volume" / name, save, chance)
        if number % 2:
            kafkalite.connect(directory / "volume" / name).close()  # The application was stopped, and not killed.

        for target in ("elsewhere", "volume"):
            subprocess.run(restore.replace("TARGET", target).split(), cwd=directory, check=True)
            outcomes[target, verify(directory / target / name)] += 1
        shutil.rmtree(directory)

    print(f"{tool} of {name}: {dict(outcomes)}")
