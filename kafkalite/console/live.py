"""Samples the store continuously, and publishes to all open pages. A history fills the charts of a new page."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator
from time import monotonic, time
from typing import Any, Final

import kafkalite
from kafkalite.console.activity import Sample, Sampler, compare

INTERVAL_SECONDS: Final = 2.0
"""The time between two samples. A slow sample, as on a large cluster, is followed by a longer pause."""
MAX_DUTY_CYCLE: Final = 0.1
"""The fraction of the time that sampling may take."""
HISTORY_POINTS: Final = 900
"""The number of points in the charts."""
MAX_TOPICS: Final = 500
MAX_GROUPS: Final = 100
MAX_PARTITIONS: Final = 200
"""Limits on what a page shows. The busiest topics and the groups with the highest lag come first."""
MAX_LAG_SERIES: Final = 8
"""The number of groups in the lag chart."""
CHARTED: Final = ("records_per_s", "bytes_per_s", "removed_per_s", "journal_bytes")


class Live:
    """The live metrics of a store."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store
        self._history: deque[dict[str, Any]] = deque(maxlen=HISTORY_POINTS)
        self._view: dict[str, Any] = {}
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Sample until canceled."""
        sampler = before = None
        while True:
            started = monotonic()
            try:
                if sampler is None:
                    sampler = await asyncio.to_thread(Sampler, self._store)
                now = await asyncio.to_thread(sampler.sample, started)
                if before is not None:
                    self._add(before, now)
                before = now
            except (kafkalite.KafkaliteError, OSError) as error:  # a cluster may become reachable again
                self._publish({"error": str(error)})
            except Exception as error:  # a bug, which must not freeze every open page
                logging.getLogger("kafkalite.console").exception("reading the store's metrics failed")
                self._publish({"error": repr(error)})
            pause = INTERVAL_SECONDS if self._history else INTERVAL_SECONDS / 4
            await asyncio.sleep(max(pause, (monotonic() - started) / MAX_DUTY_CYCLE))

    def _add(self, before: Sample, now: Sample) -> None:
        view = compare(before, now)
        counts = {"topic_count": len(view["topics"]), "group_count": len(view["groups"])}
        view["topics"] = view["topics"][:MAX_TOPICS]
        view["groups"] = [one | _details(now.groups[one["group"]]) for one in view["groups"][:MAX_GROUPS]]
        lags = {one["group"]: one["lag"] for one in view["groups"][:MAX_LAG_SERIES]}
        point = {"time": round(time(), 1), "lags": lags} | {name: view.get(name) for name in CHARTED}
        self._history.append(point)
        self._publish(view | counts | {"point": point})

    def _publish(self, view: dict[str, Any]) -> None:
        self._view = view
        self._changed.set()
        self._changed = asyncio.Event()

    async def views(self) -> AsyncIterator[dict[str, Any]]:
        """Yield the current view with its history, and then each new view."""
        yield self._view | {"history": list(self._history)}
        while True:
            await self._changed.wait()
            yield self._view


def _details(group: kafkalite.GroupInfo) -> dict[str, Any]:
    """Return the members and partitions of a group."""
    return {
        "type": group.type,
        "member_list": [
            {"id": one.member_id, "client": one.client_id, "host": one.host, "partitions": len(one.partitions)}
            for one in group.members[:MAX_PARTITIONS]
        ],
        "partitions": [
            {
                "topic": one.topic, "partition": one.partition, "owner": one.owner, "committed": one.committed,
                "end": one.end, "lag": one.lag,
            } for one in group.partitions[:MAX_PARTITIONS]
        ],
    }  # fmt: skip
