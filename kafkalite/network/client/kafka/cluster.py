"""KafkaCluster: creates a connection's confluent-kafka clients, and sends admin requests with retries."""

import re
import struct
import sys
import threading
import weakref
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final, TypeVar

import confluent_kafka
import confluent_kafka.admin
from confluent_kafka import KafkaError, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from kafkalite.backend import calls
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import without_login
from kafkalite.errors import (
    AuthenticationError,
    ClosedError,
    ConfigError,
    KafkaliteError,
    KafkaTimeoutError,
    StorePermissionError,
    UnknownTopicError,
)
from kafkalite.network.client.connection import SILENCE_TIMEOUT, ClusterConnection
from kafkalite.network.client.failure import client_code, code_of, failure, translated
from kafkalite.runtime import interrupts
from kafkalite.runtime.log import Outage, rarely
from kafkalite.system import clock, exiting, forking
from kafkalite.system.clock import Deadline
from kafkalite.system.network import host_and_port

T = TypeVar("T")

DEFAULT_PORT: Final = 9092
CALL_SECONDS: Final = 60.0
"""How long a call waits for the cluster: Kafka's `default.api.timeout.ms`."""
FIRST_TRY_SECONDS: Final = 2.0
POLL_SECONDS: Final = 0.02
"""The interval between checks for a topic that was just created or deleted. Brokers learn of it one by one."""
KICK_SECONDS: Final = 0.05
"""The timeout of a request that is meant to time out; see `KafkaCluster.follow_leader`."""
CONNECTING_SECONDS: Final = 0.5
"""How long a new client is assumed to be connecting."""
FAILOVER_SETTINGS: Final = {"api_version_request_timeout_ms": 3000, "socket_connection_setup_timeout_ms": 5000}
"""For a replicated store. While the library connects to a silent host, it tries no other."""
OUTAGE_SETTINGS: Final[Mapping[str, Any]] = {"metadata_recovery_strategy": "none", "reconnect_backoff_max_ms": 1000}
"""For a client that waits for a cluster to come up, and for a transactional one.

By default the library bootstraps again whenever all brokers are down. That resets its backoff, so it would connect 20
times a second.
"""
FETCH_SETTINGS: Final = {"fetch_max_bytes": 4 << 20, "fetch_queue_backoff_ms": 50}
"""The library discards a fetch that takes more than 60 seconds, so they are small. A larger batch arrives by itself.

By default it stops fetching for a second when its queue is full, which a fast reader empties much sooner.
"""
NO_TOPIC: Final = "kafkalite probe"
"""Named in a request that needs only the brokers. The name is not valid, so the request cannot create a topic.

`describe_cluster` names none, and the library aborts the process if its response has no brokers either. Apache Kafka
responds like that for a moment while its only broker starts or stops.
"""
_HOST: Final = re.compile(r"(\[[0-9a-fA-F:]+\]|[\w.-]+)(:\d{1,5})?")
_FATAL_CODES: Final = {client_code("AUTHENTICATION"), KafkaError.SASL_AUTHENTICATION_FAILED, client_code("SSL")}
"""Connection errors that a retry cannot fix."""


_clients: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
_connecting: Final[list[Deadline]] = []
"""The end of the newest client's `CONNECTING_SECONDS`, if there was a client."""
_listing: Final[list[Any]] = []
"""The admin clients in `list_topics`, which nothing can interrupt."""


class ProducerClient(confluent_kafka.Producer):
    """The library's producer, which can be referenced weakly. `KafkaWriter` needs its errors as they are."""


@translated
class ConsumerClient(confluent_kafka.Consumer):
    """The library's consumer, which raises kafkalite's errors."""


