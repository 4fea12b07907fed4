"""An idle wake-up pipe that a reader keeps for reuse belongs to that reader's process."""

import os
import stat
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of


@pytest.mark.needs("fork")
def test_a_forked_child_neither_uses_nor_removes_an_idle_pipe(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        topic = store.topic("t")
        inherited = topic.read(until=None, timeout=0.1)
        assert list(inherited) == []
        (parents_pipe,) = tmp_path.rglob("*.wake")

        pid = vars(os)["fork"]()
        if pid == 0:
            pipe_count = 0
            try:
                del inherited
                records = topic.read(until=None, timeout=0.1)
                list(records)
                pipe_count = len(list(tmp_path.rglob("*.wake")))
                del records
            finally:
                os._exit(pipe_count)
        _, status = os.waitpid(pid, 0)

        assert os.waitstatus_to_exitcode(status) == 2
        assert list(tmp_path.rglob("*.wake")) == [parents_pipe]


@pytest.mark.needs("fork")
def test_a_forked_child_closes_the_pipes_that_its_parent_keeps_for_writing(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        service = engine_of(store).wakeup
        sleeper = service.sleeper()
        for _ in range(2):
            service.page.arm(16)
            service.notify([16])
        assert service._listing is not None
        (kept_fd,) = (pipe.fd for pipe in service._listing.pipes.values())

        pid = vars(os)["fork"]()
        if pid == 0:
            is_open = False
            try:
                is_open = stat.S_ISFIFO(os.fstat(kept_fd).st_mode)
            finally:
                os._exit(1 if is_open else 0)
        _, status = os.waitpid(pid, 0)
        sleeper.close()

        assert os.waitstatus_to_exitcode(status) == 0
