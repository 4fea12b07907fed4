"""Looks at the store all the time, and tells all open pages. It keeps some minutes, so that a new page has charts."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator
from time import monotonic, time
from typing import Any, Final

import kafkalite
from kafkalite.console.figures import Look, Watch, compare

SECONDS: Final = 2.0
"""The time between two looks. A look that takes long, as on a large cluster, is followed by a longer pause."""
LARGEST_SHARE: Final = 0.1
"""How much of the time the looks may take."""
KEPT: Final = 900
"""Moments in the charts."""
MOST_TOPICS: Final = 500
MOST_GROUPS: Final = 100
MOST_PARTITIONS: Final = 200
"""What a page shows of each; the busiest topics and the groups with the greatest lag come first."""
MOST_LAGS: Final = 8
"""Groups in the chart of lags."""
IN_CHARTS: Final = ("records_per_s", "bytes_per_s", "removed_per_s", "journal_bytes")


class Live:
    """The figures of a store as they change."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store
        self._history: deque[dict[str, Any]] = deque(maxlen=KEPT)
        self._view: dict[str, Any] = {}
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Look until it is cancelled."""
        watch = before = None
        while True:
            began = monotonic()
            try:
                if watch is None:
                    watch = await asyncio.to_thread(Watch, self._store)
                now = await asyncio.to_thread(watch.look, began)
                if before is not None:
                    self._add(before, now)
                before = now
            except (kafkalite.KafkaliteError, OSError) as error:  # a cluster may be reached again
                self._publish({"error": str(error)})
            except Exception as error:  # a bug, which must not freeze every open page
                logging.getLogger("kafkalite.console").exception("reading the store's metrics failed")
                self._publish({"error": repr(error)})
            pause = SECONDS if self._history else SECONDS / 4
            await asyncio.sleep(max(pause, (monotonic() - began) / LARGEST_SHARE))

    def _add(self, before: Look, now: Look) -> None:
        view = compare(before, now)
        counts = {"topic_count": len(view["topics"]), "group_count": len(view["groups"])}
        view["topics"] = view["topics"][:MOST_TOPICS]
        view["groups"] = [one | _details(now.groups[one["group"]]) for one in view["groups"][:MOST_GROUPS]]
        lags = {one["group"]: one["lag"] for one in view["groups"][:MOST_LAGS]}
        moment = {"time": round(time(), 1), "lags": lags} | {name: view.get(name) for name in IN_CHARTS}
        self._history.append(moment)
        self._publish(view | counts | {"moment": moment})

    def _publish(self, view: dict[str, Any]) -> None:
        self._view = view
        self._changed.set()
        self._changed = asyncio.Event()

    async def views(self) -> AsyncIterator[dict[str, Any]]:
        """The view of now with all earlier moments, then each new view."""
        yield self._view | {"history": list(self._history)}
        while True:
            await self._changed.wait()
            yield self._view


def _details(group: kafkalite.GroupInfo) -> dict[str, Any]:
    """The members and partitions of a group."""
    return {
        "type": group.type,
        "member_list": [
            {"id": one.member_id, "client": one.client_id, "host": one.host, "partitions": len(one.partitions)}
            for one in group.members[:MOST_PARTITIONS]
        ],
        "partitions": [
            {
                "topic": one.topic, "partition": one.partition, "owner": one.owner, "committed": one.committed,
                "end": one.end, "lag": one.lag,
            } for one in group.partitions[:MOST_PARTITIONS]
        ],
    }  # fmt: skip
