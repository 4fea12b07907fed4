"""The commit of an embedded transaction.

One commit writes all batches, the offsets (`__consumer_offsets`), and the state of the transactional id
(`__transaction_state`). So there are no markers to write or to wait for, and no reader ever sees a part.

The batches have no sequence numbers, because nothing is sent twice: an operation records whether it was appended. If
the wait ends while another thread is committing the operation, the transaction withdraws it, so that it refuses to run.
An empty commit after it then shows which happened first.

Without offsets, delays or a transactional id, it is an ordinary commit. It gets `decide` only when it is withdrawn.
"""

from operator import attrgetter

from kafkalite.backend import Commit, Writer
from kafkalite.common.operation import Append
from kafkalite.errors import KafkaliteError, OutcomeUnknownError, StoreBusyError, TransactionStateError
from kafkalite.local.groups.consumer import LocalMember
from kafkalite.local.transactions.offsets import sent_offset_records
from kafkalite.local.transactions.transactional_id import TransactionalIdClaim
from kafkalite.storage import delayed, internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.storage.preconditions import check_expectation
from kafkalite.storage.prepared import prepare_all
from kafkalite.storage.snapshot import Snapshot

_schedule_ids = attrgetter("schedule_ids")


class TransactionCommit:
    """One attempt to commit a transaction."""

    def __init__(self, engine: Engine, commit: Commit, identity: TransactionalIdClaim | None, max_block: float) -> None:
        self._engine = engine
        self._commit = commit
        self._appends = commit.appends
        self._id_claim = identity
        self._max_block = max_block
        self._is_withdrawn = False

    def run(self, writer: Writer, timeout: float) -> None:
        """Commit, with the outcomes of `Writer.commit_transaction`."""
        commit = self._commit
        if commit.member_offsets or commit.group_offsets or self._id_claim or any(map(_schedule_ids, commit.appends)):
            self._appends, commit.decide = prepare_all(self._appends), self._decide
        try:
            writer.commit_all((commit,), timeout)
            if commit.error is not None:
                raise commit.error
        except BaseException as failure:
            if isinstance(failure, StoreBusyError) and failure.__cause__ is None and not commit.is_done:
                raise
            is_known = commit.is_done or self._withdraw(failure)
            is_appended = commit.is_done and commit.error is None
            if is_known and not is_appended:
                if isinstance(failure, OutcomeUnknownError) and self._is_withdrawn:
                    commit.error = StoreBusyError(
                        f"the transaction was withdrawn, and nothing was committed: {failure}"
                    )
                    raise commit.error from None
                commit.error = commit.error or failure
                raise
            if is_appended and not isinstance(failure, KafkaliteError):  # interrupted
                raise
            if not is_appended or not self._is_flushed():
                raise OutcomeUnknownError(str(failure)) from failure
        finally:
            if commit.is_done:
                commit.decide = None  # it refers to this object, which refers to the commit

    def _decide(self, snapshot: Snapshot) -> list[Append]:
        commit = self._commit
        if self._is_withdrawn:
            raise TransactionStateError("the transaction was withdrawn because its commit took too long")
        for expectation in commit.expectations:
            check_expectation(snapshot, expectation)
        records = [
            record for sent in commit.group_offsets for record in sent_offset_records(self._engine, snapshot, sent)
        ]
        if commit.member_offsets is not None:
            member, offsets, _ = commit.member_offsets
            assert isinstance(member, LocalMember)
            records += member.offset_records(snapshot, offsets)
        found = list(delayed.schedule(self._engine, snapshot, self._appends, commit.cancellations, replicas=1))
        if records:
            found.append(internal_logs.append_of(OFFSETS_LOG, records))
        if self._id_claim is not None:
            found += self._id_claim.committed(snapshot)
        return found

    def _withdraw(self, failure: BaseException) -> bool:
        """Withdraw a commit that another thread may be working on. Return whether its outcome is known now."""
        if not isinstance(failure, OutcomeUnknownError) and not isinstance(failure.__cause__, OutcomeUnknownError):
            return True
        self._is_withdrawn, self._commit.decide = True, self._decide
        try:
            self._engine.decide(lambda _: [], self._max_block, waits=False)  # queued after it
        except KafkaliteError:
            return False
        return True

    def _is_flushed(self) -> bool:
        """Flush again after the flush of the appended transaction failed. Return whether it is on disk."""
        try:
            self._engine.flush(self._max_block)
        except KafkaliteError:
            return False
        return True
