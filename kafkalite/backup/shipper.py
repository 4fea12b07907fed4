"""The steps of an uploader: what to upload next, and what the store must keep for it. `archive` has the layout.

The *head* is the last object of the backup log. A restored store has a higher fencing token than the original, which
cannot take the URL back from it. An idle original looks like a lost one, so taking the URL needs `Policy.take_over`.

`Shipper.step` can fail, or the process can be killed, at any request. The next step continues from what is known to
be stored. The next process reads that from the bucket. A put that timed out may still land after that, but only at
the log's next number. So an uploader that loses that number reads the bucket again. Any later loss is a conflict.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import takewhile
from typing import Final, NamedTuple

from kafkalite.backup import archive
from kafkalite.backup.archive import (
    CLOCK,
    CLOCK_TOLERANCE_MS,
    GENERATIONS,
    LOG,
    NO_POSITION,
    RESTORE_ERAS,
    RESTORES,
    Entry,
)
from kafkalite.backup.bucket import MAX_NUMBER, Bucket, name_of
from kafkalite.config import MIB
from kafkalite.errors import (
    AuthenticationError,
    BackupConflictError,
    BackupError,
    ConfigError,
    CorruptRecordError,
    StoreBusyError,
)
from kafkalite.formats.records.checksum import hash64
from kafkalite.runtime.log import log, rarely
from kafkalite.storage.copy import shipping
from kafkalite.storage.copy.retained import RetainedJournal
from kafkalite.storage.copy.shipping import JournalSpan
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal import index_directory, upload_state
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.journal.upload_state import UploadState
from kafkalite.system import clock, disk
from kafkalite.system.clock import Deadline

OBJECT_BYTES: Final = 16 * MIB
"""Journal bytes in one object, unless a single commit is larger."""
RENEWAL_BYTES: Final = 64 * MIB
"""A generation is renewed early when it is this much larger than twice the store."""
REVIEW_MS: Final = 3_600_000
"""How often generations are listed and expired, and a failed periodic snapshot is retried."""
MIN_RETENTION: Final = 60.0
QUIET_MS: Final = 30_000
"""After so long without a put, another uploader may have used the next number and expired it.

It must be less than `MIN_RETENTION`.
"""


class Policy(NamedTuple):
    """The settings of an `Uploader`."""

    interval: float
    retention: float
    snapshot_interval: float
    max_retained_bytes: int
    take_over: bool


@dataclass
class _Snapshot:
    """A snapshot that is being uploaded."""

    spans: list[JournalSpan]
    """What is left to upload."""
    end: JournalEnd
    size: int
    time_ms: int
    beginning: Entry | None = None
    """The log's object that marks where the generation begins, once it is written."""
    parts: int = 0
    """The number of objects that are uploaded so far."""


class _Overtaken(Exception):  # noqa: N818  (a signal)
    """The log has grown since the bucket was read, by an object that no running uploader is known to have written."""


