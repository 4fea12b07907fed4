"""A broker for tests that fails on demand."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, Final, Self, TypeVar, Unpack

from kafkalite.api.store import Store, engine_of
from kafkalite.config import ConfigMapping, ServerSettings, defaults, given
from kafkalite.errors import ClosedError, ConfigError, GroupNotFoundError
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.broker import Broker
from kafkalite.network.server.faults import Fault, Faults
from kafkalite.network.server.listener import SocketListener
from kafkalite.network.server.server import Server
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.storage.delay_timer import timer_of
from kafkalite.system import clock

T = TypeVar("T")

API_KEYS: Final = {endpoint.api.request.__name__.removesuffix("Request"): key for key, endpoint in ENDPOINTS.items()}
TOPIC_APIS: Final = (
    *("Produce", "Fetch", "ListOffsets", "Metadata", "OffsetCommit", "AddPartitionsToTxn", "TxnOffsetCommit"),
    *("ShareFetch", "ShareAcknowledge", "CreateTopics", "DeleteTopics", "CreatePartitions", "DeleteRecords"),
    *("DescribeConfigs", "IncrementalAlterConfigs", "DescribeTopicPartitions"),
)
"""The APIs for which a fault can name a topic."""
ERROR_APIS: Final = (
    *TOPIC_APIS,
    *("FindCoordinator", "JoinGroup", "SyncGroup", "Heartbeat", "LeaveGroup", "OffsetFetch", "ConsumerGroupHeartbeat"),
    *("InitProducerId", "AddOffsetsToTxn", "EndTxn", "ShareGroupHeartbeat", "DescribeGroups", "DeleteGroups"),
)
"""The APIs that can return an injected error."""


@accepts_numpy
class ControlledServer:
    """A server on a free loopback port that fails on demand. The `kafkalite_server` fixture provides one.

    For quick rebalances, `group_consumer_heartbeat_interval_ms` is 1000 by default.

    It is a context manager. APIs have the names of Kafka's protocol guide, such as "Produce" or "OffsetCommit". Faults
    apply in the order in which they were added, and survive a restart.

    Args:
        store: The open store to serve.
        config: Settings by their dotted Kafka names, as an alternative to `**settings`.
        **settings: Server settings, as for `kafkalite.serve`.

    Attributes:
        bootstrap: The `host:port` that clients use as their `bootstrap.servers`.
        host: The IP address that the server listens on.
        port: The TCP port that the server listens on.

    Raises:
        StoreBusyError: Another server is already serving the store.
        ConfigError: A setting is invalid.
    """

    def __init__(
        self, store: Store, *, config: ConfigMapping | None = None, **settings: Unpack[ServerSettings]
    ) -> None:
        self._store = store
        self._settings = defaults("server") | {"group_consumer_heartbeat_interval_ms": 1000}
        self._settings |= given("server", settings, config)
        self._faults = Faults()
        self._clock_changes = contextlib.ExitStack()
        self._server: Server | None = None
        self.host = "127.0.0.1"
        self.port = 0
        self.bootstrap = ""
        self.start()

    def __repr__(self) -> str:
        state = ", stopped" if self._server is None else ""
        return f"<ControlledServer at {self.bootstrap}{state}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _attach(self, broker: Broker, listener: SocketListener) -> None:
        broker.faults = self._faults
        self._broker = broker
        self._listener = listener
        self._loop = asyncio.get_running_loop()

    def _in_loop(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine function in the server's event loop, and wait for its result."""
        if self._loop.is_closed():
            raise ClosedError("the server is stopped: call start() first, while the store is open")
        return asyncio.run_coroutine_threadsafe(work(), self._loop).result()

    @property
    def connection_count(self) -> int:
        """The number of open client connections."""
        return 0 if self._server is None else self._server.connection_count

    @property
    def request_count(self) -> int:
        """The number of requests handled since the server last started."""
        return 0 if self._server is None else self._server.request_count

    # Requests

    def fail(self, api: str, error: str | int, *, times: int | None = 1, topic: str | None = None) -> Fault:
        """Answer the next requests of an API with an error, without carrying them out.

        Args:
            api: The API, such as "Produce".
            error: Kafka's name or number for the error, such as "NOT_LEADER_OR_FOLLOWER" or 6.
            times: The number of requests. `None` means all, until `clear_faults`.
            topic: Affect only requests for this topic, and in those only this topic.

        Returns:
            The fault. Its `count` is the number of requests that it has affected.

        Raises:
            ConfigError: An argument is invalid, or the API does not support it.
        """
        code = ErrorCode.__members__.get(error) if isinstance(error, str) else error
        is_integer = isinstance(code, int) and not isinstance(code, bool)
        if not (is_integer and code and -1 <= code < 2**15):
            raise ConfigError(
                f"error={error!r} is not valid: pass a name or code such as 'NOT_LEADER_OR_FOLLOWER' or 6"
            )
        if api in API_KEYS and api not in ERROR_APIS:
            raise ConfigError(f"{api} cannot return an injected error: use one of {', '.join(ERROR_APIS)}")
        return self._add(api, topic, times, error_code=code)

    def delay(self, api: str, seconds: float, *, times: int | None = 1, topic: str | None = None) -> Fault:
        """Carry out the next requests of an API, and respond late. Later responses on their connections wait too.

        Args:
            api: The API, such as "Produce".
            seconds: The delay, in seconds.
            times: The number of requests. `None` means all, until `clear_faults`.
            topic: Affect only requests for this topic.

        Returns:
            The fault. Its `count` is the number of requests that it has affected.

        Raises:
            ConfigError: An argument is invalid.
        """
        _check_seconds(seconds)
        return self._add(api, topic, times, delay_seconds=seconds)

    def drop_response(self, api: str = "Produce", *, times: int | None = 1, topic: str | None = None) -> Fault:
        """Carry out the next requests of an API, and close their connections instead of responding.

        The client cannot know whether its records were appended, or its transaction was committed.

        Args:
            api: The API.
            times: The number of requests. `None` means all, until `clear_faults`.
            topic: Affect only requests for this topic.

        Returns:
            The fault. Its `count` is the number of requests that it has affected.

        Raises:
            ConfigError: An argument is invalid.
        """
        return self._add(api, topic, times, drops_response=True)

    def clear_faults(self) -> None:
        """Remove the pending faults of `fail`, `delay` and `drop_response`."""
        self._faults.clear()

    def _add(self, api: str, topic: str | None, times: int | None, **effect: Any) -> Fault:
        """Add a fault for the next `times` requests of an API. `effect` has the other fields of `Fault`."""
        if api not in API_KEYS:
            raise ConfigError(f"api={api!r} is not valid: use one of {', '.join(API_KEYS)}")
        if topic is not None and (api not in TOPIC_APIS or not isinstance(topic, str)):
            raise ConfigError(f"topic={topic!r} is not valid for {api}: pass a name, with {', '.join(TOPIC_APIS)}")
        if times is not None and (type(times) is not int or times < 1):
            raise ConfigError(f"times={times!r} is not valid: pass 1 or more, or None for all requests")
        fault = Fault(API_KEYS[api], topic, times, **effect)
        self._faults.add(fault)
        return fault

    # The whole server

    def disconnect(self) -> None:
        """Cut all connections, without responding to their requests. Clients can reconnect at once.

        Raises:
            ClosedError: The server is stopped.
        """

        async def work() -> None:
            self._listener.disconnect("a test has cut all connections")

        self._in_loop(work)

    def rebalance(self, group_id: str) -> None:
        """Start a rebalance. Each Kafka client of the group notices at its next heartbeat.

        A classic group starts a new generation, in which cooperative members keep their partitions. With
        `group.protocol=consumer`, a rebalance moves nothing unless the members change, so they are removed: they lose
        their partitions, and rejoin.

        Args:
            group_id: The consumer group.

        Raises:
            GroupNotFoundError: No Kafka client is a member of this group.
            ClosedError: The server is stopped.
        """
        if not self._in_loop(lambda: self._broker.coordinator.rebalance(group_id)):
            raise GroupNotFoundError(f"no Kafka client is in the group {group_id!r}: poll until it has an assignment")

    def advance_clock(self, seconds: float) -> None:
        """Let time pass for kafkalite, at once. Sessions, transactions and share locks expire, and retention runs.

        Scheduled records that have become due are delivered.

        The clock moves for all stores in this process, and returns to real time when the server is closed. Clients and
        other processes keep real time, so the records that they send afterward look that much older.

        Args:
            seconds: The time, in seconds.

        Raises:
            ConfigError: `seconds` is negative.
        """
        _check_seconds(seconds)

        def move_clock() -> None:
            self._clock_changes.callback(clock.advance(seconds))

        if self._server is None:
            move_clock()
        else:
            self._in_loop(lambda: self._broker.coordinator.advance_clock(move_clock))
        timer_of(engine_of(self._store)).catch_up()
        self._store.compact()

    def stop(self) -> None:
        """Cut all connections and stop listening, as in an outage. Calling it again does nothing."""
        if self._server is not None:
            with contextlib.suppress(ClosedError):  # the store has closed it
                self.disconnect()
            self._server.close()
            self._server = None

    def start(self) -> None:
        """Start again at the same address, with what the store holds. Does nothing if the server is running.

        Raises:
            OSError: Another program has taken the port.
        """
        if self._server is None:
            self._server = Server(
                self._store, self.host, self.port, self._settings, None, insecure=True, on_start=self._attach
            )
            self.port = self._server.port
            self.bootstrap = self._server.bootstrap

    def restart(self) -> None:
        """Stop and start. Records, offsets, members and open transactions survive, as on Kafka."""
        self.stop()
        self.start()

    def close(self) -> None:
        """Stop the server, and return to real time. Calling it again does nothing."""
        with self._clock_changes:
            if self._server is not None:
                self._server.close()
                self._server = None


def _check_seconds(seconds: object) -> None:
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds < 2**33:
        raise ConfigError(f"seconds={seconds!r} is not valid: pass a number from 0 to {2**33}")
