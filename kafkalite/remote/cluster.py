"""Cluster: the connection to a Kafka cluster, in the place of a store's engine.

It looks up, creates and alters topics, and looks up offsets. The state of a topic is a `TopicState` like a store's,
with its partitions as logs 0, 1, 2 …; so the checks of records and settings are those of a store. `epoch` says when the
state was looked up, in seconds.
"""

import ctypes
import re
import struct
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Final, NoReturn, TypeVar

import confluent_kafka
from confluent_kafka import (
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaError,
    KafkaException,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ResourceType,
)

from kafkalite import config, model
from kafkalite.config import SETTINGS
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    FencedMemberError,
    GroupNotEmptyError,
    GroupNotFoundError,
    KafkaliteError,
    KafkaTimeoutError,
    StorePermissionError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.log import log
from kafkalite.model import INTERNAL_TOPICS
from kafkalite.remote.failure import failure
from kafkalite.remote.refusal import refused
from kafkalite.storage.catalogue import TopicState
from kafkalite.system import clock, disk
from kafkalite.system.clock import Deadline

T = TypeVar("T")

DEFAULT_PORT: Final = 9092
CALL_SECONDS: Final = 60.0
"""How long a call waits for the cluster: Kafka's `default.api.timeout.ms`."""
FIRST_TRY_SECONDS: Final = 2.0
VISIBLE_SECONDS: Final = 1.0
LOOK_SECONDS: Final = 0.02
"""The time between looks for a topic that was just created or deleted: brokers learn of it one after another."""
METADATA_SECONDS: Final = 300
"""The age at which a producer looks for new partitions of a topic: Kafka's `metadata.max.age.ms`."""
CONNECTING_SECONDS: Final = 0.5
"""How long a new client is taken to be connecting."""
_HOST: Final = re.compile(r"(\[[0-9a-fA-F:]+\]|[^\s:/@\[\]]+)(:\d{1,5})?")
_HOPELESS: Final = {KafkaError._AUTHENTICATION, KafkaError.SASL_AUTHENTICATION_FAILED, KafkaError._SSL}
"""Errors of a connection that trying again does not mend."""


_after_fork: Final[list[weakref.WeakMethod[Callable[[], None]]]] = []
_clients: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
_connecting: Final[list[Deadline]] = []
"""The end of the newest client's `CONNECTING_SECONDS`, if there was a client."""


class Producer(confluent_kafka.Producer):
    """The library's producer, which can be referenced weakly."""


class Consumer(confluent_kafka.Consumer):
    """The library's consumer, likewise."""


def _let_clients_connect() -> None:
    """Before a fork, give new clients time to look up their brokers' addresses.

    Their threads hold a lock of the C library for that. A child that inherits it held can never look up an address.
    """
    for deadline in _connecting:
        if not deadline.passed():
            clock.sleep(min(deadline.left(), CONNECTING_SECONDS))


def _keep_for_ever() -> None:
    """In a forked child, never delete the parent's clients: the library would wait for threads that are not there."""
    for client in list(_clients):
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(client))
    for reference in _after_fork:
        if (begin_anew := reference()) is not None:
            begin_anew()


disk.at_fork(before=_let_clients_connect, after_in_child=_keep_for_ever)


def hosts_of(target: str) -> str:
    """The cluster's hosts with their ports, as clients take them; raises `ConfigError`."""
    hosts = target.partition("://")[2].rstrip("/").split(",")
    if not all(map(_HOST.fullmatch, hosts)):
        shown = re.sub(r"//.*@", "//…@", target)  # without a password
        raise ConfigError(
            f"{shown!r} is not the address of a cluster: give kafka://HOST:PORT, and further hosts behind commas; "
            "a user's name and password go into config="
        )
    return ",".join(host if re.search(r":\d+$", host) else f"{host}:{DEFAULT_PORT}" for host in hosts)


