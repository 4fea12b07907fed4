"""The supervisor of a pool: it starts the workers, answers and logs their messages, replaces them, and stops them.

    first SIGTERM or Ctrl-C, `group.stop()`    workers finish their in-flight records and leave; `run` returns
    second SIGTERM or Ctrl-C                   workers are killed; their in-flight records are delivered again
    no attempts left, and on_error="raise"     workers finish, and `run` raises a `WorkerError` that names the record
    a worker fails to start three times        the same, if none has joined the group yet, or with until="end"
    a worker's lifespan raises                 the same, at once
    the supervisor is killed                   workers see their pipes close, finish and leave; the `reaper` kills those
                                               that exceed `job_timeout` or `ORPHAN_SECONDS`

A worker that crashes is restarted after a delay. A worker is retired if it has an overdue call (`timeouts`), or is
reserved for one record for too long (`suspects`). Its replacement starts at once, unless `workers` old processes are
still running.

Everything happens in rounds of one thread, at least every `TICK_SECONDS` while the pool is busy. Only the program's
log handlers run in another thread (`log_writer`).

The group `has_exclusive_partitions` if it is a consumer group, and not if it is a share group.
"""

import math
import signal
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from multiprocessing.connection import wait
from typing import Any, Final, NamedTuple

from kafkalite.api.groups.subscription import CHOICES
from kafkalite.backend.calls import within
from kafkalite.errors import KafkaliteError, WorkerError, text_of
from kafkalite.model import TopicPartition
from kafkalite.runtime.log import RepeatedLog, log, log_text, printable
from kafkalite.system import clock, descriptors, disk, init_process, process_tree, processes, signals
from kafkalite.system.clock import Deadline
from kafkalite.system.reaper import Reaper
from kafkalite.workers import forwarded_logs, messages
from kafkalite.workers.control import Framework, PoolControl
from kafkalite.workers.failures import failure_with_stack
from kafkalite.workers.groups import CALL_SECONDS, PooledConsumerGroup, PooledShareGroup, recording_signals
from kafkalite.workers.history import PartitionHistory
from kafkalite.workers.in_flight import Call
from kafkalite.workers.lifetime import Lifetime
from kafkalite.workers.lineage import Lineage, PoolStatus
from kafkalite.workers.log_writer import LogWriter
from kafkalite.workers.messages import EndsRequest, HistoryRequest, Job, RecordPosition, Request, Turn, TurnRequest
from kafkalite.workers.process import WorkerProcess
from kafkalite.workers.reporting import give_up, stand_in, warn_of_missing_sentry_integration
from kafkalite.workers.suspects import MAX_CRASHES, SUSPECT_CRASHES, Suspects, half_of
from kafkalite.workers.timeouts import OverdueWorker, Timeout, Verdict, overdue_calls

_log: Final = log("kafkalite.workers")
rarely: Final = RepeatedLog(_log.name)
MAX_FAILED_STARTS: Final = 3
"""The pool stops if a worker exits this many times before it joins the group."""
TICK_SECONDS: Final = 0.1
"""The maximum delay before a signal is noticed."""
IDLE_TICK_SECONDS: Final = 0.25
"""The same while all workers wait for records."""
DEATH_SECONDS: Final = 1.0
"""How long to wait for the exit of a worker whose records another one has received."""
RENEWALS: Final = 4
"""Renewals per lock duration or session timeout."""
ORPHAN_SECONDS: Final = 5.0
"""How long a worker may outlive its supervisor."""
UNTIL_SECONDS: Final = 1.75
"""How often a busy pool calls `until`."""
HOOK_SECONDS: Final = 2.0
"""How long the methods of a `Framework` may block the supervisor."""
MAX_RESERVED_SECONDS: Final = 1.0
"""How long a record that runs alone may keep its worker from taking others, before that worker is retired."""
SLOW_JOB_MS: Final = 300_000
"""A job that is still running is logged this often."""
MAX_NAMES_LENGTH: Final = 1000
MAX_MESSAGES: Final = 1000
"""How many messages of a worker to receive at a time, so that one which keeps logging cannot hold up the rounds."""


