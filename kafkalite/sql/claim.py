"""The exclusive right to run a persistent query or a processor, which is a transactional id."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Self
from weakref import WeakValueDictionary, finalize

from kafkalite import Producer, Store, Transaction
from kafkalite.errors import ClosedError, ProducerFencedError, TransactionStateError
from kafkalite.runtime.noop import do_nothing


class Claim:
    """Taking a claim fences its previous holder, in any process. `loss` is the message of that holder's error."""

    def __init__(self, store: Store, transactional_id: str, loss: str) -> None:
        self._loss = loss
        self._is_fenced = False
        self._producer: Producer | None = None

        holder_key = (id(store), transactional_id)
        previous = _holders.get(holder_key)
        _holders[holder_key] = self
        if previous is not None:
            previous.fence()

        self._producer = store.producer(transactional_id=transactional_id)
        # An abandoned statement closes its claim when it is collected. The producer must not be collected first.
        finalize(self, do_nothing, self._producer)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Open a transaction. Raises `ProducerFencedError` if the claim was taken over."""
        assert self._producer is not None
        try:
            with self._producer.transaction() as transaction:
                self._check_not_fenced()
                yield transaction
        except ClosedError, TransactionStateError:
            self._check_not_fenced()
            raise

    def fence(self) -> None:
        """Prevent further commits. A commit in progress is either aborted or complete when this returns."""
        self._is_fenced = True
        self.close()

    def _check_not_fenced(self) -> None:
        if self._is_fenced:
            raise ProducerFencedError(self._loss)

    def close(self) -> None:
        """Give up the claim."""
        if self._producer is not None:  # There is none while the claim is being taken, or after that has timed out.
            self._producer.close()


_holders: Final[WeakValueDictionary[tuple[int, str], Claim]] = WeakValueDictionary()
"""The latest claim of each id on each `Store`, because its producers do not fence each other."""
