"""The state that a `Store` shares with the objects that it creates."""

import weakref
from typing import Any, Final, Protocol

from kafkalite import accelerator, config
from kafkalite.backend import Backend
from kafkalite.common.encoder import TopicEncoder
from kafkalite.common.recent import Recent
from kafkalite.errors import ClosedError, StorePermissionError
from kafkalite.system import lifecycle

DEFAULT_TIMEOUT: Final = 60.0
"""Seconds that a call without a timeout of its own waits for the store: Kafka's `default.api.timeout.ms`."""
MAX_ADOPTED_ENCODERS: Final = 1000


class Handle:
    """One handle to a store. It is closed independently and may be read-only, even if its backend is shared."""

    def __init__(self, backend: Backend, *, read_only: bool | str) -> None:
        self.backend = backend
        self.read_only = read_only
        """False if writable, True if the user chose `read_only`, or else a text that says why writing is refused."""
        self.is_closed = False

        self.writer_settings = config.defaults("producer")
        self.writer = backend.writer(self.writer_settings)
        """Commits appends, dead letters, and transactions without a producer."""
        can_append_in_c = accelerator.is_enabled and not backend.is_remote and not read_only
        self.engine = backend.identity if can_append_in_c else None
        """The local engine for `accelerator.c.append_record`, or None if appends must go through `writer`."""

        self.adopted_encoders: Recent[TopicEncoder[Any, Any], TopicEncoder[Any, Any]] = Recent(MAX_ADOPTED_ENCODERS)
        """For the encoder of another connection's topic, the one that transactions of this connection use instead."""

        self.children: weakref.WeakSet[lifecycle.Closable] = weakref.WeakSet()
        """The producers, transactions, groups and servers to close with the store."""

    def check_open(self) -> None:
        """Raise `ClosedError` unless the store is open."""
        if self.is_closed:
            raise ClosedError(f"the store {self.backend.location} is closed: open it again with kafkalite.connect()")

    def check_writable(self) -> None:
        """Raise `ClosedError` unless the store is open, and `StorePermissionError` if it is read-only."""
        if not self.is_closed and not self.read_only:
            return

        self.check_open()
        if self.read_only is True:
            raise StorePermissionError(
                f"the store {self.backend.location} was opened with read_only=True: omit that option to write"
            )
        raise StorePermissionError(f"{self.read_only}. This handle is read-only")


class Owner(Protocol):
    """A `Store`, as the objects that it creates see it. They refer to it, so that it is not collected before them."""

    _handle: Handle
