"""Integration tests that extend `tests/unit/storage/copy/test_backup_in_use.py`."""

import shutil
from pathlib import Path

import pytest

import kafkalite
from tests.integration.processes import history
from tests.kit.manual_clock import until
from tests.kit.procs import AckFile, Child, function

WRITERS = 3


def write(path: str, writer: int, acks: str, stop: str) -> None:
    """Commits of all kinds until the file `stop` exists, with a line of output for each."""
    with kafkalite.connect(path) as store, AckFile(Path(acks)) as file:
        scribe = history.Scribe(store, writer, file)
        while not Path(stop).exists():
            scribe.write()
            print(flush=True)


def backups(path: Path, acks: list[Path], writers: list[Child], tmp_path: Path) -> list[tuple[Path, list[Path]]]:
    """Three backups a few commits apart, each with what was acknowledged when it was asked for."""
    made = []
    for number, name in enumerate(("first.klite", "second", "third.klite")):
        for writer, goal in [(writer, len(writer.lines) + 15) for writer in writers]:
            until(lambda: len(writer.lines) >= goal, "more commits")  # noqa: B023  (called at once)
        known = [tmp_path / f"{number}.{ack_file.name}" for ack_file in acks]
        for ack_file, copy in zip(acks, known, strict=True):
            shutil.copy(ack_file, copy)
        with kafkalite.connect(path) as store:
            store.backup(tmp_path / name)
        made.append((tmp_path / name, known))
    return made


def rows(path: Path) -> dict[int, list[kafkalite.Record[bytes, bytes | None]]]:
    with kafkalite.connect(path, create=False, read_only=True) as store:
        topic = store.topic(history.TOPIC, create=False)
        return {number: list(topic.read(number)) for number in range(topic.partition_count)}


@pytest.mark.parametrize(("name", "durability"), [("store.klite", "commit"), ("store", "interval")])
def test_backup_beside_writers_has_all_acknowledged_commits_without_gaps(
    tmp_path: Path, name: str, durability: str
) -> None:
    path = tmp_path / name
    with kafkalite.connect(path, durability=durability) as store:  # type: ignore[arg-type]
        store.topic(history.TOPIC, partitions=history.PARTITIONS)
    stop = tmp_path / "stop"
    acks = [tmp_path / f"acks.{writer}" for writer in range(WRITERS)]
    children = [function(f"{__name__}:write", path, writer, acks[writer], stop) for writer in range(WRITERS)]

    try:
        made = backups(path, acks, children, tmp_path)
        stop.touch()
        for child in children:
            child.succeed()
    finally:
        for child in children:
            child.close()

    whole = rows(path)
    counts = []
    for backup, known in made:
        proof = history.prove(backup, known)
        assert proof.acknowledged > 0
        counts.append(proof.records)
        for partition, copied in rows(backup).items():
            assert copied == whole[partition][: len(copied)]
    assert sorted(set(counts)) == counts
    assert history.prove(path, acks).records > counts[-1]
