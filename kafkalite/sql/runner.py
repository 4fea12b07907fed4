"""Runs the persistent queries of a store as a service, each in its own thread."""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import timedelta
from typing import Final, Literal, Self

from kafkalite import KafkaliteError, Store
from kafkalite.errors import ClosedError, ConfigError, ProducerFencedError, UnknownTopicError
from kafkalite.formats.tables.declared import TOPIC
from kafkalite.runtime import mutex
from kafkalite.runtime.log import ERROR, Outage
from kafkalite.sql.catalog import Catalog, Definition, last_checkpoint
from kafkalite.sql.commands import lag_of
from kafkalite.sql.event_time import IDLE
from kafkalite.sql.persistent import QueryExecution
from kafkalite.sql.pipeline import log
from kafkalite.sql.topics import AnyTopic

POLL_SECONDS: Final = 0.1
"""How often the runner checks for `stop`, and for new, replaced and dropped queries."""
RETRY_SECONDS: Final = (0.0, 1.0, 5.0, 30.0)
"""The pauses before a failed query is started again. The last one repeats."""
TAKEOVER_SECONDS: Final = 10.0
"""How long another runner may leave records unread before this one takes the query back."""


class QueryRunner:
    """Runs the persistent queries of a store, as a ksqlDB server does.

    Call `run`, or use the runner as a context manager to run it in the background. It follows CREATE and DROP from any
    process, and logs to `kafkalite.sql`. A query that fails does not affect the others, and is tried again.

    If several runners use one store, the last one to start a query runs it, and the others take over if it stops.

    Args:
        store: A writable store, on any backend. It must stay open while the runner runs.
        topics: Handles whose serdes the queries need, as passed to `Store.sql` when they were created.
        idle: How long a partition must have had no record before windows stop waiting for it.

    Raises:
        ConfigError: `idle` is not a `timedelta`, or is negative.
    """

    def __init__(self, store: Store, *, topics: Sequence[AnyTopic] = (), idle: timedelta = IDLE) -> None:
        if not isinstance(idle, timedelta) or idle < timedelta(0):
            raise ConfigError(f"idle={idle!r} is not valid: pass a timedelta that is not negative")
        self._idle = idle
        self._late_count = 0
        self._late_count_lock = mutex.Lock()
        self._store = store
        self._handles = topics
        self._is_stopped = False
        self._thread: threading.Thread | None = None

    def __enter__(self) -> Self:
        self._store.producer().close()  # raises if the store is read-only
        self._is_stopped = False
        self._thread = threading.Thread(target=self._serve_in_background, name="kafkalite-sql-runner", daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        if self._thread is not None:
            self._thread.join()

    def run(self, *, until: Literal["end"] | None = None) -> None:
        """Run all queries until `stop` is called.

        Args:
            until: With "end", return when every query has caught up, including those that read another's results.
                A partition without unread records is then idle at once.

        Raises:
            KafkaliteError: The error of a query that failed, typically a `QueryError` that names a record. With
                `until="end"`, it is raised after the other queries have caught up; otherwise only if all have failed.
            ConfigError: `until` is invalid.
            StorePermissionError: The store is read-only.
        """
        if until not in ("end", None):
            raise ConfigError(f'until={until!r} is not valid: pass "end" or None')
        self._store.producer().close()  # raises if the store is read-only
        if until is None:
            self._serve(raises=True)
        else:
            self._catch_up()

    @property
    def late_count(self) -> int:
        """How many late records this runner has copied to the topics `NAME.late`. Read it after the runner stops."""
        return self._late_count

    @contextmanager
    def _execute(self, definition: Definition, **options: bool) -> Iterator[QueryExecution]:
        """Take a query over for the block. `options` are those of `QueryExecution`."""
        with QueryExecution(self._store, definition, self._handles, idle=self._idle, **options) as execution:
            try:
                yield execution
            finally:
                with self._late_count_lock:
                    self._late_count += execution.counts["late"]

    def stop(self) -> None:
        """Make `run` return after the commits in progress. Any thread and a signal handler may call it."""
        self._is_stopped = True

    def _catch_up(self) -> None:
        """Run the queries one after the other, each until it has no lag. Then raise the first error."""
        errors = []
        incomplete: set[str] = set()  # the topics that lack records, because a query has failed
        for definition in _in_order(list(Catalog(self._store).queries.values())):
            if self._is_stopped:
                break
            missing = incomplete.intersection(definition.sources)
            if missing:
                incomplete |= definition.outputs
            if tables := missing.intersection(definition.sources[1:]):
                message = "the query %r was not run: it joins %r, which is incomplete because another query has failed"
                log.warning(message, definition.name, min(tables))
                continue

            try:
                # The partitions of an incomplete source are not idle, so its windows wait for the missing records.
                with self._execute(definition, is_finite=not missing, waits_for_tables=False) as execution:
                    log.info("running the query %r", definition.name)
                    while execution.lag and not self._is_stopped:
                        execution.step()
            except Exception as error:  # noqa: BLE001  (raised after the other queries have caught up)
                incomplete |= definition.outputs
                errors.append(error)
                if len(errors) > 1:
                    log.error("the query %r has failed: %s", definition.name, error, exc_info=error)
        if errors:
            raise errors[0]

    def _serve_in_background(self) -> None:
        with suppress(ClosedError):
            self._serve(raises=False)

    def _serve(self, *, raises: bool) -> None:
        """Keep a worker for each query until `stop` is called. With `raises`, raise once all of them have failed."""
        workers: dict[str, _Worker] = {}
        version: object = None
        outage = Outage("reading the list of queries", log.name)

        try:
            while not self._is_stopped:
                try:
                    version = self._follow_catalog(workers, version)
                    outage.end()
                except KafkaliteError as error:
                    if not error.retriable:
                        raise
                    outage.fail(error)

                errors = [worker.error for worker in workers.values() if worker.error is not None]
                if raises and errors and len(errors) == len(workers):
                    raise errors[0]
                time.sleep(POLL_SECONDS)
        finally:
            _stop(list(workers.values()))

    def _follow_catalog(self, workers: "dict[str, _Worker]", before: object) -> object:
        """Start and stop workers if the catalog has changed since the version `before`. Return its version."""
        version: object = ()
        with suppress(UnknownTopicError):
            topic = self._store.topic(TOPIC, create=False)
            version = topic.topic_id, topic.end_offsets()

        if version != before:
            queries = Catalog(self._store).queries
            outdated = [name for name, worker in workers.items() if queries.get(name) != worker.definition]
            _stop([workers.pop(name) for name in outdated])
            for name in queries.keys() - workers.keys():
                workers[name] = _Worker(self._store, queries[name], self._execute)
            if not queries:
                log.info("there are no persistent queries yet: waiting for CREATE STREAM … AS or CREATE TABLE … AS")
        return version


class _Worker:
    """A thread that runs one query, and starts it again after a failure."""

    def __init__(
        self,
        store: Store,
        definition: Definition,
        execute: Callable[[Definition], AbstractContextManager[QueryExecution]],
    ) -> None:
        self._store = store
        self.definition = definition
        self._execute = execute
        self.error: Exception | None = None
        """The error that keeps the query from running, once a second attempt has confirmed it."""
        self.stopping = threading.Event()
        self._failures = 0
        self._outage = Outage(f"the query {definition.name!r}", log.name)
        """Logs the failures, and the recovery."""
        self.thread = threading.Thread(target=self._work, name=f"kafkalite-sql-{definition.name}", daemon=True)
        self.thread.start()

    def _work(self) -> None:
        """Run the query until it is stopped. A first failure is tried again at once, and is not reported."""
        while not self.stopping.is_set():
            try:
                try:
                    self._run()
                except ProducerFencedError:
                    self._stand_by()
            except ClosedError:
                return
            except Exception as error:  # noqa: BLE001  (reported, and tried again)
                if self._failures and not self.stopping.is_set():
                    text = f"the query {self.definition.name!r} has failed: {error}"
                    self._outage.record(ERROR, text, error)
                is_lasting = self._failures > 0 and not getattr(error, "retriable", False)
                self.error = error if is_lasting else None
                self.stopping.wait(RETRY_SECONDS[min(self._failures, len(RETRY_SECONDS) - 1)])
                self._failures += 1

    def _run(self) -> None:
        """Take the query over, and process records until it is stopped or raises."""
        with self._execute(self.definition) as execution:
            if not self._failures:
                log.info("running the query %r", self.definition.name)
            while not self.stopping.is_set():
                execution.step()
                # Starting does not show that the query has recovered: it may fail at the same record again.
                if execution.counts["read"] or not execution.lag:
                    self._failures = 0
                    self.error = None
                    self._outage.end()
        log.info("stopped the query %r", self.definition.name)

    def _stand_by(self) -> None:
        """Wait until the query has unread records and makes no progress."""
        store = self._store
        definition = self.definition
        if Catalog(store).queries.get(definition.name.lower()) == definition:
            log.info("another process has taken over the query %r: standing by", definition.name)

        before = None
        while True:
            # The list tells a query that has lag but no checkpoint from one that has no lag.
            progress = [last_checkpoint(store, definition)] if lag_of(store, definition) else None
            if (progress is not None and progress == before) or self.stopping.wait(TAKEOVER_SECONDS):
                return
            before = progress


def _stop(workers: Sequence[_Worker]) -> None:
    for worker in workers:
        worker.stopping.set()
    for worker in workers:
        worker.thread.join()


def _in_order(queries: list[Definition]) -> list[Definition]:
    """Sort queries so that each comes after those that write to its topics, as far as joins allow."""
    ordered = []
    while queries:
        written = {name for query in queries for name in query.outputs}
        ready = [query for query in queries if written.isdisjoint(query.sources)]
        if not ready:  # The joins form a cycle, so only the topics that the queries follow count.
            ready = [query for query in queries if query.sources[0] not in written]
        ordered += ready or queries
        queries = [query for query in queries if query not in ordered]
    return ordered
