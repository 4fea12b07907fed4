"""Samples the store in a thread, for the lists of topics and groups, the rates, and the history of the charts.

A *point* is a sample that the charts show. The extra samples that follow the console's own writes are not points if
they come too soon after the last one.
"""

import math
import threading
from collections import deque
from heapq import nlargest
from time import monotonic, time
from typing import Any, Final, NamedTuple, Self

import kafkalite
from kafkalite.console.activity import Sample, Sampler, compare
from kafkalite.console.listing import Row
from kafkalite.runtime.log import Outage
from kafkalite.stats import DiskUsage

INTERVAL_SECONDS: Final = 2.0
"""The time between two samples. A slow sample, as on a large cluster, is followed by a longer pause."""
MAX_DUTY_CYCLE: Final = 0.1
"""The fraction of the time that sampling may take."""
WAIT_SECONDS: Final = 1.0
"""How long a request waits for the first sample, or for one that includes the console's own last write."""
STALL_SECONDS: Final = 5.0
"""How much longer than usual a sample may take before the page reports that the store is not responding."""
STALL_FACTOR: Final = 2
"""A sample's duration varies, so it may take this multiple of the usual one before `STALL_SECONDS` start to count."""
MIN_POINT_FRACTION: Final = 0.25
"""The shortest time between two points, as a fraction of `INTERVAL_SECONDS`."""
HISTORY_POINTS: Final = 900
"""The number of points in the charts."""
MAX_LAG_HISTORIES: Final = 200
"""The number of groups whose lag is recorded. Those with the highest lag come first."""
LARGEST_TOPICS: Final = 5
MAX_STALLED_GROUPS: Final = 10
"""How many stalled groups the overview names."""
CHARTED: Final = ("records_per_s", "journal_bytes")


class LiveSnapshot(NamedTuple):
    """A sample, and its comparison with the previous one."""

    sample: Sample
    totals: Row
    topics: dict[str, Row]
    groups: dict[str, Row]


class _Pace:
    """Derives from the durations of successful samples how long the next may take, and how long to pause."""

    def __init__(self) -> None:
        self._durations: deque[float] = deque(maxlen=2)
        """The last two, in seconds. The shorter is the usual duration, because an outage makes a single one long."""

    def record(self, seconds: float) -> None:
        self._durations.append(seconds)

    def stall_seconds(self) -> float:
        """Return how long a sample may take before it counts as stalled."""
        if not self._durations:
            # The first sample of a large store may take any time. The page says meanwhile that it is counting records.
            return math.inf
        return STALL_SECONDS + STALL_FACTOR * min(self._durations)

    def min_pause_seconds(self) -> float:
        """Return the pause that keeps sampling within `MAX_DUTY_CYCLE`."""
        if len(self._durations) < 2:  # A single duration may be that of an outage.
            return 0.0
        return min(self._durations) / MAX_DUTY_CYCLE


