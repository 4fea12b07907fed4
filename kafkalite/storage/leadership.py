"""Leadership: who may append to a replicated store.

In such a store only the process that leads the cluster appends (`kafkalite.replication`). It writes a commit into the
journal, sends it to the other hosts, and waits until all that are in sync have it on disk. Only then does it commit the
rows of the index. So on every host the index ends exactly where the published journal ends. What lies behind that in
the journal has no effect, and can be cut off. In a store that is not replicated there is no `Leadership`.
"""

from pathlib import Path
from typing import Final, Protocol

from kafkalite.errors import NotLeaderError, OutcomeUnknownError
from kafkalite.system import disk

LEADER_FILE: Final = "leader"
"""In `run/`: the leader's address, as this host's node knows it."""
LONGEST_ADDRESS: Final = 300


class Leadership(Protocol):
    """What `Committer` asks for each transaction, under WRITE."""

    def check(self) -> None:
        """Raise `NotLeaderError` or `NotEnoughReplicasError` before anything is written."""

    def confirm(self, end: int, chain: int) -> None:
        """Return when all hosts in sync have the journal up to `end` on disk; `chain` is its chain there.

        Raises `OutcomeUnknownError` when that is not known in time: another leader may publish what was written.
        """

    def fail(self, error: BaseException) -> OutcomeUnknownError:
        """A confirmed commit could not be written into the index: end the leadership, so that the next one does it."""


class Follows:
    """The leadership of a process that does not lead: it refuses every append."""

    def __init__(self, place: Path, run: Path | None) -> None:
        self._place = place
        self._run = run

    def check(self) -> None:
        leader = "" if self._run is None else read_leader(self._run)
        where = (
            f"append through its leader, as a Kafka client of {leader}"
            if leader
            else "start this host with `kafkalite cluster run`, and append through the cluster's leader"
        )
        raise NotLeaderError(f"{self._place} is a copy of a replicated store, which processes only read: {where}")

    def confirm(self, end: int, chain: int) -> None:
        raise AssertionError(f"an append up to {end:#x} ({chain:#x}) was not refused")

    def fail(self, error: BaseException) -> OutcomeUnknownError:
        raise AssertionError("an append was not refused") from error


def read_leader(run: Path) -> str:
    """The leader's address; empty when it is not known."""
    try:
        fd = disk.open_file(run / LEADER_FILE, write=False)
    except OSError:
        return ""
    try:
        return disk.read(fd, LONGEST_ADDRESS, 0).decode()
    finally:
        disk.close(fd)


def write_leader(run: Path, address: str) -> None:
    """Note the leader's address for the other processes of this host."""
    new = run / f"{LEADER_FILE}-new"
    disk.unlink(new)
    fd = disk.open_file(new, write=True, create=disk.Access.of(run))
    try:
        data = address.encode()
        disk.write(fd, [data], 0, len(data))
    finally:
        disk.close(fd)
    disk.rename(new, run / LEADER_FILE)