@translated
class AdminClient(confluent_kafka.admin.AdminClient):
    """The library's admin client, which raises kafkalite's errors. Its futures do not: see `KafkaCluster.outcome`.

    The library completes pending requests in the client's own thread, and destroying the client waits for that thread.
    So that must not happen in the thread itself, which aborts the process, or after `atexit`, when Python blocks it.
    """

    def destroy(self) -> None:
        """End the client's connections and threads, after the calls in progress. Pending requests fail."""
        self.__exit__(None, None, None)

    _is_finalizing = staticmethod(sys.is_finalizing)  # the module's globals may be gone by then

    @property
    def _may_be_in_own_thread(self) -> bool:
        """Whether Python did not start the calling thread. `threading` represents it by a dummy object."""
        return not self._is_finalizing() and threading.current_thread().name.startswith("Dummy-")

    def __del__(self) -> None:
        if self._may_be_in_own_thread:
            exiting.leaked(self, self.destroy, warns=False)


_Attempt = tuple[AdminClient, Future[Any]]


def _let_clients_connect() -> None:
    """Before a fork, give new clients time to look up their brokers' addresses.

    Their threads hold a lock of the C library for that. A child that inherits it held can never look up an address.
    """
    for deadline in _connecting:
        if not deadline.passed():
            clock.sleep(min(deadline.left(), CONNECTING_SECONDS))


def _destroy_admins() -> None:
    """At exit, destroy the clients that tracebacks and cycles still hold, but do not wait for daemon threads."""
    for client in list(_clients):
        if isinstance(client, AdminClient) and client not in _listing:
            client.destroy()


forking.at_fork(before=_let_clients_connect, in_child=_clients.clear)
exiting.after_stores_close.append(_destroy_admins)


def hosts_of(target: str) -> str:
    """Return the URL's hosts and ports as `bootstrap.servers`. Raises `ConfigError`."""
    hosts = target.partition("://")[2].rstrip("/").split(",")
    if not all(map(_HOST.fullmatch, hosts)):
        raise ConfigError(
            f"{without_login(target)!r} is not the address of a cluster: use kafka://HOST:PORT, with commas between "
            "hosts; pass the username and password in config="
        )
    return ",".join(host if re.search(r":\d+$", host) else f"{host}:{DEFAULT_PORT}" for host in hosts)