class Cluster:
    """A connection to a cluster. Threads may share it; a forked child connects anew."""

    def __init__(self, target: str, settings: Mapping[str, Any]) -> None:
        self.name = target
        self.is_open = True
        self._settings = {
            name.replace("_", "."): value
            for name, value in settings.items()
            if value is not None and not (name.startswith("sasl_") and "SASL" not in settings["security_protocol"])
        }
        self._settings["bootstrap.servers"] = hosts_of(target)
        self._admins: dict[int, AdminClient] = {}
        self._trouble: KafkaError | None = None

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        raise UnsupportedError(
            f"this works on a store of kafkalite only, and {self.name} is a Kafka cluster ({name!r})"
        )

    # Clients

    def client(
        self,
        kind: Callable[[dict[str, Any]], T],
        on_error: Callable[[KafkaError], object] | None = None,
        **settings: Any,
    ) -> T:
        """A client of the cluster, with Kafka's settings, `_` for `.`; raises `ConfigError`.

        `on_error` is called with the errors of its connections.
        """
        self.use()
        own = {"logger": log(), "error_cb": on_error or self._note}
        given = {name.replace("_", "."): value for name, value in settings.items()}
        try:
            client = kind(self._settings | own | given)
        except KafkaException as error:
            raise failure(error, f"{self.name}: connecting") from error
        _clients.add(client)
        _connecting[:] = [Deadline(CONNECTING_SECONDS)]
        return client

    def _note(self, error: KafkaError) -> None:
        """Keep the reason why a connection fails: later errors say only that there is none."""
        if self._trouble is None or error.code() in _HOPELESS:
            self._trouble = error

    @property
    def incarnation(self) -> int:
        """Another number in each process, as an engine's."""
        return disk.process_id()

    @property
    def admin(self) -> AdminClient:
        """This process's client for administration."""
        self.use()
        process = self.incarnation
        if process not in self._admins:
            self._admins[process] = self.client(AdminClient)
        return self._admins[process]

    def use(self) -> None:
        """Raise `ClosedError` unless this is open."""
        if not self.is_open:
            raise ClosedError(f"the connection to {self.name} is closed: open it again with kafkalite.connect()")

    def is_interrupted(self) -> bool:
        """Whether the caller is a signal handler that must not wait: never, as nothing here holds a lock."""
        return False

    def after_fork(self, begin_anew: Callable[[], None]) -> None:
        """Call a bound method in every forked child, as long as its object exists."""
        _after_fork[:] = [known for known in _after_fork if known() is not None]
        _after_fork.append(weakref.WeakMethod(begin_anew))

    def close(self) -> None:
        """Refuse further calls."""
        self.is_open = False
        self._admins.clear()

    def reach(self) -> None:
        """Wait for the first answer; raises `KafkaTimeoutError`, `AuthenticationError`."""
        seconds = self._settings["socket.connection.setup.timeout.ms"] / 1000
        deadline = Deadline(seconds)
        answer = self.admin.describe_cluster(request_timeout=seconds)
        while not answer.done() and not deadline.passed():
            self.admin.poll(LOOK_SECONDS)
            if self._trouble is not None and self._trouble.code() in _HOPELESS:
                raise failure(self._trouble, f"{self.name} refuses the connection")
        if not answer.done() or answer.exception() is not None:
            if self._trouble is None:  # if this process stood still, the reason may have come meanwhile
                self.admin.poll(LOOK_SECONDS)
            why = self._trouble.str() if self._trouble is not None else "it does not answer"
            raise KafkaTimeoutError(
                f"no broker of {self.name} could be reached within {seconds:g} s: {why}. Check host and port, and "
                "whether the cluster asks for TLS or a login (security.protocol in config=)"
            )

    @property
    def cluster_id(self) -> str:
        """The cluster's id, which it got when it was set up."""
        return str(self.outcome(self.admin.describe_cluster(), "looking up its id").cluster_id)

    def outcome(self, answer: "Future[T]", what: str) -> T:
        """The answer to a request; raises it as an error of kafkalite."""
        _held = self._admins.get(self.incarnation)  # another thread may replace the client that has to answer
        try:
            return answer.result(CALL_SECONDS)
        except KafkaException as error:
            raise failure(error, f"{self.name}: {what}") from error
        except TimeoutError as error:
            raise KafkaTimeoutError(f"{self.name}: {what}: no answer within {CALL_SECONDS:g} s") from error

    def _all(self, answers: Mapping[Any, "Future[T]"], what: str) -> list[T]:
        return [self.outcome(answer, what) for answer in answers.values()]

    def ask(self, what: str, method: str, *arguments: object, **options: object) -> dict[Any, Any]:
        """The answers to a method of `admin` that may be repeated, by their keys."""
        return self.retried(
            lambda seconds: self._ask_once(what, method, *arguments, request_timeout=seconds, **options)
        )

    def _ask_once(self, what: str, method: str, *arguments: object, **options: object) -> dict[Any, Any]:
        admin = self.admin  # held until all answers are there
        answers = getattr(admin, method)(*arguments, **options)
        return {key: self.outcome(answer, what) for key, answer in answers.items()}

    def retried(self, look: Callable[[float], T]) -> T:
        """Call `look` with growing time limits: the library would wait for a broker that is gone, and ask no other."""
        began = clock.monotonic()

        def once() -> T:
            passed = clock.monotonic() - began
            try:
                return look(max(FIRST_TRY_SECONDS, min(passed, CALL_SECONDS - passed)))
            except KafkaTimeoutError:
                if clock.monotonic() - began > FIRST_TRY_SECONDS / 2:
                    self._renew_admin()
                else:
                    self._brokers()
                raise

        return self.until(once, KafkaTimeoutError)

    def _brokers(self) -> list[str]:
        """The brokers' addresses, if the cluster answers soon. By this the library learns who leads partitions now."""
        try:
            found = self.admin.list_topics(timeout=FIRST_TRY_SECONDS).brokers.values()
        except KafkaException:
            return []
        return [f"[{one.host}]:{one.port}" if ":" in str(one.host) else f"{one.host}:{one.port}" for one in found]

    def _renew_admin(self) -> None:
        """Use a new client from now on: the old one remembers a group's coordinator even when that is gone."""
        if brokers := self._brokers():
            self._settings["bootstrap.servers"] = ",".join(dict.fromkeys([*brokers, *hosts_of(self.name).split(",")]))
            self._admins[self.incarnation] = self.client(AdminClient)

    # Topics

    def topic_names(self) -> list[str]:
        """All topics but Kafka's internal ones, sorted."""
        try:
            found = self.admin.list_topics(timeout=CALL_SECONDS).topics
        except KafkaException as error:
            raise failure(error, f"{self.name}: listing topics") from error
        return sorted(found.keys() - set(INTERNAL_TOPICS))

    def topic(self, name: str) -> TopicState:
        """A topic's current state; raises `UnknownTopicError`."""
        resource = ConfigResource(ResourceType.TOPIC, name)
        try:
            found = self.ask(f"topic {name!r}", "describe_topics", TopicCollection([name]))[name]
        except UnknownTopicError as error:
            raise UnknownTopicError(
                f"there is no topic {name!r} in {self.name}: create it with store.topic({name!r})"
            ) from error
        try:
            (entries,) = self.ask(f"settings of topic {name!r}", "describe_configs", [resource]).values()
        except StorePermissionError:  # this user may write and read all the same
            entries = {}
        value = {
            "id": _id_of(found),
            "created_ms": 0,
            "logs": [[0, len(found.partitions)]],
            "settings": _known_settings({entry.name: entry.value for entry in entries.values()}),
        }
        return TopicState(name, value, int(clock.monotonic()))

    def current(self, topic: TopicState) -> TopicState:
        """Update a topic's state; raises `UnknownTopicError`, also for another topic of that name, as a store does."""
        now = self.topic(topic.name)
        if now.topic_id != topic.topic_id:
            raise UnknownTopicError(
                f"topic {topic.name!r} was deleted and created anew: get it again with store.topic()"
            )
        topic.extents, topic.log_ids, topic.epoch = now.extents, now.log_ids, now.epoch
        topic.settings, topic.is_compacted = now.settings, now.is_compacted
        return topic

    def refuse_replaced(self, topic: TopicState) -> None:
        """Raise `UnknownTopicError` if a topic was deleted, even if a new one has its name. One request."""
        found = self.ask(f"topic {topic.name!r}", "describe_topics", TopicCollection([topic.name]))[topic.name]
        if _id_of(found) != topic.topic_id:
            raise UnknownTopicError(f"topic {topic.name!r} was deleted and created again while it was read")

    def refresh(self, topic: TopicState) -> None:
        """Update a topic's state if it is old, as a producer does."""
        if clock.monotonic() - topic.epoch > METADATA_SECONDS:
            self.current(topic)

    def create_topic(self, name: str, partitions: int | None, settings: Mapping[str, Any]) -> TopicState:
        """Create a topic, or return the one that another program has just created.

        As in a store it has one partition, and keeps its records for ever, unless the caller says otherwise.
        """
        written = _written({"retention_ms": SETTINGS["topic"]["retention_ms"].default} | dict(settings))
        new = NewTopic(name, num_partitions=partitions or 1, replication_factor=-1, config=written)
        admin = self.admin  # held until the answer is there
        (answer,) = admin.create_topics([new]).values()
        error = answer.exception(CALL_SECONDS)
        if error is not None and _code(error) != KafkaError.TOPIC_ALREADY_EXISTS:
            self.outcome(answer, f"creating topic {name!r}")
        return self.until(lambda: self.topic(name), UnknownTopicError)

    def choose_partitions(self, topic: TopicState, partitions: int) -> None:
        """Do nothing: a cluster's topic has its partitions when it is created."""

    def alter_topic(self, topic: TopicState, settings: Mapping[str, Any], partitions: int | None = None) -> None:
        """Change settings, and raise the number of partitions; raises as an engine's."""
        if partitions is not None:
            self.current(topic).missing(partitions)  # raises InvalidPartitionsError
            self._all(self.admin.create_partitions([NewPartitions(topic.name, partitions)]), f"altering {topic.name!r}")
        if settings:
            entries = [
                ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
                for name, value in _written(settings).items()
            ]
            resource = ConfigResource(ResourceType.TOPIC, topic.name, incremental_configs=entries)
            self._all(self.admin.incremental_alter_configs([resource]), f"altering topic {topic.name!r}")
        wanted = partitions or 0

        def altered() -> None:
            now = self.current(topic)
            if now.partition_count < wanted or any(now.settings[name] != value for name, value in settings.items()):
                raise KafkaTimeoutError(f"{self.name}: topic {topic.name!r} does not show its new settings yet")

        self.until(altered, KafkaTimeoutError)

    def delete_topic(self, name: str) -> None:
        """Delete a topic; raises `UnknownTopicError`."""
        self._all(self.admin.delete_topics([name]), f"deleting topic {name!r}")

        def gone() -> None:
            if name in self.topic_names():
                raise KafkaTimeoutError(f"{self.name}: topic {name!r} is still there")

        self.until(gone, KafkaTimeoutError)

    def delete_records(self, topic: TopicState, before: Mapping[int, int]) -> None:
        """Remove the records before an offset, by partition."""
        places = [TopicPartition(topic.name, partition, offset) for partition, offset in before.items()]
        self._all(self.admin.delete_records(places), f"deleting records of topic {topic.name!r}")

    def until(self, look: Callable[[], T], passing: type[KafkaliteError]) -> T:
        """Look again until all brokers know of a change, and an error passes."""
        deadline = Deadline(CALL_SECONDS)
        while True:
            try:
                return look()
            except passing:
                if deadline.passed():
                    raise
            clock.sleep(LOOK_SECONDS)

    # Offsets

    def alter_offsets(self, group_id: str, offsets: Mapping[model.TopicPartition, int]) -> None:
        """Set the committed offsets of a group without members; raises `GroupNotEmptyError`."""
        places = [TopicPartition(*place, offset) for place, offset in offsets.items()]
        wanted = ConsumerGroupTopicPartitions(group_id, places)
        what = f"altering offsets of group {group_id!r}"
        try:
            (found,) = self.ask(what, "alter_consumer_group_offsets", [wanted]).values()
        except FencedMemberError as error:  # the number that Kafka has for it
            raise GroupNotEmptyError(f"{self.name}: group {group_id!r} has members: end them first") from error
        for place in found.topic_partitions:
            if place.error is not None:
                raise failure(place.error, f"{self.name}: {what}, topic {place.topic!r}, partition {place.partition}")

    def delete_group(self, group_id: str) -> None:
        """Delete a group; raises `GroupNotFoundError`, `GroupNotEmptyError`."""
        what, attempts = f"deleting group {group_id!r}", 0

        def delete(seconds: float) -> None:
            nonlocal attempts
            attempts += 1
            try:
                self._ask_once(what, "delete_consumer_groups", [group_id], request_timeout=seconds)
            except GroupNotFoundError:
                if attempts == 1:  # otherwise an attempt that timed out may have deleted it
                    raise

        self.retried(delete)

    def _offsets(
        self,
        topic: TopicState,
        partitions: Iterable[int],
        wanted: OffsetSpec,
        isolation: IsolationLevel = IsolationLevel.READ_COMMITTED,
    ) -> dict[int, int]:
        asked = {TopicPartition(topic.name, topic.log_id(number)): wanted for number in partitions}
        if not asked:
            return {}
        what = f"offsets of topic {topic.name!r}"
        found = self.ask(what, "list_offsets", asked, isolation_level=isolation)
        return {place.partition: one.offset for place, one in found.items()}

    def bounds(self, topic: TopicState, partitions: Sequence[int]) -> Mapping[int, tuple[int, int]]:
        """For each partition the first offset, and the end that readers see."""
        ends = self._offsets(topic, partitions, OffsetSpec.latest())
        starts = self._offsets(topic, partitions, OffsetSpec.earliest())
        return {number: (starts[number], max(starts[number], ends[number])) for number in partitions}

    def high_watermarks(self, topic: TopicState) -> dict[int, int]:
        """The end of each partition, including open transactions and the records after them."""
        return self._offsets(topic, range(topic.partition_count), OffsetSpec.latest(), IsolationLevel.READ_UNCOMMITTED)

    def since(self, topic: TopicState, partitions: Sequence[int], timestamp_ms: int) -> dict[int, int]:
        """For each partition the offset of the first record since then; its end when there is none."""
        ends = self._offsets(topic, partitions, OffsetSpec.latest())
        found = self._offsets(topic, partitions, OffsetSpec.for_timestamp(max(0, timestamp_ms)))
        return {number: offset if offset >= 0 else ends[number] for number, offset in found.items()}

    def wait_until_visible(self, topic: TopicState, offsets: Mapping[int, int]) -> None:
        """Wait until readers see the records at these offsets: a cluster shows a transaction soon after its commit.

        This takes at most `VISIBLE_SECONDS`, since another program's open transaction may hide them for longer.
        """
        deadline = Deadline(VISIBLE_SECONDS)
        while not deadline.passed():
            ends = self._offsets(topic, offsets, OffsetSpec.latest())
            if all(ends[partition] > offset for partition, offset in offsets.items()):
                return
            clock.sleep(0.001)


