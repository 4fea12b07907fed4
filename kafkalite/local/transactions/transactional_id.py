"""Claims of a transactional id: the newest claimant may commit under that id, and all others are fenced.

A store handle claims an id with a new epoch, and records the claim in `__transaction_state` (`state_machine` has the
rules). Each commit under that id appends such a record too. This happens under WRITE, where an older epoch is refused.
"""

from typing import Final

from kafkalite.common.operation import Append, new_producer_id
from kafkalite.common.recent import Recent
from kafkalite.local.transactions.state_machine import NO_PRODUCER, Claim, TransactionalId, Whole
from kafkalite.local.transactions.transaction_log import read, step
from kafkalite.storage.engine import Engine
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock, greenlets, lifecycle

TIMEOUT_MS: Final = 60_000
"""Recorded with a claim, as Kafka's producers do. An embedded transaction is one commit and cannot time out."""


class TransactionalIdClaim:
    """A store handle's claim of a transactional id. A forked child is another handle, and must claim the id again."""

    def __init__(self, engine: Engine, name: str) -> None:
        self.name = name
        self._engine = engine
        self._forks = -1
        self._lock = greenlets.late_lock()
        self.producer_id = self.epoch = -1
        lifecycle.reset_in_child(self._reset_in_child)

    def _reset_in_child(self) -> None:
        self._lock = greenlets.late_lock()

    def claim(self, timeout: float) -> None:
        """Claim the id, unless this handle has claimed it already.

        Raises `StoreBusyError` when the store is not free within `timeout` seconds.
        """
        with self._lock():
            if self._forks == lifecycle.forks:
                return
            found: list[TransactionalId] = []

            def decide(snapshot: Snapshot) -> list[Append]:
                event = Claim(new_producer_id(), TIMEOUT_MS, clock.now_ms())
                after, appends = step(self._engine, snapshot, self.name, event)
                found[:] = [after]
                return appends

            self._engine.decide(decide, timeout)
            self.producer_id, self.epoch = found[0].producer_id, found[0].epoch
            self._forks = lifecycle.forks

    def is_fenced(self) -> bool:
        """Return whether another producer has claimed the id since."""
        if self._forks != lifecycle.forks:
            return False
        now = self._engine.read(lambda snapshot: read(snapshot, self.name))
        return now.producer_id != NO_PRODUCER and (now.producer_id, now.epoch) != (self.producer_id, self.epoch)

    def committed(self, snapshot: Snapshot) -> list[Append]:
        """Return the appends that record a whole transaction. Raises `ProducerFencedError` if this claim is fenced."""
        event = Whole(self.producer_id, self.epoch, clock.now_ms())
        return step(self._engine, snapshot, self.name, event)[1]


def claim_of(engine: Engine, name: str, known: Recent[str, TransactionalIdClaim]) -> TransactionalIdClaim:
    """Return the known identity with this name, or a new one if there is none or it was fenced."""
    found = known.get(name)
    if found is None or found.is_fenced():
        found = known.add(name, TransactionalIdClaim(engine, name))
    return found
