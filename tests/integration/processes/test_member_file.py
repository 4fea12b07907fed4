"""Integration tests that extend `tests/unit/system/test_member_file.py`."""

import os
import signal
from pathlib import Path

from kafkalite.system.member_file import new_name
from tests.unit.system.kit import Process


def test_a_killed_process_is_seen_dead_and_a_stopped_one_alive(tmp_path: Path) -> None:
    watcher = Process(tmp_path)
    end, ready = os.pipe()
    pid = os.fork()
    if not pid:
        Process(tmp_path).files.create(new_name(), 1000)
        os.write(ready, b"x")
        signal.pause()
        os._exit(0)
    os.read(end, 1)
    (name,) = watcher.files.names()
    os.kill(pid, signal.SIGSTOP)
    os.waitpid(pid, os.WUNTRACED)
    assert watcher.files.is_alive(name)
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
    assert not watcher.files.is_alive(name)
    os.close(end)
    os.close(ready)
    watcher.die()
