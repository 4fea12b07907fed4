"""The migration of format 1 under kills, in several processes at once, and on a small disk."""

import itertools
import shutil
import signal

import pytest

import kafkalite
from kafkalite.errors import StoreFullError
from kafkalite.storage.old_format import locate_migrated
from tests.kit.file_systems import fill_up, mount_small_disk
from tests.kit.forks import Forked, die_at, results
from tests.kit.mounts import in_mount_namespace
from tests.unit.storage.migration.kit import (
    assert_is_whole,
    every_layout,
    every_state,
    is_old,
    journal_bytes,
    last_step,
    names_beside,
    old_store,
    time_of_the_golden_stores,
)

__all__ = ["time_of_the_golden_stores"]  # fixtures


def migrate_and_die(path, number, name_file):
    die_at(number, name_file)
    locate_migrated(path)


@every_layout
@every_state
@pytest.mark.full
def test_a_kill_at_any_step_leaves_the_old_store_or_the_new_one(tmp_path, layout, state):
    name_file = tmp_path / "step"
    steps = []
    original = old_store(tmp_path, layout, state)
    for number in itertools.count(1):
        path = shutil.copytree(original.parent, tmp_path / "run") / original.name
        journal = journal_bytes(path)

        status = Forked(migrate_and_die, path, number, name_file).wait()
        assert status == -signal.SIGKILL

        steps.append(name_file.read_text())
        if path.exists() and is_old(path):
            assert journal_bytes(path) == journal, steps[-1]
        assert_is_whole(path, layout, state)
        shutil.rmtree(tmp_path / "run")
        if steps[-1] == last_step(path):
            break

    assert f"rename {path.name}.replacing" in steps


def append_one(path, number):
    with kafkalite.connect(path) as store:
        store.topic("arrivals").append(b"%d" % number)


@every_layout
@pytest.mark.gate
def test_processes_that_start_together_share_one_migration(tmp_path, layout):
    path = old_store(tmp_path, layout)

    results([Forked(append_one, path, number) for number in range(4)])

    with kafkalite.connect(path) as store:
        assert sorted(record.value for record in store.topic("arrivals").read()) == [b"0", b"1", b"2", b"3"]
    assert_is_whole(path, layout)


@in_mount_namespace
def migrate_on_a_full_disk(tmp_path, layout):
    volume = mount_small_disk(tmp_path / "volume", "tmpfs", 64_000_000)
    path = old_store(volume, layout)
    journal = journal_bytes(path)
    names = names_beside(path)
    fill_up(volume)

    with pytest.raises(StoreFullError, match="format 1"):
        kafkalite.connect(path)

    assert journal_bytes(path) == journal
    assert names_beside(path) == names


@every_layout
@pytest.mark.full
@pytest.mark.needs("root", "mount", "unshare")
def test_a_full_disk_leaves_the_old_store(tmp_path, layout):
    migrate_on_a_full_disk(tmp_path, layout)
