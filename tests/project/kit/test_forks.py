"""A test can stop a process without blocking the store."""

import signal
from contextlib import closing
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.system import disk
from tests.kit.forks import Forked


def stop_in_a_commit(path: Path) -> None:
    with kafkalite.connect(path) as store:
        engine_of(store).locks.write.holding(60, lambda: signal.raise_signal(signal.SIGSTOP))
        signal.pause()


@pytest.mark.needs("fork")
def test_a_process_releases_its_lock_before_it_stays_stopped(path: Path) -> None:
    with closing(Forked(stop_in_a_commit, path)) as child:
        child.wait_stopped()
        child.stop_outside_locks(path)
        assert disk.process_state(child.pid) == "stopped"
        with kafkalite.connect(path) as store:
            assert store.topic("t").append(b"").offset == 0
