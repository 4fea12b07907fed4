"""Reports the state of a server to other threads: before it starts, and across its restarts."""

from typing import Final

from kafkalite.errors import ClosedError, KafkaliteError
from kafkalite.network.server.broker import Broker
from kafkalite.network.server.listener import SocketListener
from kafkalite.network.server.monitoring import BrokerState, Counters
from kafkalite.storage.engine import Engine
from kafkalite.system import health

STUCK_SECONDS: Final = 10.0
"""An event loop that is this late fails the liveness probe."""
STOPPING_SECONDS: Final = 120.0
"""The limit while the server stops, and waits for its threads."""
INDEX_WAIT_SECONDS: Final = 0.25
"""How long a health probe waits for another thread's read of the index. By default, Kubernetes gives it one second."""


class ServerWatch:
    """Watches the server that last called `attach`, its `on_start`."""

    def __init__(self) -> None:
        self.counters = Counters()
        self._attached: tuple[Broker, SocketListener] | None = None
        self._last_store_failure = ""

    def attach(self, broker: Broker, listener: SocketListener) -> None:
        """Watch a server that is starting. It continues the counters."""
        broker.counters = self.counters
        self._attached = broker, listener

    def detach(self) -> None:
        """Forget a server that has stopped."""
        self._attached = None
        self._last_store_failure = ""

    def state(self) -> BrokerState:
        """Return the server's state, as the only broker of its store."""
        attached = self._attached  # Read it once: another thread may detach the server.
        if attached is None:
            return BrokerState(self.counters, not_ready_reason="the server is starting")

        broker, listener = attached
        max_delay = STOPPING_SECONDS if listener.is_closed else STUCK_SECONDS
        delay = listener.delay_seconds
        failure = f"the event loop has been stuck for {delay:.0f} s" if delay > max_delay else health.failure()
        if listener.is_closed:
            return BrokerState(self.counters, failure=failure, not_ready_reason="the server is stopping")

        if not failure:
            store_failure = _store_failure(broker.engine)
            if store_failure is not None:
                self._last_store_failure = store_failure
            failure = self._last_store_failure
        return BrokerState(
            self.counters,
            broker.store,
            failure,
            connections=listener.connection_count,
            is_leader=True,
            has_leader=True,
        )


def _store_failure(engine: Engine) -> str | None:
    """Return why an open store has failed, or an empty string. `None` means that its index is busy."""
    try:
        # A backup may hold the index for a long time, which is neither a failure nor a recovery.
        if not engine.wait_until_readable(INDEX_WAIT_SECONDS):
            return None
        if engine.positions().flush_failed:
            return "the store could not be flushed: check the disk and the kernel log"
    except ClosedError:  # the process is stopping, or replacing its replica
        pass
    except KafkaliteError:
        return "the store cannot be read: check the disk and the kernel log"
    return ""