class Live:
    """The live metrics of a store. It samples while its `with` block runs."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store
        self._history: deque[Row] = deque(maxlen=HISTORY_POINTS)
        self._snapshot: LiveSnapshot | None = None
        self._bases: deque[Sample] = deque(maxlen=2)
        """The samples of the last two points. Rates are since the older one, so their interval is never very short."""
        self._error: str | None = None
        self._overdue_at = math.inf
        """When the running sample counts as stalled. It is infinite between samples."""
        self._changed = threading.Condition()
        self._requested = 1
        """Counts the requests for a sample: the first one, and each call of `refresh`."""
        self._completed = 0
        """The value of `_requested` when the last complete sample started."""
        self._is_stopping = False
        self._thread = threading.Thread(target=self._run, name="kafkalite-console", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_stopping = True
        self.refresh()
        self._thread.join(WAIT_SECONDS)  # it may be waiting for an unreachable cluster

    def refresh(self) -> None:
        """Take the next sample now."""
        with self._changed:
            self._requested += 1
            self._changed.notify_all()

    def snapshot(self) -> LiveSnapshot | None:
        """Return the latest sample, or None if the first one is still running."""
        with self._changed:
            requested = self._requested
            self._changed.wait_for(lambda: self._completed >= requested, WAIT_SECONDS)
            return self._snapshot

    def is_behind(self) -> bool:
        """Return whether the latest sample lacks a write of the console, or is old because sampling is slow."""
        status = self.status()
        if status["error"]:
            return False
        return self._completed < self._requested or (status["age"] or 0) > 2 * INTERVAL_SECONDS

    def status(self) -> Row:
        """Return the age in seconds of the latest sample, and why there is no newer one."""
        snapshot = self._snapshot
        now = monotonic()
        error = self._error or None
        if error is None and now > self._overdue_at:
            error = "The store is not responding."
        age = None if snapshot is None else round(now - snapshot.sample.time)
        return {"age": age, "error": error}

    def lag_history(self, groups: list[str]) -> Row:
        """Return the times of the samples, and a list of lags for each of these groups."""
        points = list(self._history)
        series = [[name, [point["lags"].get(name) for point in points]] for name in groups]
        return {"time": [point["time"] for point in points], "lags": series}

    def overview(self) -> Row:
        """Return the totals of the store, their history, and the largest topics."""
        snapshot = self.snapshot()
        points = list(self._history)
        if snapshot is None:
            return {"status": self.status(), "totals": None}

        stats = snapshot.sample.stats
        sized = (topic for topic in snapshot.topics.values() if topic["bytes"])
        stalled = [name for name, group in snapshot.sample.groups.items() if group.is_stalled]
        return {
            "status": self.status(),
            "stalled": {"groups": stalled[:MAX_STALLED_GROUPS], "total": len(stalled)},
            "totals": snapshot.totals,
            "stats": stats.as_dict() if stats else None,
            "disk": self._describe_disk(snapshot.sample.disk_usage),
            "history": {name: [point[name] for point in points] for name in ("time", *CHARTED)},
            "largest": nlargest(LARGEST_TOPICS, sized, key=lambda topic: topic["bytes"]),
        }

    def _describe_disk(self, usage: DiskUsage | None) -> Row | None:
        if usage is None:
            return None
        return {
            "parts": [part._asdict() for part in usage.parts()],
            "total_bytes": usage.total_bytes,
            "reclaimable_bytes": usage.reclaimable_bytes,
            "overdue_bytes": usage.overdue_bytes,
            "reclaim_command": usage.reclaim_command(self._store.location),
            "is_estimate": usage.is_estimate,
        }

    def brokers(self) -> list[Row]:
        """Return the brokers. They are not part of a sample, which fails while a replicated store has no leader."""
        return [broker._asdict() for broker in self._store.admin.brokers()]

    def _run(self) -> None:
        """Take samples until the `with` block ends, each after a pause or a call of `refresh`."""
        sampler = Sampler(self._store)
        pace = _Pace()
        outage = Outage("reading the store's metrics", "kafkalite.console")
        while not self._is_stopping:
            requested = self._requested  # The sample may miss a write whose `refresh` comes later.
            self._take_sample(sampler, pace, outage)
            self._complete_requests(requested)
            self._wait_for_request(self._pause_seconds(pace))

    def _take_sample(self, sampler: Sampler, pace: _Pace, outage: Outage) -> None:
        """Add a sample, or record why that has failed. Meanwhile, `status` can tell whether it has stalled."""
        started = monotonic()
        self._overdue_at = started + pace.stall_seconds()
        try:
            self._add(sampler.sample(started))
            self._error = None
            pace.record(monotonic() - started)
            outage.end()
        except Exception as error:  # noqa: BLE001  (neither an outage nor a bug may freeze every open page)
            if not self._is_stopping:  # A slow sample outlasts the block, and then finds the store closed.
                outage.fail(error)
            is_expected = isinstance(error, kafkalite.KafkaliteError | OSError)
            self._error = str(error) if is_expected else repr(error)
        self._overdue_at = math.inf

    def _pause_seconds(self, pace: _Pace) -> float:
        """Return the time until the next sample, unless `refresh` asks for one sooner."""
        pause = INTERVAL_SECONDS
        if not self._history:  # The charts are empty, so take their first point as soon as possible.
            pause *= MIN_POINT_FRACTION
        if self._error is not None:  # Notice the end of an outage soon, even if samples are slow.
            return pause
        return max(pause, pace.min_pause_seconds())

    def _complete_requests(self, requested: int) -> None:
        """Wake the calls of `snapshot` that wait for one of the first `requested` requests."""
        with self._changed:
            self._completed = requested
            self._changed.notify_all()

    def _wait_for_request(self, seconds: float) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._requested > self._completed, seconds)

    def _add(self, now: Sample) -> None:
        """Make a sample the current snapshot, and add it to the charts' history if it is a point."""
        bases = self._bases
        is_point = bool(bases) and now.time - bases[-1].time >= INTERVAL_SECONDS * MIN_POINT_FRACTION
        if is_point or not bases:
            bases.append(now)

        # The first sample is compared with itself, as if a second had passed, so that its rates are zero.
        before = bases[0] if len(bases) > 1 else now._replace(time=now.time - 1)
        totals: dict[str, Any] = compare(before, now)
        topics = {row["topic"]: row for row in totals.pop("topics")}
        groups = {row["group"]: row for row in totals.pop("groups")}
        for name, group in now.groups.items():
            groups[name] |= {"type": group.type, "partitions": len(group.partitions)}
        totals |= {"topics": len(topics), "groups": len(groups)}
        totals["partitions"] = sum(row["partitions"] for row in topics.values())
        if now.disk_usage:
            totals |= {"disk_bytes": now.disk_usage.total_bytes, "reclaimable_bytes": now.disk_usage.reclaimable_bytes}

        self._snapshot = LiveSnapshot(now, totals, dict(sorted(topics.items())), dict(sorted(groups.items())))
        if is_point:
            lags = {name: groups[name]["lag"] for name in list(groups)[:MAX_LAG_HISTORIES]}
            self._history.append(
                {"time": round(time(), 2), "lags": lags} | {metric: totals.get(metric) for metric in CHARTED}
            )
