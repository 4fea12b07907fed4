"""Kills a process, the root of a tree, together with all its descendants.

A process group cannot do that: a descendant may leave it, and a worker must stay in the group of its pool.

    platform    descendants are found by      which misses those that
    Linux       their parents, and tree mark  run as another user; all of them if /proc is not mounted
    macOS       their parents                 run as another user, or whose parent has exited
    Windows     a job object                  ask to break away from the job, or whose root has exited

The *tree mark* is a number that identifies the root. It is stored as the soft limit on file locks, which Linux has not
enforced since version 2.4, but which every descendant inherits. An environment variable would be lost with `env={}`,
and invisible in a fork. A root that adopted its orphans would have to reap them, and would lose them in a crash.

The reaper imports this module, so it avoids the rest of kafkalite, including `platform`.
"""

import os
import signal
import sys
import time
import zlib
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.runtime import interrupts

if sys.platform == "win32":
    from kafkalite.system import windows_jobs

WAIT_SECONDS: Final = 0.25
"""How long processes get to react to a signal. One that takes longer is in the kernel, and reacts before it returns."""
POLL_SECONDS: Final = 0.002
MAX_SCANS: Final = 20
"""Ends a search while new processes keep appearing, as those of a parent that this user may not stop."""

_PROCESSES: Final = Path("/proc")
_RLIMIT_LOCKS: Final = 10
_PID_BITS: Final = 22
# The letters with which /proc and `ps` describe a state
_EXITED: Final = frozenset("ZX")
_HALTED: Final = _EXITED | frozenset("Tt")


class _Process(NamedTuple):
    pid: int
    parent: int | None
    mark: int | None = None
    directory: Path | None = None


def become_root() -> None:
    """Let `kill` find the processes that this one starts from now on, even after their parents have exited."""
    if sys.platform == "win32":
        windows_jobs.enter(os.getpid())
    elif sys.platform == "linux":
        import resource  # noqa: PLC0415  (Windows lacks it)

        # A sandbox or a hard limit may refuse the mark. Descendants are then found only by their parents.
        with interrupts.suppress(OSError, ValueError):
            _, hard_limit = resource.getrlimit(_RLIMIT_LOCKS)
            resource.setrlimit(_RLIMIT_LOCKS, (_mark_of(os.getpid()), hard_limit))


def kill(pid: int) -> None:
    """Kill a root in the caller's process group, and its descendants. This does not wait for the root, or reap it.

    On Linux, this also kills what a crashed root has left. As with any signal, the pid must not have been reused, so
    call this before the root is reaped, or immediately afterward.
    """
    assert pid > 1
    if sys.platform == "win32":
        windows_jobs.terminate(pid)
        _send([pid], signal.SIGTERM)  # The root may not have entered its job yet.
    else:
        # All are stopped before any is killed, so that none can fork, or react to the death of another.
        tree: dict[int, _Process] = {}
        try:
            _send([pid], signal.SIGSTOP)
            for _ in range(MAX_SCANS):
                new_members = {member.pid: member for member in _find_tree(pid) if member.pid not in tree}
                if not new_members:
                    break
                tree.update(new_members)
                _send(new_members, signal.SIGSTOP)
                # A fork that has begun still completes, and the next scan must see its child.
                _wait_for(new_members.values(), _HALTED)
        finally:
            tree.pop(pid, None)
            try:
                # Children come first, because the kernel resumes a stopped process group that loses its parent.
                _send(reversed(tree), signal.SIGKILL)
                _wait_for(tree.values(), _EXITED)
            finally:
                # The root is last, because its death lets others take over its work.
                _send([pid], signal.SIGKILL)


def _send(pids: Iterable[int], signal_number: int) -> None:
    for pid in pids:
        with interrupts.suppress(OSError):  # The process may be gone, or belong to another user.
            os.kill(pid, signal_number)


def _find_tree(root: int) -> list[_Process]:
    """Return the root and its descendants, with parents before their children."""
    if sys.platform == "linux":
        processes = _list_from_proc()
        mark = _mark_of(root)
        known_pids = {root} | {process.pid for process in processes if process.mark == mark}
    else:
        processes = _list_from_ps()
        known_pids = {root}

    children: dict[int | None, list[_Process]] = {}
    for process in processes:
        children.setdefault(process.parent, []).append(process)

    known_members = {process.pid: process for process in processes if process.pid in known_pids}
    members = [member for member in known_members.values() if member.parent not in known_members]
    for member in members:
        members.extend(children.pop(member.pid, []))  # The loop visits these too.
    return members


