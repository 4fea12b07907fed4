"""The uploader: runs the steps of `shipper` on a schedule, and decides which errors end it."""

import contextlib
import threading
from concurrent.futures import Future, wait
from math import inf
from typing import Final, Self

from kafkalite.api.store import Store, check_writable, engine_of
from kafkalite.backup import forks
from kafkalite.backup.bucket import Bucket
from kafkalite.backup.failures import RejectedError
from kafkalite.backup.shipper import MIN_RETENTION, Policy, Shipper
from kafkalite.errors import (
    AuthenticationError,
    BackupConflictError,
    ClosedError,
    ConcurrentUseError,
    ConfigError,
    ForkedError,
    KafkaliteError,
    NotLeaderError,
    StoreGoneError,
    StoreVersionError,
)
from kafkalite.runtime import interrupts, mutex
from kafkalite.runtime.log import Outage, log
from kafkalite.system import clock, disk
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline

START_SECONDS: Final = 5.0
MAX_BACKOFF: Final = 30.0
"""Seconds between two attempts after repeated failures."""
ROLE_SECONDS: Final = 0.1
"""How often the uploader of a replica checks for a change of leader."""
FATAL: Final = (BackupConflictError, ClosedError, ConfigError, StoreGoneError, StoreVersionError)
MISCONFIGURED: Final = (AuthenticationError, ConfigError, RejectedError)
"""The errors that stop an uploader at its first contact with the bucket."""