class KafkaCluster:
    """A connection to a cluster. Threads may share it; a forked child reconnects."""

    def __init__(self, target: str, settings: Mapping[str, Any]) -> None:
        self.name = target
        self.is_open = True
        self.outage = Outage(f"reaching {target}")
        self.cluster_id = ""
        self.is_kafkalite = False
        self.server: ClusterConnection | None = None
        """The connection for the extension APIs, if it is a kafkalite server."""
        self.offers_consumer_protocol = False
        """Whether the brokers know `group.protocol=consumer` (KIP-848). Apache Kafka may still have it turned off."""
        self.offers_share_groups = False

        self._settings = {
            name.replace("_", "."): value
            for name, value in settings.items()
            if value is not None and not (name.startswith("sasl_") and "SASL" not in settings["security_protocol"])
        }
        self._settings["bootstrap.servers"] = hosts_of(target)
        self._admins: dict[int, AdminClient] = {}
        """The admin client of each process, by `forking.forks`: a forked child cannot use its parent's."""
        self._connection_error: KafkaError | None = None
        self.in_doubt: list[Any] = []
        """For `writer`: the clients whose transaction may or may not be committed."""

    # Clients

    def client(
        self,
        kind: Callable[[dict[str, Any]], T],
        on_error: Callable[[KafkaError], object] | None = None,
        **settings: Any,
    ) -> T:
        """Create a client from Kafka's settings, spelled with `_` for `.`. Raises `ConfigError`.

        `on_error` is called with the errors of its connections.
        """
        self.check_open()
        own = {"logger": rarely, "error_cb": on_error or self._record_error}
        if self.server is not None and self.server.is_replicated:
            settings |= FAILOVER_SETTINGS
        if kind is ConsumerClient:
            settings = FETCH_SETTINGS | settings
        overrides = {name.replace("_", "."): value for name, value in settings.items()}

        try:
            client = kind(self._settings | own | overrides)
        except KafkaException as error:
            raise failure(error, f"{self.name}: connecting") from error

        description = self.name
        if "group_id" in settings and on_error is None:
            description += f": group {settings['group_id']!r}"
        leader = None if self.server is None else self.server.leader
        vars(client).update(description=description, leader=leader)
        forking.leak_in_child(client)
        _clients.add(client)
        _connecting[:] = [Deadline(CONNECTING_SECONDS)]
        return client

    def follow_leader(self, consumer: Any, partition: tuple[str, int]) -> bool:
        """Make an idle consumer leave a replicated store's former leader, and return whether there is a new one.

        The library would wait a minute for a silent broker, and a shorter timeout would abort large fetches. But it
        drops a connection on which any request times out, so this sends one with a timeout of `KICK_SECONDS`.
        """
        known = consumer.leader
        leader = self.server.recent_leader() if self.server else None
        if leader is None or (known is not None and known.epoch == leader.epoch):
            return False
        consumer.leader = leader
        with suppress(KafkaliteError):
            consumer.get_watermark_offsets(TopicPartition(*partition), KICK_SECONDS)
        return True

    def _record_error(self, error: KafkaError) -> None:
        """Record why a connection failed. Later errors say only that there is no connection."""
        if self._connection_error is None or error.code() in _FATAL_CODES:
            self._connection_error = error

    @property
    def admin(self) -> AdminClient:
        """This process's admin client."""
        self.check_open()
        process = forking.forks
        if process not in self._admins:
            self._admins[process] = self.client(AdminClient)
        return self._admins[process]

    def check_open(self) -> None:
        """Raise `ClosedError` unless this is open."""
        forking.notice_fork()
        if not self.is_open:
            raise ClosedError(f"the connection to {self.name} is closed: open it again with kafkalite.connect()")

    def close(self) -> None:
        """Refuse further calls."""
        self.is_open = False
        self._admins.clear()

    def connect(self) -> None:
        """Wait for the first response. Raises `KafkaTimeoutError` or `AuthenticationError`."""
        attempts: list[_Attempt] = []
        try:
            self._connect(attempts)
        except BaseException:
            self.close()
            for admin, _ in attempts:  # Otherwise they would keep trying for as long as the traceback exists.
                admin.destroy()
            raise

    def _connect(self, attempts: list[_Attempt]) -> None:
        """Learn the cluster's id and brokers. `attempts` collects the clients that try, for the caller to destroy."""
        seconds = self._settings["socket.connection.setup.timeout.ms"] / 1000
        future = self._first_response(attempts, Deadline(seconds))
        if not _has_response(future):
            if self._connection_error is None:  # if this process was paused, the reason may have arrived since
                self.admin.poll(POLL_SECONDS)
            reason = self._connection_error.str() if self._connection_error is not None else "it does not respond"
            raise KafkaTimeoutError(
                f"no broker of {self.name} could be reached within {seconds:g} s: {reason}. Check host and port, and "
                "whether the cluster requires TLS or a login (security.protocol in config=)"
            )

        description = self._describe()
        self.cluster_id = str(description.cluster_id)
        if len(description.brokers) > 1:
            self._bootstrap_from(_addresses_in(description))

    def _first_response(self, attempts: list[_Attempt], deadline: Deadline) -> "Future[Any]":
        """Send a request to the cluster. If no broker responds in time, the result is pending or has failed.

        During a failover, a request may fail or wait for the old leader forever, so new clients try too. The first
        client keeps trying, in case the connection is only slow. Once a connection has failed, only clients with
        `OUTAGE_SETTINGS` try, and none of them is kept afterward.
        """

        def start_attempt(admin: AdminClient) -> _Attempt:
            futures = admin.describe_topics(TopicCollection([NO_TOPIC]), request_timeout=deadline.left())
            return admin, futures[NO_TOPIC]

        attempts.append(start_attempt(self.admin))
        settings: Mapping[str, Any] = {}
        retry = Deadline(FIRST_TRY_SECONDS)
        while not deadline.passed():
            for admin, future in attempts:
                if _has_response(future):
                    if not settings:
                        self._admins[forking.forks] = admin
                    return future
                admin.poll(POLL_SECONDS)

            if self._connection_error is not None and _is_refusal(self._connection_error):
                raise failure(self._connection_error, f"{self.name} refuses the connection")
            if self._connection_error is not None and not settings:
                settings = OUTAGE_SETTINGS
                self._admins.pop(forking.forks, None)
                attempts[:] = [start_attempt(self.client(AdminClient, **settings))]
            if retry.passed() and deadline.left() > FIRST_TRY_SECONDS / 2:
                attempts[1:] = [start_attempt(self.client(AdminClient, **settings))]
                retry = Deadline(FIRST_TRY_SECONDS)
        _, first_future = attempts[0]
        return first_future

    def _bootstrap_from(self, brokers: list[str]) -> None:
        """Let new clients start from these brokers too, since those of the URL may be down by then."""
        self._settings["bootstrap.servers"] = ",".join(dict.fromkeys([*brokers, *hosts_of(self.name).split(",")]))

    def outcome(self, future: "Future[T]", what: str) -> T:
        """Wait for a request's result, and raise its failure as a kafkalite error."""
        _held = self._admins.get(forking.forks)  # Keep the waiting client alive, even if another thread replaces it.
        seconds = min(SILENCE_TIMEOUT if self.is_kafkalite else CALL_SECONDS, calls.allowance())
        try:
            return future.result(seconds)
        except KafkaException as error:
            raise failure(error, f"{self.name}: {what}") from error
        except TimeoutError as error:
            interrupts.reraise()
            raise calls.timed_out(f"{self.name}: {what}: no response within {seconds:.3g} s") from error

    def request(self, what: str, method: str, *arguments: object, **options: object) -> dict[Any, Any]:
        """Call an idempotent method of `admin` with retries, and return its results by key."""
        return self.with_retries(
            lambda seconds: self.request_once(what, method, *arguments, request_timeout=seconds, **options)
        )

    def configs(self, what: str, kind: ResourceType, name: str) -> dict[str, Any]:
        """Return the library's entries for the settings of a topic, group or broker, by name."""
        (entries,) = self.request(what, "describe_configs", [ConfigResource(kind, name)]).values()
        return dict(entries)

    def request_once(self, what: str, method: str, *arguments: object, **options: object) -> dict[Any, Any]:
        """Call a method of `admin` that must not take effect twice, and return its results by key.

        It is sent again only if a former controller has refused it.
        """
        deadline = Deadline(CALL_SECONDS)
        while True:
            admin = self.admin  # held until all responses arrive
            futures = getattr(admin, method)(*arguments, **options)
            try:
                return {key: self.outcome(future, what) for key, future in futures.items()}
            except KafkaliteError as error:
                if isinstance(error, KafkaTimeoutError) and "request_timeout" not in options:
                    self._admins.pop(forking.forks, None)  # it may keep waiting for a controller that is gone
                if code_of(error) != KafkaError.NOT_CONTROLLER or deadline.passed():
                    raise
            clock.sleep(POLL_SECONDS)
            self._brokers()  # This makes the library look up the new controller.

    def with_retries(self, attempt: Callable[[float], T]) -> T:
        """Call `attempt` with increasing timeouts. The library would keep waiting for a broker that is gone."""
        started = clock.monotonic()

        def once() -> T:
            elapsed = clock.monotonic() - started
            try:
                return attempt(max(FIRST_TRY_SECONDS, min(elapsed, CALL_SECONDS - elapsed)))
            except KafkaTimeoutError as error:
                if clock.monotonic() - started > FIRST_TRY_SECONDS / 2:
                    self.outage.fail(error)
                    self._renew_admin()
                else:
                    self._brokers()  # A quick failure may only mean that the library's leaders are outdated.
                raise

        result = self.until(once, KafkaTimeoutError)
        self.outage.end()
        return result

    def metadata(self, seconds: float, topic: str | None = None) -> Any:
        """Return the brokers that are online, and one topic or all topics, with their partitions."""
        admin = self.admin
        _listing.append(admin)
        try:
            return admin.list_topics(topic=topic, timeout=min(seconds, calls.allowance()))
        finally:
            _listing.remove(admin)

    def node_ids(self) -> list[int]:
        """Return the ids of the brokers that are online."""
        return list(self._describe().brokers)

    def _describe(self) -> Any:
        """Return the cluster's id and the brokers that are online. Any broker answers, without describing topics."""

        def attempt(seconds: float) -> Any:
            description = self.metadata(seconds, NO_TOPIC)
            if not description.brokers:
                raise KafkaTimeoutError(f"{self.name} has no broker that is online: check the brokers' logs")
            return description

        return self.with_retries(attempt)

    def _brokers(self) -> list[str]:
        """Return the brokers' addresses if the cluster responds quickly. This also refreshes leaders and controller."""
        try:
            return _addresses_in(self.metadata(FIRST_TRY_SECONDS))
        except KafkaliteError:
            return []

    def _renew_admin(self) -> None:
        """Use a new client from now on.

        The old one remembers a group's coordinator even when that is gone. After a response without brokers, it may
        also have forgotten every broker, and would never connect again.
        """
        if brokers := self._brokers():
            self._bootstrap_from(brokers)
        self._admins[forking.forks] = self.client(AdminClient)

    def refuse_replaced(self, topic: TopicState) -> None:
        """Raise `UnknownTopicError` if a topic was deleted, even if a new one has its name. One request."""
        descriptions = self.request(f"topic {topic.name!r}", "describe_topics", TopicCollection([topic.name]))
        if topic_id_of(descriptions[topic.name]) != topic.topic_id:
            raise UnknownTopicError(f"topic {topic.name!r} was deleted and created again while it was read")

    def await_change(self, is_visible: Callable[[], bool], what: str) -> None:
        """Wait until a broker shows a change that the controller has accepted."""
        if self.is_kafkalite:  # one broker does both, and new ACLs may no longer allow the lookup
            return

        def check() -> None:
            if not is_visible():
                raise KafkaTimeoutError(f"{self.name} does not show the change of {what} yet")

        # The change may have taken away this user's right to look it up, or its password.
        with suppress(AuthenticationError, StorePermissionError):
            self.until(check, KafkaTimeoutError)

    def until(self, attempt: Callable[[], T], transient: type[KafkaliteError]) -> T:
        """Retry `attempt` while it raises `transient`, for example until all brokers know of a change."""
        deadline = Deadline(min(CALL_SECONDS, calls.allowance()))
        while True:
            try:
                return attempt()
            except transient:
                if deadline.passed():
                    raise
            clock.sleep(POLL_SECONDS)