def _wait_for(processes: Collection[_Process], states: frozenset[str]) -> None:
    """Wait until all threads of these processes are in one of the states, for at most `WAIT_SECONDS`."""
    read_states = _states_from_proc if sys.platform == "linux" else _states_from_ps
    deadline = time.monotonic() + WAIT_SECONDS
    while not read_states(processes) <= states and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)


# Linux


def _mark_of(root: int) -> int:
    """Return a root's mark. Its pid alone could be that of a root in another container, or of an earlier pool's."""
    own_directory = _PROCESSES / "self"
    process_group = _read_status(own_directory).get("NSpgid")
    scope = f"{_namespace(own_directory)} {process_group}"
    return zlib.crc32(scope.encode()) << _PID_BITS | root


def _list_from_proc() -> list[_Process]:
    """Return the processes that this one can address, also if /proc belongs to an outer PID namespace."""
    own_status = _read_status(_PROCESSES / "self")
    if not own_status:
        return []
    own_namespace = _namespace(_PROCESSES / "self")
    # "NSpid" has a process's pid in each namespace, from that of /proc inward.
    own_pids = own_status.get("NSpid", own_status["Pid"])
    is_outer = len(own_pids) > 1

    entries = _read_all()
    pids = {}
    for name, (status, _) in entries.items():
        if not is_outer:
            pids[name] = int(name)
        elif _namespace(_PROCESSES / name) == own_namespace:
            pids[name] = int(status["NSpid"][-1])

    processes = []
    for name, pid in pids.items():
        status, mark = entries[name]
        parent = pids.get(status["PPid"][0])
        processes.append(_Process(pid, parent, mark, _PROCESSES / name))
    return processes


def _read_all() -> dict[str, tuple[dict[str, list[str]], int | None]]:
    """Return the status and the mark of each process, by its name in /proc."""
    entries = {}
    seen_names: set[str] = set()
    # A process may fork and exit between the listing and its turn, so the listing is repeated.
    for _ in range(MAX_SCANS):
        new_names = set(filter(str.isdigit, _names_in(_PROCESSES))) - seen_names
        if not new_names:
            break
        seen_names |= new_names
        for name in new_names:
            if status := _read_status(_PROCESSES / name):
                entries[name] = (status, _read_mark(_PROCESSES / name))
    return entries


def _states_from_proc(processes: Collection[_Process]) -> set[str]:
    """Return the state letters of all threads of these processes, such as "R" for running and "T" for stopped."""
    states = set()
    for process in processes:
        assert process.directory is not None
        threads = process.directory / "task"
        for name in _names_in(threads):
            if status := _read_status(threads / name):
                states.add(status["State"][0])
    return states


def _read_status(directory: Path) -> dict[str, list[str]]:
    fields = {}
    for line in _read(directory / "status").split("\n"):
        if line.startswith(("State:", "Pid:", "PPid:", "NSpid:", "NSpgid:")):
            name, _, values = line.partition(":")
            fields[name] = values.split()
    return fields


def _read_mark(directory: Path) -> int | None:
    _, _, limits = _read(directory / "limits").partition("Max file locks")
    soft_limit, _, _ = limits.lstrip().partition(" ")
    return int(soft_limit) if soft_limit.isdigit() else None


def _read(path: Path) -> str:
    with interrupts.suppress(OSError):  # The process may be gone.
        return path.read_bytes().decode("ascii", "replace")
    return ""


def _names_in(directory: Path) -> list[str]:
    with interrupts.suppress(OSError):
        return [path.name for path in directory.iterdir()]
    return []


def _namespace(directory: Path) -> int | None:
    with interrupts.suppress(OSError):
        return (directory / "ns" / "pid").stat().st_ino
    return None


# macOS


def _list_from_ps() -> list[_Process]:
    return [_Process(pid, int(parent)) for pid, parent in _run_ps("ppid").items()]


def _states_from_ps(processes: Collection[_Process]) -> set[str]:
    states = _run_ps("stat")
    return {states[process.pid][0] for process in processes if process.pid in states}


def _run_ps(column: str) -> dict[int, str]:
    """Return one column of `ps` for each pid, or nothing if it cannot run."""
    import subprocess  # noqa: PLC0415  (slow to import)

    command = ["/bin/ps", "-A", "-o", "pid=", "-o", f"{column}="]
    with interrupts.suppress(OSError):
        output = subprocess.run(command, capture_output=True, text=True, check=False).stdout  # noqa: S603  (constant)
        rows = map(str.split, output.splitlines())
        return {int(row[0]): row[1] for row in rows if len(row) == 2}
    return {}