class Hooks(NamedTuple):
    """The arguments of `pool.run` with which its caller watches the pool."""

    watch: Callable[[PoolStatus], object] | None
    watch_seconds: float
    until: object
    framework: Framework | None


class Supervisor:
    """One run of a pool."""

    def __init__(
        self, group: PooledConsumerGroup | PooledShareGroup, workers: int, hooks: Hooks, lifetime: Lifetime
    ) -> None:
        self._group = group
        self._hooks = hooks
        self._control = PoolControl() if hooks.framework is None else hooks.framework.control
        self._lifetime = lifetime
        self._job = group.job
        self._laps = group.laps
        """With until="end": the ends of the partitions, which move if compaction has replaced unread records."""
        if self._laps is not None:
            self._job = self._job._replace(ends=dict(self._laps.ends), compacted_topics=self._laps.compacted_topics)
        self._transactional_prefix = f"kafkalite-{disk.random_bytes(16).hex()}"

        self._lineages = [Lineage(number) for number in range(1, workers + 1)]
        self._overdue: dict[WorkerProcess, OverdueWorker] = {}
        self._verdicts: dict[WorkerProcess, Verdict] = {}
        """Those of the overdue workers that have been killed."""
        self._requests: list[tuple[WorkerProcess, Request]] = []
        """Those that have not been answered yet."""

        self._histories: defaultdict[int, PartitionHistory] = defaultdict(PartitionHistory)
        """By log id."""
        self._suspects = Suspects(self._histories)
        inherited = group.inherited_suspects()
        for record in inherited:
            self._suspects.inherit(record, SUSPECT_CRASHES, was_alone=False, trial_size=half_of(len(inherited)))

        self._next_renewal = Deadline(0)
        self._next_gap_check = Deadline(0)
        self._next_watch = Deadline(0)
        self._until_called_at = 0.0
        self._started_count = 0
        """How many attempts the running workers had started in the previous round."""
        self._is_idle = False

        self._signals: list[int] = []
        self._is_stopping = False
        self._failure: KafkaliteError | None = None
        self._has_reached_end = False
        self._is_importable = False
        """Whether any worker has imported the main module."""
        self._has_joined = False
        """Whether any worker has joined the group. After that, a service outlasts an outage of its server."""

        descriptors.fill_standard()
        self._orphans = init_process.Orphans()
        self._reaper = _new_reaper()
        self._log_writer = LogWriter()

    def run(self) -> PoolStatus:
        """Run until all workers have exited, and their log records are written."""
        with self._log_writer:
            self._run_rounds()

        if self._hooks.watch is not None:
            self._hooks.watch(self.status())
        if self._failure is not None:
            raise self._failure
        if self._signals and self._hooks.until is not None and not self._has_reached_end:
            _log.warning("the pool was stopped before the end of its topics: records may be left unprocessed")
            raise _interruption(self._signals[0])
        return self.status()

    def _run_rounds(self) -> None:
        try:
            warn_of_missing_sentry_integration()
            with recording_signals(self._signals):
                while self._processes() or not all(lineage.has_ended for lineage in self._lineages):
                    self._round()
                    if self._lifetime.must_kill():
                        _log.warning("killing the workers that are still busy: their records will be delivered again")
                        break
        finally:
            self._kill_all()
            self._reaper.close()

    def status(self) -> PoolStatus:
        """Return the pool's current state."""
        return PoolStatus(tuple(lineage.status() for lineage in self._lineages), self._is_stopping)

    def _processes(self) -> list[WorkerProcess]:
        return [process for lineage in self._lineages for process in lineage.processes()]

    def _lineage_of(self, process: WorkerProcess) -> Lineage:
        return self._lineages[process.number - 1]

    def _round(self) -> None:
        """Start the workers that are due, wait for an event, and check on all of them."""
        if (self._lifetime.must_stop() or self._signals) and not self._is_stopping:
            self._stop()
            _log.info("stopping: finishing the in-flight records; a second signal exits immediately")
        if len(self._signals) > 1:
            self._kill_all()
            raise _interruption(self._signals[1])

        self._change_topics()
        for lineage in self._lineages:
            self._fill(lineage)
        self._update_reaper()

        if self._log_writer.is_behind():
            clock.sleep(TICK_SECONDS)
        has_events = self._wait_for_events()
        for process in self._processes():
            # An exit causes no event if a child of the worker still has its pipes.
            if has_events or not process.is_alive():
                self._poll(process)
        self._answer_requests()

        for process in self._processes():
            self._check_calls(process)
        self._renew()
        self._pass_gaps()
        self._orphans.reap()
        self._check_until()

        if self._hooks.watch is not None and self._next_watch.passed():
            self._next_watch = Deadline(self._hooks.watch_seconds)
            self._hooks.watch(self.status())

    def _wait_for_events(self) -> bool:
        """Wait for a message or an exit, at most for one tick. Return whether there may be any."""
        waitables: list[Any] = [waitable for process in self._processes() for waitable in process.waitables()]
        if not waitables:
            clock.sleep(TICK_SECONDS)
            return False

        seconds = TICK_SECONDS
        if self._requests:
            seconds = 0
        elif self._is_idle and all(lineage.current is not None for lineage in self._lineages):
            seconds = max(TICK_SECONDS, min(IDLE_TICK_SECONDS, self._hooks.watch_seconds))

        awaited = waitables[: signals.MAX_WAITED]
        with suppress(InterruptedError):  # This is Ctrl-C on Windows, which the handler has recorded.
            return bool(wait(awaited, seconds)) or len(awaited) < len(waitables)
        return True

    # Starting workers

    def _change_topics(self) -> None:
        """Replace the workers if the pool has other topics now. A member's topics are fixed when it joins."""
        group = self._control.take_next_group()
        if group is None:
            return
        assert isinstance(self._group, PooledShareGroup)
        self._group.change_topics(group)
        self._job = self._job._replace(subscription=self._group.job.subscription)
        for process in self._processes():
            process.retire()

    def _fill(self, lineage: Lineage) -> None:
        """Start a process in a lineage that has none, or only a retired one."""
        if lineage.has_ended or self._is_stopping:
            return
        if lineage.current is not None and lineage.current.is_retired and self._has_room_for_old():
            lineage.make_room()
        if lineage.current is None and lineage.start_at <= clock.monotonic():
            self._start(lineage)

    def _has_room_for_old(self) -> bool:
        if self._job.settings.get("group_instance_id") is not None:
            return False  # A static member and its replacement cannot be in the group together.
        return sum(len(lineage.old) for lineage in self._lineages) < len(self._lineages)

    def _start(self, lineage: Lineage) -> None:
        try:
            lineage.current = WorkerProcess(lineage.number, self._job_for(lineage))
            self._control.add_worker(lineage.current)
        except FileNotFoundError:
            self._fail("no worker can start, because the working directory was removed: restart the pool", None)

    def _job_for(self, lineage: Lineage) -> Job:
        """Return the job, with the ids that must differ between workers."""
        settings = dict(self._job.settings)
        for name in ("client_id", "group_instance_id"):
            if settings.get(name) is not None:
                settings[name] = f"{settings[name]}-{lineage.number}"

        # A replacement must not fence an old process, which still commits its other attempts.
        transactional_id = f"{self._transactional_prefix}-{lineage.number}-{lineage.replacements}"
        log_settings = forwarded_logs.settings_for_workers()
        return self._job._replace(settings=settings, transactional_id=transactional_id, log_settings=log_settings)

    def _update_reaper(self) -> None:
        """Tell the reaper how long each worker could continue if this process were killed now."""
        if not self._reaper.is_running():
            self._reaper.close()
            self._reaper = _new_reaper()

        delays = {}
        for process in self._processes():
            deadline_ms = min((call.deadline_ms for call in process.calls()), default=math.inf)
            seconds_left = (deadline_ms - clock.awake_ms()) / 1000
            delays[process.pid] = min(ORPHAN_SECONDS, self._job.max_call_seconds, seconds_left)
        self._reaper.watch(delays)

    # Periodic work

    def _renew(self) -> None:
        """Keep the locks or the membership of each worker alive, unless it is suspended."""
        if not self._next_renewal.passed():
            return

        members = [process for process in self._processes() if process.member_id]
        member_ids = {process.member_id for process in members if not processes.with_pid(process.pid).is_stopped()}
        # After a failure, the next round tries again.
        with _warning_of("the workers' locks were not renewed"):
            self._group.renew(member_ids)
            self._next_renewal = Deadline(self._group.timeout_ms / 1000 / RENEWALS)

    def _pass_gaps(self) -> None:
        """With until="end", look at the offsets that the workers have passed without finding a record."""
        if self._laps is not None and self._next_gap_check.passed():
            with suppress(KafkaliteError):  # The end of the lap checks these offsets instead.
                within(Deadline(CALL_SECONDS), self._laps.pass_gaps)
            self._next_gap_check = Deadline(TICK_SECONDS)

    def _check_until(self) -> None:
        """Stop the pool if its `until` function says so."""
        started_count = sum(process.memory.header.started for process in self._processes())
        has_calls = any(process.calls() for process in self._processes())
        self._is_idle = started_count == self._started_count and not has_calls
        self._started_count = started_count

        until = self._hooks.until
        now = clock.monotonic()
        if not callable(until) or not self._has_joined or self._is_stopping:
            self._until_called_at = now
            return

        interval = 2 * TICK_SECONDS if self._is_idle else UNTIL_SECONDS
        if now - self._until_called_at >= interval:
            self._until_called_at = now
            if until():
                self._has_reached_end = True
                self._stop()

    # Slow and overdue calls

    def _check_calls(self, process: WorkerProcess) -> None:
        """Log a slow call of a worker. Retire the worker if a call is overdue, or has reserved it for too long."""
        self._recall(process, is_ending=False)
        calls = process.calls()
        if not calls:
            return
        _log_slow_job(process, calls[0])

        if self._replaces_reserved_workers() and self._suspects.seconds_reserved(process) > MAX_RESERVED_SECONDS:
            process.retire()

        overdue = overdue_calls(calls)
        if not overdue:
            self._overdue.pop(process, None)  # A canceled call may have ended by itself.
        elif process not in self._verdicts:
            self._check_overdue(process, calls, overdue)

    def _check_overdue(self, process: WorkerProcess, calls: list[Call], overdue: list[Call]) -> None:
        """Retire a worker, ask it where its overdue calls hang, and kill it when that is due. Each round calls this."""
        if process not in self._overdue:
            self._overdue[process] = OverdueWorker(process)
            process.retire()
            if len(overdue) < len(calls) and not overdue[0].is_canceled:
                text = f"{overdue[0].name} has exceeded {overdue[0].limit_text(self._job)}"
                _log.warning("worker %d: %s; finishing its other jobs first", process.number, log_text(text))

        worker = self._overdue[process]
        worker.request_hangs(overdue)
        if worker.is_due(calls, overdue):
            self._kill_overdue(process, worker.verdict(calls, overdue))

    def _replaces_reserved_workers(self) -> bool:
        # A replacement could not take over the partitions of a consumer group's worker.
        return self._job.handling.concurrency > 1 and not self._group.has_exclusive_partitions

    def _recall(self, process: WorkerProcess, *, is_ending: bool) -> None:
        """Return to a share group the records that a worker has acquired and cannot start."""
        with _warning_of("a worker's prefetched records were not returned"):
            self._group.recall(process, is_ending=is_ending)

    def _kill_overdue(self, process: WorkerProcess, verdict: Verdict) -> None:
        """Record who is at fault, and kill the worker. As soon as it is dead, others may receive its records."""
        self._verdicts[process] = verdict
        self._recall(process, is_ending=True)

        if self._hooks.framework is not None:
            record_timeout = self._hooks.framework.record_timeout
            _run_hooks([partial(record_timeout, call.name, process.pid, stack) for call, stack in verdict.timeouts])
        if verdict.timeouts:
            with _warning_of("a timeout was not recorded"):
                self._group.prepare_kill(process, verdict.timeouts)
        elif not verdict.is_crash:
            self._excuse_calls([process])
        process.kill()

    # Messages

    def _poll(self, process: WorkerProcess) -> None:
        """Receive a worker's messages, and detect its exit."""
        has_exited = not process.is_alive()  # This is checked first, so that its last messages are received.
        for message in islice(process.receive(), None if has_exited else MAX_MESSAGES):
            self._handle_message(process, message)
        if has_exited:
            self._on_exit(process)

    def _handle_message(self, process: WorkerProcess, message: object) -> None:
        match message:
            case messages.Imported():
                self._is_importable = True
            case messages.Ready():
                self._has_joined = True
                process.is_ready = True
                self._lineage_of(process).record_ready()
                _log.info("worker %d is running (process %d)", process.number, process.pid)
            case messages.Joined():
                process.member_id = message.member_id
            case messages.LogMessage():
                rarely.log(
                    message.level, "worker %d: %s", process.number, message.text, is_essential=message.is_essential
                )
            case messages.ForwardedLog():
                self._log_writer.add_forwarded(message)
            case messages.Failed():
                self._handle_failure(message)
            case messages.MaxJobsReached():
                process.has_reached_max_jobs = True
            case messages.Ended():
                self._lineage_of(process).has_ended = True
                self._has_reached_end = True
            case _:
                self._handle_record_message(process, message)

    def _handle_record_message(self, process: WorkerProcess, message: object) -> None:
        """Record what a worker reports about its records. A request is only queued, for `_answer_requests`."""
        match message:
            case messages.Reads():
                process.partitions[message.log_id] = TopicPartition(message.topic, message.partition)
            case HistoryRequest() | TurnRequest() | EndsRequest():
                self._requests.append((process, message))
            case messages.TurnEnded():
                self._suspects.end_turn(process, (message.log_id, message.offset))
            case messages.Retrying():
                history = self._histories[message.log_id]
                history.forget_before(message.position)
                history.update(message.offset, attempts=message.attempts, due_ms=message.due_ms, exceeded_limit="")
            case messages.BatchFailed():
                self._histories[message.log_id].halve_batch(message.offset, message.record_count)
            case messages.Hang() if process in self._overdue:
                self._overdue[process].record_hang(message)
            case messages.Handled():
                assert self._laps is not None
                for partition, runs in message.runs.items():
                    for start, end in runs:
                        self._laps.record_range(partition, start, end)

    def _answer_requests(self) -> None:
        """Answer the requests so far. Those that arrive meanwhile are left to the next round."""
        requests = self._requests
        if not requests:
            return
        self._requests = []

        # A response depends on what the other workers have reported before, and on their deaths.
        deadline = Deadline(DEATH_SECONDS)
        for other in self._processes():
            for process, request in requests:
                if process is not other and _has_requested_records(other, request):
                    other.join(deadline.left())
                    if isinstance(request, TurnRequest):
                        other.redelivered.add((request.log_id, request.offset))
            self._poll(other)

        for process, request in requests:
            if process in self._processes():
                process.send(self._response(process, request))

    def _response(self, process: WorkerProcess, request: Request) -> object:
        if isinstance(request, HistoryRequest):
            return self._history(request)
        if isinstance(request, TurnRequest):
            return self._turn(process, request)
        return self._ends(request)

    def _history(self, request: HistoryRequest) -> PartitionHistory:
        """Return the failures of a partition's records to its new owner, including crashes of earlier pools."""
        # After `MAX_CRASHES`, the earlier pool has run the record alone. In a pool with one seat, it always is.
        has_one_seat = len(self._lineages) * self._job.handling.concurrency == 1
        was_alone = has_one_seat or request.earlier_crashes > MAX_CRASHES
        self._suspects.inherit((request.log_id, request.offset), request.earlier_crashes, was_alone=was_alone)

        history = self._histories[request.log_id]
        history.forget_before(request.offset)
        return history

    def _turn(self, process: WorkerProcess, request: TurnRequest) -> Turn:
        """Decide whether a worker may repeat a record that may have crashed one: now, alone, or only later."""
        if self._group.has_exclusive_partitions and self._group.backend.is_remote:
            # On a connection, a rebalance waits for the in-flight records. An interrupted record is often a long one,
            # which would keep a restarted worker without partitions.
            other_lineages = [lineage for lineage in self._lineages if lineage.number != process.number]
            # A time in the future means that the lineage's worker is not expected to have its partitions yet.
            if any(lineage.assigned_at > clock.monotonic() for lineage in other_lineages):
                return self._suspects.defer()

        may_run_alone = self._has_room_for_old() or not self._replaces_reserved_workers()
        return self._suspects.turn(process, request, may_run_alone=may_run_alone)

    def _ends(self, request: EndsRequest) -> dict[TopicPartition, int] | None:
        """Return where the pool ends. The first request of a lap checks whether another lap is necessary."""
        assert self._laps is not None
        if request.reached == self._job.ends and not self._is_stopping:
            try:
                self._laps.begin_next()
            except KafkaliteError as error:
                self._failure = error
                self._stop()
            self._job = self._job._replace(ends=dict(self._laps.ends))
        return self._job.ends

    # Exits

    def _on_exit(self, process: WorkerProcess) -> None:
        """Account for the records of a worker that has exited, and schedule its successor."""
        self._recall(process, is_ending=True)
        self._overdue.pop(process, None)
        if process.calls() and process not in self._verdicts:
            # It has crashed, and the subprocesses of its calls would continue beside their next attempts.
            process_tree.kill(process.pid)

        self._control.remove_worker(process)
        was_canceled = process in self._verdicts and self._verdicts[process].is_cancellation
        description = self._account_for_calls(process)
        self._suspects.forget(process)
        process.close()
        self._group.remove_dead([process])

        lineage = self._lineage_of(process)
        is_replaced = process is not lineage.current
        lineage.remove(process)
        if self._is_stopping and not is_replaced:
            lineage.has_ended = True

        needs_no_successor = lineage.has_ended or self._is_stopping
        has_drained = process.is_retired and not process.calls()
        if process.has_reached_max_jobs and not needs_no_successor:
            _log.info("worker %d has reached max_jobs=%d; replacing it", lineage.number, self._job.handling.max_jobs)
        elif was_canceled:
            _log.info("worker %d was killed, because one of its jobs was canceled", lineage.number)
        elif needs_no_successor or has_drained:
            _log.info("worker %d %s", lineage.number, description)
        elif is_replaced:
            lineage.restarts += 1
            rarely.warning("worker %d %s; it has been replaced", lineage.number, description)
        else:
            self._restart(lineage, process, description)

    def _account_for_calls(self, process: WorkerProcess) -> str:
        """Count timeouts or a crash against the calls that a worker had at its exit. Return text for the log."""
        calls = process.calls()
        verdict = self._verdicts.pop(process, None)
        if verdict is not None and not verdict.is_crash:
            for timeout in verdict.timeouts:
                self._count_timeout(process, timeout)
            return "was killed"

        for call in overdue_calls(calls):
            if not call.is_canceled:
                self._log_timeout(process, Timeout(call, ""))
        self._suspects.count_crash(process, calls)

        text = process.exit_text()
        for call in filter(self._group.archives_after_crash, calls):
            self._report_archived(call, f"failed at delivery {call.attempt} of {call.attempt}: its worker {text}")

        if not calls:
            return text
        if len(calls) > 1:
            names = text_of("; ".join(call.name for call in calls), MAX_NAMES_LENGTH)
            return f"{text} with {len(calls)} records in flight: {names}"

        (call,) = calls
        text += f" with {call.name} in flight"
        if self._group.has_exclusive_partitions and call.record_count == 1:
            crashes = self._histories[call.log_id].of(call.offset).crashes
            text += f", crash {min(crashes, MAX_CRASHES)} of {MAX_CRASHES} for this record"
        return text

    def _count_timeout(self, process: WorkerProcess, timeout: Timeout) -> None:
        """Count a timeout against a killed worker's record. A batch is halved instead, to find the slow record."""
        self._log_timeout(process, timeout)
        call = timeout.call
        if not self._group.has_exclusive_partitions:
            # The share group has counted it.
            if call.attempt >= self._job.max_attempts:
                reason = f"failed at delivery {call.attempt} of {call.attempt} with a timeout"
                self._report_archived(call, reason, timeout.stack)
            return

        history = self._histories[call.log_id]
        if call.record_count > 1:
            history.halve_batch(call.offset, call.record_count)
            return

        due_ms = clock.boot_ms() + round(1000 * self._job.handling.backoff.delay(call.attempt))
        limit = call.limit_text(self._job)
        history.update(call.offset, attempts=call.attempt, due_ms=due_ms, exceeded_limit=limit, stack=timeout.stack)

    def _report_archived(self, call: Call, reason: str, stack: str = "") -> None:
        """Report the permanent failure of a share group's record, whose worker has not lived to do that."""
        text = f"{call.name} {reason}"
        attempt = self._job.attempt_info(call.position, call.attempt)
        error = give_up(self._job, attempt, text, failure_with_stack(text, stack), None)
        rarely.error("%s; archived", text, exc_info=error, is_essential=True)

    def _log_timeout(self, process: WorkerProcess, timeout: Timeout) -> None:
        call = timeout.call
        text = f"{call.name} timed out after {call.limit_text(self._job)}"
        if call.record_count == 1 and self._hooks.framework is None:
            text += f", {self._job.attempt_text(call.attempt)}"
        _log.warning("worker %d: %s", process.number, log_text(f"{text}\n{timeout.stack}".rstrip()))

    def _restart(self, lineage: Lineage, crashed: WorkerProcess, description: str) -> None:
        """Schedule the successor of a crashed worker, or fail the pool if its lineage keeps failing to start."""
        lineage.restarts += 1
        outlasts_outages = self._has_joined and self._hooks.until is None
        if not crashed.is_ready and not outlasts_outages:
            lineage.failed_starts += 1
        if lineage.failed_starts < MAX_FAILED_STARTS:
            seconds = lineage.schedule_restart(crashed)
            rarely.warning("worker %d %s; restarting it in %g s", lineage.number, description, seconds)
            return

        text = f"worker {lineage.number} {description} {MAX_FAILED_STARTS} times before it joined its group"
        text += ". See its output for the reason"
        if not self._is_importable:
            text += '. A script must call run() under `if __name__ == "__main__":`, because each worker imports it'
        if self._failure is None:
            _log.error("%s", text, exc_info=stand_in(text))
        self._fail(text, None)

    # Stopping

    def _handle_failure(self, failure: messages.Failed) -> None:
        if self._failure is None and not failure.is_logged:
            _log.error("%s%s", failure.text, failure.lines)
        self._fail(failure.text, failure.position, failure.lines)

    def _fail(self, text: str, position: RecordPosition | None, lines: str = "") -> None:
        """Stop the pool. `run` raises the first failure."""
        if self._failure is None:
            message = text
            if position is not None:
                choices = "on_error='skip'" if self._job.settings.get("dead_letter") else CHOICES
                message += f": fix the handler, or pass {choices}; the next run delivers the record again"

            self._failure = WorkerError(printable(message), position)
            if lines:
                self._failure.add_note(log_text(lines.lstrip()))
        self._stop()

    def _stop(self) -> None:
        """Ask all workers to exit, and start no more."""
        if self._is_stopping:
            return
        self._is_stopping = True
        for lineage in self._lineages:
            if lineage.current is None:
                lineage.has_ended = True
        for process in self._processes():
            process.stop()
        # The whole pool may be killed next, as by `docker stop`.
        self._excuse_calls(self._processes())
        self._lifetime.has_noticed_stop = True

    def _excuse_calls(self, workers: Sequence[WorkerProcess]) -> None:
        """Record that the in-flight records of these workers are not at fault if they are killed."""
        busy_processes = [process for process in workers if process.calls()]
        with _warning_of(
            "the pool could not record that its in-flight records are not at fault, so killing their workers would "
            "count against those records"
        ):
            for process in busy_processes:
                self._group.prepare_kill(process, timeouts=())

        if self._hooks.framework is not None:
            _run_hooks([partial(self._hooks.framework.excuse, process.pid) for process in busy_processes])

    def _kill_all(self) -> None:
        """Kill the remaining workers, and remove them from the group."""
        remaining = self._processes()
        for process in remaining:
            process.kill()
        for process in remaining:
            process.join()
            self._control.remove_worker(process)
            process.close()
            self._lineage_of(process).remove(process)
        if remaining:
            self._group.remove_dead(remaining)


