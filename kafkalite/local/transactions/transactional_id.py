"""Claims of a transactional id: the newest claimant may commit under that id, and all others are fenced.

A store handle claims an id with a new epoch, and records the claim in `__transaction_state` (`state_machine` has the
rules). Each commit under that id appends such a record too. This happens under the store's write lock, where an older
epoch is refused.
"""

from typing import Final

from kafkalite.backend.operation import Append, new_producer_id
from kafkalite.local.transactions.state_machine import NO_PRODUCER, Claim, TransactionalId, Whole
from kafkalite.local.transactions.transaction_log import read, step
from kafkalite.runtime.recent import Recent
from kafkalite.storage.engine import Engine
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock, forking, greenlets

TIMEOUT_MS: Final = 60_000
"""Recorded with a claim, as Kafka's producers do. An embedded transaction is one commit and cannot time out."""


class TransactionalIdClaim:
    """A store handle's claim of a transactional id. A forked child is another handle, and must claim the id again."""

    def __init__(self, engine: Engine, name: str) -> None:
        self.name = name
        self._engine = engine
        self._forks = -1
        """The value of `forking.forks` in the process that has claimed the id, or -1 before the claim."""
        self._lock = greenlets.late_lock()
        """A function that returns the lock. It returns a new one once gevent has patched `threading`."""
        self.producer_id = NO_PRODUCER
        self.epoch = -1
        forking.reset_in_child(self._reset_in_child)

    def _reset_in_child(self) -> None:
        """Replace the lock, which another thread may have held at the time of the fork."""
        self._lock = greenlets.late_lock()

    def claim(self, timeout: float) -> None:
        """Claim the id, unless this handle has claimed it already.

        Raises `StoreBusyError` when the store is not free within `timeout` seconds.
        """
        with self._lock():
            if self._forks == forking.forks:
                return

            # `decide` runs again if its LMDB transaction is repeated. Only its last result was committed.
            states: list[TransactionalId] = []

            def decide(snapshot: Snapshot) -> list[Append]:
                event = Claim(new_producer_id(), TIMEOUT_MS, clock.now_ms())
                state, appends = step(self._engine, snapshot, self.name, event)
                states.append(state)
                return appends

            self._engine.decide(decide, timeout)
            self.producer_id = states[-1].producer_id
            self.epoch = states[-1].epoch
            self._forks = forking.forks

    def is_fenced(self) -> bool:
        """Return whether this handle has claimed the id, and another producer has claimed it since."""
        if self._forks != forking.forks:
            return False

        state = self._engine.read(lambda snapshot: read(snapshot, self.name))
        if state.producer_id == NO_PRODUCER:
            # The store has forgotten the unused id. The next commit restores this claim.
            return False
        return (state.producer_id, state.epoch) != (self.producer_id, self.epoch)

    def committed(self, snapshot: Snapshot) -> list[Append]:
        """Return the appends that record a whole transaction. Raises `ProducerFencedError` if this claim is fenced."""
        event = Whole(self.producer_id, self.epoch, clock.now_ms())
        _, appends = step(self._engine, snapshot, self.name, event)
        return appends


def claim_of(engine: Engine, name: str, claims: Recent[str, TransactionalIdClaim]) -> TransactionalIdClaim:
    """Return a store handle's claim of this id from `claims`, or add a new one if there is none or it was fenced."""
    claim = claims.get(name)
    if claim is None or claim.is_fenced():
        claim = claims.add(name, TransactionalIdClaim(engine, name))
    return claim