class Uploader:
    """Backs up a store continuously to S3, Google Cloud Storage, Azure Blob Storage or a directory.

    It uploads a snapshot, and then the commits of all processes. Appends never wait for it. A new uploader continues
    where the last one stopped. As a context manager, it calls `start` and `close`.

    Args:
        store: A local store. Close the uploader before the store.
        url: `s3://BUCKET/PATH`, `gs://BUCKET/PATH`, `az://CONTAINER/PATH` or `file:///PATH`, for this store alone.
        interval: Seconds between uploads. Each upload flushes the store, whatever its `durability`.
        retention: Seconds into the past to which the store can be restored; at least 60. The default is 7 days.
        snapshot_interval: Seconds after which a store that has changed gets a new snapshot. The default is a day.
        max_retained_bytes: Bytes of deleted records that the cleaner keeps on disk until they are uploaded, also while
            no uploader runs. Beyond that it frees them, and the backup needs a new snapshot. The default is 1 GiB.
        take_over: Let a store that was restored from `url` continue that backup, which is needed once. Later restores
            lack what the original has uploaded since the restore, and the original is refused from then on.

    Raises:
        ConfigError: The URL or a setting is not valid.
        UnsupportedError: The store is not local.
        StorePermissionError: The store is read-only.
    """

    def __init__(
        self,
        store: Store,
        url: str,
        *,
        interval: float = 1.0,
        retention: float = 604_800.0,
        snapshot_interval: float = 86_400.0,
        max_retained_bytes: int = 1 << 30,
        take_over: bool = False,
    ) -> None:
        _check("interval", interval, 0.001, 86_400)
        _check("retention", retention, MIN_RETENTION, inf)
        _check("snapshot_interval", snapshot_interval, 0.001, inf)
        _check("max_retained_bytes", max_retained_bytes, 0, 2**63)

        self._engine = engine = engine_of(store, "A continuous backup")
        check_writable(store)
        engine.check_open()  # In a forked child, this reopens the store.
        self._bucket = Bucket(url, lambda: engine.current_location().access())
        self._outage = Outage(f"the backup {self._bucket.url}")
        self._interval = interval
        policy = Policy(interval, retention, snapshot_interval, int(max_retained_bytes), take_over)
        self._shipper = Shipper(self._engine, self._bucket, policy)

        self._stepping = mutex.Lock()
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self._closing = Deadline(None)
        """When to give up the last upload. It never passes before `close` is called."""
        self._process: int | None = None
        """The process that has used this uploader. A forked child has no thread, and may have a held lock."""
        self._error: Exception | None = None
        self._refusal = ""
        self._role: tuple[bool, int] | None = None
        """Whether the store followed at the last step, and its era."""
        self._failures = 0
        self._is_complete = False

    def sync(self) -> None:
        """Upload everything that was committed before this call, and return when it can be restored.

        Raises:
            BackupError: The object storage failed or did not answer. Calling again continues the upload.
            AuthenticationError: The object storage refused the credentials.
            BackupConflictError: Another uploader writes to the URL.
            ConfigError: The URL has the backup of another store, or has advanced since this one was restored from it,
                or its server ignores conditional writes.
            CorruptRecordError: The store is damaged, or the cleaner freed segments before they were uploaded.
            NotLeaderError: The store is a replica, and this process is not its leader.
            ForkedError: This process was forked after its parent had used a continuous backup or obstore.
        """
        self._prepare()
        if self._engine.is_following:
            raise NotLeaderError(
                f"{self._engine.place.path} is a replica, and only the leader uploads: pass --backup to "
                "`kafkalite cluster run` on all hosts"
            )
        for _ in range(2):  # The first round may only finish a snapshot from before the call.
            while not self._step():
                pass

    def start(self) -> None:
        """Upload in a background thread until `close`. Failures are logged and retried, also if the bucket is down now.

        Waits up to five seconds for the bucket's first answer, to report a wrong configuration. If that answer comes
        later, it stops the uploader, and `close` raises the error.

        Raises:
            AuthenticationError: The object storage refused the credentials, or their token has expired.
            BackupError: The bucket does not exist, is in another region, or rejects the requests for another reason.
            ConfigError: The URL has the backup of another store, or has advanced since this one was restored from it,
                or its server lacks conditional writes.
            ConcurrentUseError: The uploader was already started.
            ForkedError: This process was forked after its parent had used a continuous backup or obstore.
        """
        self._prepare()
        if self._thread is not None:
            raise ConcurrentUseError(f"the uploader to {self._bucket.url} was already started: create another one")

        first_answer = Future[Exception | None]()
        self._thread = threading.Thread(target=self._run, args=(first_answer,), name="kafkalite-backup", daemon=True)
        self._thread.start()
        wait([first_answer], START_SECONDS)
        is_late = first_answer.cancel()
        if not is_late and (error := first_answer.result()):
            self._stopping.set()
            self._thread.join()
            raise error

    @property
    def error(self) -> Exception | None:
        """The error that has stopped the uploader for good, such as a `BackupConflictError`; otherwise None."""
        return self._error

    @property
    def refusal(self) -> str:
        """Why the URL refuses the leader of a replicated store, which keeps trying; otherwise empty."""
        return self._refusal

    def close(self, timeout: float | None = 10.0) -> bool:
        """Upload the last commits, and stop the background thread. If that fails, it is logged.

        Args:
            timeout: Seconds to wait for the upload. `None` waits forever.

        Returns:
            Whether the last commits were uploaded.

        Raises:
            BackupConflictError: The uploader had stopped, because another one writes to the URL.
            ConfigError: The uploader had stopped, because the URL has the backup of another store.
            KafkaliteError: An error of `start`, if the bucket's first answer came too late for that call.
        """
        clock.check_timeout(timeout)
        if self._thread is None or self._stopping.is_set() or self._process != disk.process_id():
            return self._is_complete

        self._closing = Deadline(timeout)
        self._stopping.set()
        self._thread.join(timeout)
        if self._thread.is_alive():
            log().warning("the backup %s lacks the last commits: the next uploader continues it", self._bucket.url)
        if self._error is not None:
            raise self._error
        return self._is_complete

    def release(self) -> None:
        """End this backup: the store no longer keeps segments for it, or reports its lag. The bucket is unchanged.

        Call it after `close`.
        """
        self._claim_process()
        with self._stepping:
            self._shipper.release()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Uploader of {self._engine.place.path} to {self._bucket.url}>"

    def _prepare(self) -> None:
        """Make sure that this process can upload. Raises `ForkedError` or `ClosedError`."""
        self._claim_process()
        forks.check_usable()
        self._engine.check_open()

    def _claim_process(self) -> None:
        """Make this process the one that uses the uploader. Raises `ForkedError` if its parent already is."""
        if self._process not in (None, disk.process_id()):
            raise ForkedError(
                f"the uploader to {self._bucket.url} was used before a fork, and belongs to the parent process: use it "
                "there. It uploads the commits of all processes"
            )
        self._process = disk.process_id()

    def _step(self) -> bool:
        """Return whether nothing is left to do. A replica keeps trying: a conflict may mean a change of leader."""
        with self._stepping:
            if self._error is not None:
                raise self._error

            try:
                self._role = self._current_role()
                _, era = self._role
                if self._engine.is_following:
                    self._refusal = ""
                    self._shipper.hand_over()
                    return True
                is_done = self._shipper.step()
                self._refusal = ""
            except FATAL as error:
                if self._engine.replica.id and not isinstance(error, ClosedError):
                    self._shipper.forget_bucket()
                    if isinstance(error, BackupConflictError) and era < self._engine.replica.epoch:
                        # Until its epoch opens, a new leader may not have published what was uploaded.
                        return True
                    self._refusal = f"its backup is refused: {error}"
                else:
                    disk.release_files(error)
                    self._error = error
                raise
            return is_done

    def _current_role(self) -> tuple[bool, int]:
        return self._engine.is_following, self._engine.positions().era

    def _pause(self, seconds: float) -> None:
        """Wait until the next step is due. In a replica, that is also when an epoch opens or its leader steps down."""
        deadline = Deadline(seconds)
        is_replica = bool(self._engine.replica.id)
        if not is_replica:
            self._stopping.wait(seconds)
            return

        with contextlib.suppress(KafkaliteError):  # The next step reports it.
            while not self._stopping.wait(min(deadline.left(), ROLE_SECONDS)):
                if deadline.passed() or self._current_role() != self._role:
                    return

    def _find_misconfiguration(self) -> Exception | None:
        """Contact the bucket once, and return its error if that shows a wrong configuration."""
        is_replica = bool(self._engine.replica.id)
        try:
            with self._stepping:
                if is_replica:
                    # Only the leader uploads. This host may not be the leader, so it only tests the bucket.
                    self._bucket.check_conditional_writes()
                else:
                    self._shipper.resume()
        except MISCONFIGURED as error:
            if is_replica and isinstance(error, AuthenticationError):
                # Credentials expire on all hosts at once, and that must not keep them from restarting.
                log().warning("this host cannot make the backup when it leads: %s", str(error))
                return None
            disk.release_files(error)
            return error
        except Exception as error:  # noqa: BLE001  (the first step repeats the attempt, and reports its failure)
            log().debug("the first contact with the backup %s failed: %s", self._bucket.url, str(error))
        return None

    def _run(self, first_answer: Future[Exception | None]) -> None:
        self._error = self._error or self._find_misconfiguration()
        is_awaited = first_answer.set_running_or_notify_cancel()
        if is_awaited:
            first_answer.set_result(self._error)

        if self._error is None:
            self._follow()
        elif not is_awaited:
            self._report(self._error)
        if self._shipper.is_untried:
            # Without this, the store would report the lag of a mistyped URL forever.
            with interrupts.suppress(KafkaliteError, OSError):
                self.release()

    def _follow(self) -> None:
        """Run steps in the background thread until `close` or a fatal error. Other errors are retried with backoff."""
        backoff = Backoff(initial=min(self._interval, MAX_BACKOFF), factor=2, maximum=MAX_BACKOFF, jitter=0)
        # After `close`, two more rounds complete, because the first may only finish a snapshot from before that call.
        last_rounds = 2
        while last_rounds and not self._closing.passed():
            is_last = self._stopping.is_set()
            pause = Deadline(self._interval)
            try:
                is_done = self._step()
            except Exception as error:  # noqa: BLE001  (no caller waits for it)
                self._report(error)
                if is_last or self._error is not None:
                    return
                self._pause(backoff.delay(self._failures))
                continue

            if self._failures and not self._engine.is_following:
                self._outage.end()
                self._failures = 0
            if is_done:
                if is_last:
                    last_rounds -= 1
                self._is_complete = not last_rounds
                self._pause(pause.left())

    def _report(self, error: Exception) -> None:
        self._failures += 1
        if self._error is not None:
            log().critical("the backup has stopped: %s", error, exc_info=error)  # see `system.health`
        elif self._stopping.is_set():
            log().warning("the backup %s lacks the last commits: %s", self._bucket.url, str(error))
        else:
            self._outage.fail(error)


def _check(name: str, value: object, low: float, high: float) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or not low <= value <= high:
        raise ConfigError(f"{name}={value!r} is not valid: pass a number from {low:g} to {high:g}")