def _has_requested_records(process: WorkerProcess, request: Request) -> bool:
    """Return whether a worker's seats have records that another worker has received, so that it is probably dying."""
    if isinstance(request, EndsRequest):
        return False
    seats = [seat for seat in process.memory.seats if seat.is_held and seat.is_claimed]
    offsets = [seat.offset for seat in seats if seat.log_id == request.log_id]
    if isinstance(request, HistoryRequest):
        return bool(offsets)  # The other worker has received the whole partition.
    return request.offset in offsets and (request.log_id, request.offset) not in process.redelivered


def _log_slow_job(process: WorkerProcess, oldest_call: Call) -> None:
    now_ms = clock.awake_ms()
    if now_ms - max(oldest_call.began_ms, process.slow_job_logged_ms) > SLOW_JOB_MS:
        process.slow_job_logged_ms = now_ms
        seconds = (now_ms - oldest_call.began_ms) // 1000
        _log.warning("worker %d has been handling %s for %d s", process.number, oldest_call.name, seconds)


def _run_hooks(hooks: Sequence[Callable[[], object]]) -> None:
    """Call functions in threads, and wait briefly for them. They may be blocked by a store that does not respond."""
    threads = [threading.Thread(target=hook, name="kafkalite-pool-hook", daemon=True) for hook in hooks]
    deadline = Deadline(HOOK_SECONDS)
    for thread in threads:
        try:
            thread.start()
        except RuntimeError:  # Python may start no threads once the main thread has ended.
            thread.run()

    for thread in threads:
        if thread.is_alive():
            thread.join(deadline.left())


@contextmanager
def _warning_of(what: str) -> Iterator[None]:
    try:
        yield
    except KafkaliteError as error:
        rarely.warning("%s: %s", what, error)


def _new_reaper() -> Reaper:
    with signals.blocked_in_children():
        return Reaper()


def _interruption(signal_number: int) -> BaseException:
    """Return the exception that ends a script with the exit status of a signal."""
    if signal_number == signal.SIGINT:
        return KeyboardInterrupt()
    return SystemExit(128 + signal_number)
