"""Leadership: who may append to a replicated store.

Only the leader process appends (`kafkalite.network.replication`). It writes a commit to the journal, sends it to the
followers, and waits until all in-sync replicas have it on disk. Only then does it commit the index rows. So on every
host the index ends exactly where the published journal ends. Anything after that in the journal has no effect and can
be truncated. A store that is not replicated has no `Leadership`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final, Protocol

from kafkalite.errors import NotLeaderError, OutcomeUnknownError
from kafkalite.runtime import interrupts
from kafkalite.system import disk

LEADER_FILE: Final = "leader"
"""The file in the store's directory `run/` that has the leader's address, as this host's node knows it."""
MAX_ADDRESS_SIZE: Final = 300


class Leadership(Protocol):
    """The checks that `Committer` makes for each transaction, while it holds WRITE, the lock for appending."""

    def check(self) -> None:
        """Raise `NotLeaderError` or `NotEnoughReplicasError` before anything is written."""

    def request_segment(self, sizes: Sequence[int]) -> int:
        """Return the first of these sizes of the next segment that a follower has room for, or else 0.

        Raises as `check`.
        """

    def confirm(self, end: int, chain: int) -> None:
        """Return when all in-sync replicas have the journal up to `end` on disk; `chain` is its checksum there.

        Raises `OutcomeUnknownError` when that is not known in time: another leader may publish what was written.
        """

    def fail(self, error: BaseException) -> OutcomeUnknownError:
        """Step down because a confirmed commit could not be indexed, so that the next leader indexes it."""

    def wait_for_purge(self, number: int) -> Sequence[str]:
        """Wait for the followers' part of a purge, without WRITE; return where removed records are left.

        A purge erases the bytes of removed records from a store's files. It is identified by the `number` of the
        segment that it began. The result has a message for each host that is late, or that keeps a damaged original.
        """


class NotLeader:
    """The leadership of a process that does not lead. `check` refuses every append, so none gets any further."""

    def __init__(self, place: Path, run_directory: Path | None) -> None:
        self._place = place
        self._run_directory = run_directory

    def check(self) -> None:
        leader = "" if self._run_directory is None else read_leader(self._run_directory)
        if leader:
            advice = f"append through its leader, as a Kafka client of {leader}"
        else:
            advice = "start this host with `kafkalite cluster run`, and append through the leader"
        raise NotLeaderError(f"{self._place} is a replica, which is read-only for this process: {advice}")

    def request_segment(self, sizes: Sequence[int]) -> int:
        raise AssertionError(f"an append that needs a segment of {sizes} bytes was not refused")

    def confirm(self, end: int, chain: int) -> None:
        raise AssertionError(f"an append up to {end:#x} ({chain:#x}) was not refused")

    def fail(self, error: BaseException) -> OutcomeUnknownError:
        raise AssertionError("an append was not refused") from error

    def wait_for_purge(self, number: int) -> Sequence[str]:
        raise NotLeaderError(f"this host stopped leading during purge {number}: try again")


def read_leader(run_directory: Path) -> str:
    """Return the leader's address; empty when it is not known."""
    try:
        return disk.read_file(run_directory / LEADER_FILE, MAX_ADDRESS_SIZE).decode()
    except OSError:
        interrupts.reraise()
        return ""


def write_leader(run_directory: Path, address: str) -> None:
    """Record the leader's address for the other processes of this host. The rename hides an incomplete file."""
    new_file = run_directory / f"{LEADER_FILE}-new"
    disk.unlink(new_file)
    with disk.opened(new_file, write=True, create=disk.access_of(run_directory)) as fd:
        data = address.encode()
        disk.write(fd, [data], 0, len(data))
    disk.rename(new_file, run_directory / LEADER_FILE)