def topic_id_of(description: Any) -> bytes:
    """Return a topic's id as bytes, as a store represents it."""
    uuid = description.topic_id
    return struct.pack(">qq", uuid.get_most_significant_bits(), uuid.get_least_significant_bits())


def config_changes(kind: ResourceType, name: str, changes: Mapping[str, str | None]) -> ConfigResource:
    """Return a resource for `incremental_alter_configs`. None restores a setting's default."""
    resource = ConfigResource(kind, name)
    for setting, text in changes.items():
        operation = AlterConfigOpType.DELETE if text is None else AlterConfigOpType.SET
        resource.add_incremental_config(ConfigEntry(setting, text or "", incremental_operation=operation))
    return resource


def _addresses_in(metadata: Any) -> list[str]:
    return [host_and_port(str(broker.host), broker.port) for broker in metadata.brokers.values()]


def _has_response(future: "Future[Any]") -> bool:
    """Return whether a broker has answered a request, even with an error. The library's own codes are negative."""
    if not future.done():
        return False
    error = future.exception()
    return error is None or (isinstance(error, KafkaException) and error.args[0].code() > 0)


def _is_refusal(error: KafkaError) -> bool:
    """Return whether a login was refused. librdkafka uses the same code if a broker restarts during the exchange."""
    return error.code() in _FATAL_CODES and "Broker transport failure" not in error.str()
