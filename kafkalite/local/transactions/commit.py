"""The commit of an embedded transaction.

One commit writes all batches, the offsets (`__consumer_offsets`), and the state of the transactional id
(`__transaction_state`). So there are no markers to write or to wait for, and no reader ever sees a part.

The batches have no sequence numbers, because nothing is sent twice: an operation records whether it was appended. If
the wait ends while another thread is committing the operation, the transaction withdraws it, so that it refuses to run.
An empty commit after it then shows which happened first.

An operation's `decide` function computes its appends under WRITE. A transaction without offsets, delays or a
transactional id needs none, and is an ordinary commit. It gets `decide` only when it is withdrawn.
"""

from collections.abc import Sequence
from operator import attrgetter

from kafkalite.backend.operation import Append
from kafkalite.backend.protocols import Commit, Writer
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
from kafkalite.system.clock import Deadline

_schedule_ids = attrgetter("schedule_ids")


def commit_together(
    engine: Engine, writer: Writer, commits: Sequence[Commit], max_block_seconds: float
) -> list[BaseException | None]:
    """Commit transactions without a transactional id, with one flush. Return what `run` would raise for each."""
    attempts = [TransactionCommit(engine, commit, None) for commit in commits]
    shared_failure = None
    try:
        for attempt in attempts:
            attempt.prepare()
        writer.commit_all(commits, max_block_seconds)
    except Exception as error:  # noqa: BLE001  (raised for each transaction)
        shared_failure = error

    # If the store does not respond, the first transaction uses up the time for finding out the outcomes.
    deadline = Deadline(max_block_seconds)
    outcomes: list[BaseException | None] = []
    for commit, attempt in zip(commits, attempts, strict=True):
        try:
            attempt.conclude(commit.error or shared_failure, deadline)
        except Exception as error:  # noqa: BLE001  (raised in the transaction's own task)
            outcomes.append(error)
        else:
            outcomes.append(None)
    return outcomes


class TransactionCommit:
    """One attempt to commit a transaction."""

    def __init__(self, engine: Engine, commit: Commit, id_claim: TransactionalIdClaim | None) -> None:
        self._engine = engine
        self._commit = commit
        self._appends = commit.appends
        self._id_claim = id_claim
        self._is_withdrawn = False

    def run(self, writer: Writer, timeout: float, max_block_seconds: float) -> None:
        """Commit, with the outcomes of `Writer.commit_transaction`.

        A normal return means that the transaction is stored. `OutcomeUnknownError` means that it may be, and any other
        error that it is not. After an interrupt, it is stored if the commit `is_done` and has no `error`.
        """
        self.prepare()
        try:
            writer.commit_all((self._commit,), timeout)
            if self._commit.error is not None:
                raise self._commit.error
        except BaseException as failure:  # noqa: BLE001  (`conclude` raises it, unless the commit is stored)
            self.conclude(failure, Deadline(max_block_seconds))
        else:
            self._commit.decide = None  # This breaks the reference cycle between this object and the commit.

    def prepare(self) -> None:
        """Give the commit a `decide` function, if it needs one."""
        commit = self._commit
        if commit.member_offsets or commit.group_offsets or self._id_claim or any(map(_schedule_ids, commit.appends)):
            # What the commit needs from the records is decoded now, before the write lock is held.
            self._appends = prepare_all(self._appends)
            commit.decide = self._decide

    def conclude(self, failure: BaseException | None, deadline: Deadline) -> None:
        """Find out what has become of the commit, after the writer has returned or failed. Raises as `run` does."""
        try:
            if failure is not None:
                self._resolve(failure, deadline)
        finally:
            if self._commit.is_done:
                self._commit.decide = None

    def _resolve(self, failure: BaseException, deadline: Deadline) -> None:
        """Find out whether the commit is stored despite a failure of the writer. Return only if it is."""
        commit = self._commit
        if isinstance(failure, StoreBusyError) and failure.__cause__ is None and not commit.is_done:
            # The commit is untouched, so the caller may try again.
            raise failure

        is_outcome_known = commit.is_done
        if not is_outcome_known:
            is_outcome_known = self._withdraw(failure, deadline)
        # Another thread may have finished the commit during the withdrawal, so `is_done` is read again.
        is_appended = commit.is_done and commit.error is None

        if is_outcome_known and not is_appended:
            if isinstance(failure, OutcomeUnknownError) and self._is_withdrawn:
                commit.error = StoreBusyError(f"the transaction was aborted, and nothing was committed: {failure}")
                raise commit.error from None
            if commit.error is None:
                commit.error = failure
            raise failure

        if is_appended and not isinstance(failure, KafkaliteError):
            # An interrupt, such as Ctrl-C, propagates. The caller sees in `commit` that the transaction is stored.
            raise failure
        # If only the flush has failed, and another one succeeds, the transaction is committed after all.
        if not is_appended or not self._retry_flush(deadline):
            raise OutcomeUnknownError(str(failure)) from failure

    def _decide(self, snapshot: Snapshot) -> list[Append]:
        """Check the preconditions under the write lock, and return everything that the transaction appends."""
        commit = self._commit
        if self._is_withdrawn:
            raise TransactionStateError("the transaction was aborted because its commit took too long")
        for expectation in commit.expectations:
            check_expectation(snapshot, expectation)

        # `group_offsets` come from `send_offsets`, and `member_offsets` from a member in this process. Both raise
        # `FencedMemberError` if their consumer may have lost its partitions.
        offset_records: list[internal_logs.KeyedRecord] = []
        for group_offsets in commit.group_offsets:
            offset_records += sent_offset_records(self._engine, snapshot, group_offsets)
        if commit.member_offsets is not None:
            member, offsets, _ = commit.member_offsets
            assert isinstance(member, LocalMember)
            offset_records += member.offset_records(snapshot, offsets)

        # `schedule` diverts scheduled records to the log in which they wait, and adds tombstones for canceled ones.
        appends = list(delayed.schedule(self._engine, snapshot, self._appends, commit.cancellations, replicas=1))
        if offset_records:
            appends.append(internal_logs.append_of(OFFSETS_LOG, offset_records))
        if self._id_claim is not None:
            # This records the commit under the transactional id, or raises if a newer producer has claimed that.
            appends += self._id_claim.committed(snapshot)
        return appends

    def _withdraw(self, failure: BaseException, deadline: Deadline) -> bool:
        """Withdraw a commit that another thread may be working on. Return whether its outcome is known now."""
        # If the engine leaves the commit in its queue, it raises `OutcomeUnknownError` or sets that as the cause.
        if not isinstance(failure, OutcomeUnknownError) and not isinstance(failure.__cause__, OutcomeUnknownError):
            return True

        # The flag is set first, so that a thread that finds the new `decide` function refuses the commit.
        self._is_withdrawn = True
        self._commit.decide = self._decide
        try:
            # This empty commit is queued after the transaction, which is therefore appended or refused when it ends.
            self._engine.decide(lambda _: [], deadline.left(), waits=False)
        except KafkaliteError:
            return False
        return True

    def _retry_flush(self, deadline: Deadline) -> bool:
        """Flush again after the flush of the appended transaction failed. Return whether it is on disk."""
        try:
            self._engine.flush(deadline.left())
        except KafkaliteError:
            return False
        return True
