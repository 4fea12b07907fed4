"""Transfers a store between hosts without a network, and builds the status of a host."""

import io
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.network.replication import copying
from kafkalite.network.replication.connection import Message
from kafkalite.network.replication.versions import own_versions
from kafkalite.storage.journal.place import place_at


class Wire:
    """Both ends of a connection. It calls a function before each write, and breaks after `limit` bytes are read."""

    def __init__(self, meanwhile: Callable[[], object] = lambda: None, limit: int | None = None) -> None:
        self.socket = Mock()
        self.receive = Mock()
        self.disconnect = Mock()
        self.sent = io.BytesIO()
        self._meanwhile = meanwhile
        self._limit = limit

    def send(self, message: Message) -> None:
        self._message = message

    def write(self, data: bytes) -> None:
        self._meanwhile()
        self.sent.write(data)

    def read(self, size: int) -> bytes:
        if not (data := self.sent.read(size)):
            raise ConnectionError("the peer closed the connection")
        return data

    def deliver(self: Any, target: Path, **options: bool) -> None:
        self.sent.truncate(self._limit)
        self.sent.seek(0)
        copying.receive(self, place_at(target, is_directory=True), self._message, **options)


def transfer(
    store: kafkalite.Store, target: Path, wire: Any = None, *, leader_allows: bool = False, **options: bool
) -> int:
    """Copy a store as a leader and a host do; return the bytes sent."""
    wire = wire or Wire()
    copying.send(
        engine_of(store), wire, 1, copying.offer(place_at(target, is_directory=True)), may_discard=leader_allows
    )
    wire.deliver(target, **options)
    return len(wire.sent.getvalue())


def host(name: str, role: str = "follower", **changes: Any) -> dict[str, Any]:
    healthy = {"epoch": 2, "copies_in_sync": ["a:1", "b:1", "c:1"], "is_damaged": False, "problem": ""}
    return {"copy": f"{name}:1", "role": role, "versions": own_versions(), **healthy, **changes}