class Shipper:
    """Uploads one store to one bucket. One thread at a time calls it."""

    def __init__(self, engine: Engine, bucket: Bucket, policy: Policy) -> None:
        self._engine = engine
        self._bucket = bucket
        self._policy = policy
        self._id = disk.random_bytes(8)
        """Written into each object, so that an earlier attempt can be told from a put of another uploader."""
        self._destination = f"{hash64(bucket.url.encode()):016x}"
        """Identifies this URL in the name of the store's upload state file."""

        self._head = self._entry(name_of(LOG, 0))._replace(time_ms=0)
        """The last object of the log."""
        self._generation: Entry | None = None
        """The newest complete generation, if the store continues it."""
        self._snapshot: _Snapshot | None = None
        self._is_resumed = False
        self._resumed_at = 0
        """The number of the log's last object when the bucket was read."""
        self._lost = 0
        """The last number that `_Overtaken` was raised for."""
        self._clock_offset_ms = 0
        """Added to the boot clock, this gives a time that a jump of the wall clock since `resume` does not affect."""
        self.is_untried = False
        """Whether this is a new destination that has never answered. Its URL may be a mistake."""
        self._complete_ms = clock.now_ms()
        """The backup has all commits before this time."""

        self._put_at = 0
        """When the last put to the log began. This and the next two are milliseconds on the boot clock."""
        self._review_at = 0
        """When to look for expired generations again."""
        self._renew_at = 0
        """No periodic snapshot begins before this time."""
        self._expired = 0
        """Everything before this generation has been deleted."""
        self._expiry: Iterator[bool] | None = None
        """The deletion in progress. Each `next` makes one request."""
        self._generations: dict[int, Entry | None] = {}
        """The complete generations at the last review, by number. A damaged one is None."""

    def step(self) -> bool:
        """Upload all commits so far, then work on a snapshot for an interval; return whether nothing is left to do."""
        self.resume()
        try:
            if self._is_continuing:
                now_ms = clock.now_ms()
                self._upload_log(shipping.durable_end(self._engine), now_ms)
            if self._snapshot is None:
                self._take_snapshot()
            if self._snapshot is not None:
                self._upload_snapshot(self._snapshot)
        except _Overtaken:
            return False
        if self._generation is not None:
            self._expire()
        return self._generation is not None and self._snapshot is None and self._expiry is None

    @property
    def _is_continuing(self) -> bool:
        """Whether commits can be added to the log: not while a snapshot waits for its beginning to be written."""
        if self._generation is None:
            return False
        return self._snapshot is None or self._snapshot.beginning is not None

    def hand_over(self) -> None:
        """In a replica that no longer leads: upload what it has published, as there may be no next leader."""
        if self._is_resumed and self._generation is None:
            log().warning("the backup %s has no complete snapshot until the next leader uploads one", self._bucket.url)
        elif self._is_resumed:
            with contextlib.suppress(_Overtaken, BackupConflictError):  # The next leader has taken over the uploads.
                self._upload_log(shipping.durable_end(self._engine), clock.now_ms())
        self.release()

    def forget_bucket(self) -> None:
        """Read the bucket again before the next upload."""
        self._is_resumed = False
        self._snapshot = None

    def release(self) -> None:
        """Tell the store that this backup needs nothing."""
        self.forget_bucket()
        path = self._engine.current_location().upload_state(self._destination)
        if disk.exists(path):
            disk.unlink(path)

    def resume(self) -> None:
        """Find the end of the log in the bucket, unless it is known."""
        if self._is_resumed:
            return

        bucket = self._bucket
        engine = self._engine
        state = upload_state.read(engine.current_location().upload_state(self._destination), engine.journal.store_id)
        self._complete_ms = state.time_ms if state else clock.now_ms()
        if state is None:
            self._generation = None
            self.is_untried = True
            self._write_upload_state()  # This makes the lag visible even if the bucket never answers.

        # With a new id, a put of this uploader that lands late counts as that of any other uploader.
        self._put_at = clock.boot_ms()
        self._id = disk.random_bytes(8)

        newest_generation = max(bucket.sizes(GENERATIONS), default=0)
        numbers = list(bucket.sizes(LOG, newest_generation))
        last_number = max([newest_generation, *numbers])
        self._resumed_at = last_number
        generation = archive.read_intact(bucket, GENERATIONS, newest_generation) if newest_generation else None
        last_intact = archive.first_intact(bucket, LOG, reversed(numbers)) or generation

        # Any intact object shows whose backup this is, even one from before the newest generation.
        last_written = last_intact or archive.first_intact(bucket, LOG, reversed(bucket.sizes(LOG)))
        if last_written is not None:
            self._refuse_foreign(last_written)
            if self.is_untried:
                # A restored store or a new leader has no upload state, but may have commits since that last object.
                self._complete_ms = min(self._complete_ms, last_written.time_ms)
                self._write_upload_state()
        bucket.check_conditional_writes()

        head_name = name_of(LOG, last_number)
        head = last_intact if last_intact is not None and last_intact.name == head_name else None
        self._head = head or self._entry(head_name)._replace(time_ms=last_intact.time_ms if last_intact else 0)
        last_time_ms = last_intact.time_ms if last_intact else clock.now_ms()
        self._clock_offset_ms = last_time_ms - clock.boot_ms()

        # The newest generation continues if none of its objects is missing, and no later one has restarted the chain.
        self._generation = None
        has_no_gaps = len(numbers) == last_number + 1 - newest_generation
        if head and generation and has_no_gaps and archive.has_snapshot(bucket, generation):
            is_chain_intact = last_number == newest_generation or head.start != NO_POSITION
            if is_chain_intact:
                self._generation = generation
        if last_number and self._generation is None:
            self._restart("its last generation is unfinished, or has a missing or damaged object")

        self._is_resumed = True
        self.is_untried = False

    def _refuse_foreign(self, last_written: Entry) -> None:
        """Raise an error unless this store may continue the backup whose newest intact object is `last_written`."""
        engine = self._engine
        url = self._bucket.url
        positions = engine.positions()
        is_replica = bool(engine.replica.id)
        path = engine.place.path
        token = positions.era // RESTORE_ERAS
        has_same_token = token == last_written.era // RESTORE_ERAS
        is_behind = (positions.era, positions.tail) < (last_written.era, last_written.end.position)

        if last_written.store_id != engine.journal.store_id:
            problem = (
                f"is the backup of another store (id {last_written.store_id.hex()}, and {path} has "
                f"{engine.journal.store_id.hex()}): restore that store, or choose another URL"
            )
        elif is_replica and has_same_token and is_behind:
            raise BackupConflictError(
                f"{url} has later commits than {path}, from leader epoch {last_written.era}: this host no longer "
                "leads. If the replicated store was recreated from an older copy, choose another URL"
            )
        else:
            problem = self._fencing_problem(last_written, JournalEnd(positions.tail, positions.chain), token)
            if not problem:
                return

        if not is_replica:  # A replica keeps running, and its lag must show the problem.
            self.release()
        raise ConfigError(f"{url} {problem}")

    def _fencing_problem(self, last_written: Entry, end: JournalEnd, token: int) -> str:
        """Return why a copy of the backed-up store may not take the URL; empty if it may.

        Only a restore's claim allows a copy to lack commits of the log, and only while the log has the same writer.
        """
        path = self._engine.place.path
        journal = self._engine.journal
        owner_token = last_written.era // RESTORE_ERAS
        superseded_problem = (
            f"is now the backup of a store that was restored from it, and {path} is older: use the restored store, or "
            "choose another URL for this one"
        )
        if token < owner_token:
            return superseded_problem

        is_replica = bool(self._engine.replica.id)
        with contextlib.suppress(CorruptRecordError):
            # This raises unless the journal continues the log.
            shipping.spans_between(journal, last_written.end, end)
            if token == owner_token or (is_replica and not self._was_restored_from(last_written, token)):
                return ""
            return self._take_over_problem()

        if token == owner_token and (is_replica or not self._lacks_commits(last_written, end)):
            return ""

        claim = archive.read_intact(self._bucket, RESTORES, token)
        if claim is None and is_replica:
            # Elections raise a replica's era, so its token can be higher without a restore.
            return ""
        if token == owner_token or claim is None or self._lacks_commits(claim, end):
            return (
                f"has commits that {path} lacks, and no record that this copy was restored from it: restore it "
                "from this URL, with credentials that may write, or choose another URL"
            )
        if claim.era // RESTORE_ERAS != owner_token:
            return superseded_problem
        return self._take_over_problem()

    def _lacks_commits(self, entry: Entry, end: JournalEnd) -> bool:
        """Return whether the journal up to `end` is known to lack commits that the backup had at `entry`."""
        engine = self._engine
        return shipping.lacks_commits(engine.journal, entry.end, entry.era, end, engine.replaced_tail)

    def _was_restored_from(self, last_written: Entry, token: int) -> bool:
        """Return whether a restore claimed this token when the log ended where it ends now."""
        claim = archive.read_intact(self._bucket, RESTORES, token)
        return claim is not None and claim.start == last_written.end

    def _take_over_problem(self) -> str:
        """Return why a restored store may not take the URL; empty if the user has allowed it."""
        if self._policy.take_over:
            return ""
        return (
            f"is the backup of the store from which {self._engine.place.path} was restored, and which may still be in "
            "use: choose another URL for a test copy. To replace the original and abandon its later commits, run "
            "`kafkalite backup` once with --take-over, or pass take_over=True to the Uploader"
        )

    def _restart(self, reason: str) -> None:
        """Give up the current generation and any snapshot in progress, so that a new snapshot is taken."""
        rarely.warning("the backup %s begins a new generation, because %s", self._bucket.url, reason)
        self._generation = self._snapshot = None

    def _write_upload_state(self) -> None:
        """Tell other processes what is uploaded, and what is still needed."""
        uploaded = self._head.end.position if self._generation else 0
        snapshot = self._snapshot
        pending = 0
        if snapshot is not None:
            next_to_upload = snapshot.spans[0].start if snapshot.spans else snapshot.end
            pending = next_to_upload.position
        # A position of 0 means that the log, or the snapshot, needs nothing.
        needed = min(filter(None, (uploaded, pending)), default=0)

        place = self._engine.current_location()
        store_id = self._engine.journal.store_id
        state = UploadState(store_id, needed, self._policy.max_retained_bytes, uploaded, self._complete_ms)
        access = place.access()
        index_directory.create(place, access)
        upload_state.write(place.upload_state(self._destination), state, access)

    # Objects

    def _entry(self, name: str) -> Entry:
        return Entry(name, self._engine.journal.store_id, self._id, clock.now_ms(), self._engine.positions().era)

    def _put(self, entry: Entry) -> Entry:
        """Store an object. Return it, or the one that an earlier attempt has stored under its name."""
        stored = archive.write(self._bucket, entry)
        if stored is not None and stored.uploader == self._id:
            return stored

        # The first number after reading the bucket may be lost to a late put of an earlier uploader, but only once.
        is_first = self._head.number == self._resumed_at and self._lost != entry.number
        if stored is not None and not is_first:
            raise self._conflict(entry.name)
        self.forget_bucket()
        if not is_first:
            raise CorruptRecordError(f"{self._bucket.url}/{entry.name} is damaged: the backup continues after it")
        self._lost = entry.number
        raise _Overtaken

    def _conflict(self, name: str) -> BackupConflictError:
        return BackupConflictError(
            f"another uploader has written {self._bucket.url}/{name}, so this one no longer uploads "
            f"{self._engine.place.path}: run only one uploader for a URL"
        )

    def _append(self, start: JournalEnd, end: JournalEnd, pieces: list[shipping.Piece]) -> None:
        """Add an object to the log. The new head may instead be an earlier attempt."""
        head = self._head
        began_at = clock.boot_ms()
        if head.number >= MAX_NUMBER:
            raise ConfigError(
                f"{self._bucket.url} has run out of object numbers after {head.number}: choose another URL"
            )

        entry = self._entry(name_of(LOG, head.number + 1))
        total = head.total_bytes + sum(len(data) for _, data in pieces)
        time_ms = max(entry.time_ms, head.time_ms + 1)
        if time_ms > entry.time_ms + CLOCK_TOLERANCE_MS:
            rarely.warning(
                "the clock is %d s behind the last object of %s", (time_ms - entry.time_ms) // 1000, self._bucket.url
            )
            archive.write(self._bucket, entry._replace(name=name_of(CLOCK, entry.number), began_ms=head.time_ms))
            time_ms = entry.time_ms

        stored = self._put(entry._replace(time_ms=time_ms, start=start, end=end, total_bytes=total, pieces=pieces))
        if clock.boot_ms() - self._put_at > QUIET_MS:
            self._list_generations()
        self._head = stored
        self._put_at = began_at

    def _list_generations(self) -> list[int]:
        """Return the numbers of the complete generations. One after the head means that another uploader runs."""
        numbers = list(self._bucket.sizes(GENERATIONS))
        later_numbers = [number for number in numbers if number > self._head.number]
        if later := archive.first_intact(self._bucket, GENERATIONS, later_numbers):
            raise self._conflict(later.name)
        return numbers

    def _upload_log(self, end: JournalEnd, time_ms: int) -> None:
        """Upload the journal up to `end`, which was its end at that time, if it continues the log."""
        journal = self._engine.journal
        while self._head.end != end:
            try:
                spans = shipping.spans_between(journal, self._head.end, end)
                pieces, reached, _ = shipping.read_pieces(journal, spans, OBJECT_BYTES)
            except CorruptRecordError as error:
                self._restart(
                    f"{self._engine.place.path} does not continue it ({error}): the store was restored, migrated, "
                    "repaired or vacuumed, is damaged, or the cleaner has freed segments that were not uploaded"
                )
                break
            self._append(self._head.end, reached, pieces)
            if self._head.end != end:
                self._write_upload_state()
        else:
            self._complete_ms = time_ms
        self._write_upload_state()

    # Snapshots

    def _is_renewal_due(self, generation: Entry) -> bool:
        if self._head.end == generation.end or clock.boot_ms() < self._renew_at:
            return False
        size = self._head.total_bytes - generation.total_bytes
        is_old = abs(clock.now_ms() - generation.began_ms) >= self._policy.snapshot_interval * 1000
        if is_old:
            return True
        return size > RENEWAL_BYTES and size > 2 * shipping.used_bytes(self._engine) + RENEWAL_BYTES

    def _take_snapshot(self) -> None:
        """Choose the contents of a snapshot, if one is needed."""
        engine = self._engine
        generation = self._generation
        if generation is not None and not self._is_renewal_due(generation):
            return

        # A periodic snapshot can wait if the store is busy. Without a generation, the failure is reported.
        tolerated_errors = [StoreBusyError] if generation else []
        with (
            contextlib.suppress(*tolerated_errors),
            RetainedJournal(engine.positions, engine.journal, engine.current_location()) as retained,
        ):
            now_ms = clock.now_ms()
            end = shipping.durable_end(engine)
            spans = shipping.all_spans(retained, end)
            self._snapshot = _Snapshot(spans, end, sum(span.size for span in spans), now_ms)
            self._write_upload_state()

    def _begin(self, snapshot: _Snapshot) -> Entry | None:
        """Write the beginning of a generation into the log; None if the snapshot was discarded."""
        if self._generation is not None:
            self._upload_log(snapshot.end, snapshot.time_ms)
            if self._snapshot is None:
                return None

        start = snapshot.end if self._generation else NO_POSITION
        number = self._head.number
        # An append may find an earlier attempt with other contents under its number. It is then repeated.
        while self._head.number == number or (self._head.start, self._head.end) != (start, snapshot.end):
            self._append(start, snapshot.end, [])
        snapshot.beginning = self._head

        previous_generation = self._generation.number if self._generation else 0
        with self._optional("delete unfinished snapshots"):
            archive.delete_unfinished(self._bucket, previous_generation, self._head.number)
        return self._head

    def _upload_snapshot(self, snapshot: _Snapshot) -> None:
        """Upload parts of a snapshot for about one interval. After the last part, mark its generation complete."""
        beginning = snapshot.beginning or self._begin(snapshot)
        if beginning is None:
            return

        deadline = Deadline(self._policy.interval)
        while snapshot.spans:
            try:
                pieces, _, rest = shipping.read_pieces(self._engine.journal, snapshot.spans, OBJECT_BYTES)
            except CorruptRecordError as error:
                self._snapshot = None
                self._renew_at = clock.boot_ms() + REVIEW_MS
                raise CorruptRecordError(
                    f"the snapshot of {self._engine.place.path} was abandoned: {error}. Either the upload is slower "
                    "than the cleaner (increase max_retained_bytes), or the store is damaged (run `kafkalite check`)"
                ) from error
            name = name_of(archive.snapshot_of(beginning.number), snapshot.parts)
            self._put(self._entry(name)._replace(pieces=pieces))
            snapshot.spans = rest
            snapshot.parts += 1
            self._write_upload_state()
            if rest and deadline.passed():
                return

        complete = self._entry(name_of(GENERATIONS, beginning.number))._replace(
            end=snapshot.end,
            total_bytes=beginning.total_bytes - snapshot.size,
            parts=snapshot.parts,
            began_ms=beginning.time_ms,
        )
        self._generation = self._put(complete)
        self._snapshot = None
        self._complete_ms = max(self._complete_ms, snapshot.time_ms)
        self._review_at = 0
        self._write_upload_state()
        log().info("generation %d of %s is complete: %d bytes", beginning.number, self._bucket.url, snapshot.size)

    # Retention

    @contextlib.contextmanager
    def _optional(self, what: str) -> Iterator[None]:
        """Log a failure that must not delay uploads: the credentials may not allow deletions."""
        try:
            yield
        except (BackupError, AuthenticationError) as error:
            rarely.warning("the backup could not %s, and will try again later: %s", what, str(error))

    def _expire(self) -> None:
        """Delete some objects that no point in time within the retention needs."""
        with self._optional("delete expired generations"):
            # The deletion is put back only after a successful request, so a failed one waits for the next review.
            expiry = self._expiry
            self._expiry = None
            if expiry is None and clock.boot_ms() >= self._review_at:
                self._review_at = clock.boot_ms() + REVIEW_MS
                expiry = self._review()
            if expiry is not None and next(expiry, False):
                self._expiry = expiry

    def _review(self) -> Iterator[bool]:
        """Delete what precedes the newest generation that is older than the retention. Yields after each request."""
        numbers = self._list_generations()
        if self._generation is not None and self._generation.number not in numbers:
            self._restart(f"generation {self._generation.number} was deleted from the bucket")
            return

        known = self._generations
        self._generations = {
            number: known.get(number) or archive.read_intact(self._bucket, GENERATIONS, number) for number in numbers
        }

        # If the wall clock jumps ahead while the uploader runs, the boot clock keeps that from deleting anything.
        now_ms = min(clock.now_ms(), clock.boot_ms() + self._clock_offset_ms)
        cutoff_ms = now_ms - self._policy.retention * 1000
        dated = [entry for entry in self._generations.values() if entry and entry.time_ms <= clock.now_ms()]
        old = list(takewhile(lambda entry: entry.time_ms <= cutoff_ms, dated))
        if not old:
            return

        oldest_needed = old[-1]
        if oldest_needed.number > self._expired and archive.has_snapshot(self._bucket, oldest_needed):
            yield from archive.delete_before(self._bucket, oldest_needed.number)
            self._expired = oldest_needed.number
