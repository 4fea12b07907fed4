"""A mirror is killed at random moments, while programs write and read: the copy has every record once, in order."""

import random
import time
from pathlib import Path

import pytest

import kafkalite
from kafkalite.mirror import Mirror
from tests.integration.mirror.kit import MIRROR, READ, WRITE
from tests.kit import procs
from tests.unit.mirror.kit import offsets, rows


@pytest.mark.parametrize("kills", [2, pytest.param(20, marks=pytest.mark.full)])
def test_a_killed_mirror_copies_each_record_once(tmp_path: Path, seed: int, kills: int) -> None:
    draw = random.Random(seed)
    source = tmp_path / "shop.klite"
    target = tmp_path / "copy"
    with kafkalite.connect(source) as store:
        store.topic("orders", partitions=3)
        store.topic("users", partitions=2)

    with procs.python(WRITE, source, seed) as writer, procs.python(READ, source) as reader:
        writer.wait_for("ready")
        reader.wait_for("is a member")
        for _ in range(kills):
            with procs.python(MIRROR, source, target) as mirror:
                mirror.wait_for("")
                time.sleep(draw.random() * 0.1)
                mirror.kill()

        with kafkalite.connect(source) as store:
            while sum(map(len, rows(store).values())) <= 100 * kills:
                time.sleep(0.01)
        writer.kill()
        reader.kill()

    with kafkalite.connect(source) as store:
        store.admin.groups()  # commits what the dead reader had confirmed
    status = Mirror(source, target).run(until="end")

    assert status.lag == 0
    with kafkalite.connect(source) as store, kafkalite.connect(target) as copy:
        assert rows(copy) == rows(store)
        assert offsets(copy, "billing") == offsets(store, "billing")
        assert store.check().ok
        assert copy.check().ok