def _id_of(description: Any) -> bytes:
    """A topic's id, as the bytes that a store has for it."""
    found = description.topic_id
    return struct.pack(">qq", found.get_most_significant_bits(), found.get_least_significant_bits())


def _code(error: BaseException) -> int | None:
    return error.args[0].code() if isinstance(error, KafkaException) else None


def _written(settings: Mapping[str, Any]) -> dict[str, str]:
    """Settings of a topic as the cluster takes them; raises `UnsupportedError`."""
    if settings.get("key_index"):
        raise refused("key_index=", "read the topic, or mirror it into a store of kafkalite that has an index")
    return {name.replace("_", "."): config.as_text(value) for name, value in settings.items() if name != "key_index"}


def _known_settings(entries: Mapping[str, str | None]) -> dict[str, Any]:
    """A cluster's settings of a topic, those that a store has too. A codec that no store has stays text."""
    found: dict[str, Any] = {}
    for name, row in SETTINGS["topic"].items():
        text = entries.get(dotted := name.replace("_", "."))
        if text is None:
            continue
        try:
            found[name] = row.check(config.from_text(dotted, text))
        except ConfigError:
            found[name] = text
            if row.type is int:  # a store has narrower limits
                least, greatest = row.valid
                found[name] = min(max(int(text), least), greatest)
    if found.get("cleanup_policy") == "":  # Kafka's word for keeping everything
        found |= {"cleanup_policy": "delete", "retention_ms": -1, "retention_bytes": -1}
    return found
