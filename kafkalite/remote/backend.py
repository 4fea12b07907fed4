"""The backend on a Kafka connection."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from kafkalite.backend import Admin, Backend, Fetched, Member, MemberConfig, Reader, Source, Topics, Writer
from kafkalite.errors import UnsupportedError
from kafkalite.remote.admin import KafkaAdmin
from kafkalite.remote.cluster import Cluster
from kafkalite.remote.failure import unsupported
from kafkalite.remote.member import KafkaMember
from kafkalite.remote.reader import KafkaReader, TableReader
from kafkalite.remote.topics import KafkaTopics
from kafkalite.remote.writer import KafkaWriter, TransactionalClients
from kafkalite.storage.engine import Engine
from kafkalite.system.wakeup import Wait


def open_remote(url: str, settings: Mapping[str, Any], store_settings: Mapping[str, Any]) -> Backend:
    """Connect to the cluster at `kafka://HOST:PORT`, with the settings of the connection."""
    if store_settings:
        name = next(iter(store_settings))
        raise unsupported(f"{name}= of a store", "leave it out; settings of the connection go into config=")
    cluster = Cluster(url, settings)
    cluster.reach()
    return RemoteBackend(cluster, partial(open_remote, url, settings, {}))


class RemoteBackend:
    """A `Backend` on a Kafka cluster."""

    is_remote = True

    def __init__(self, cluster: Cluster, opener: Callable[[], Backend]) -> None:
        self.identity = self._cluster = cluster
        self.location = cluster.name
        self.topics: Topics = KafkaTopics(cluster)
        self.admin: Admin = KafkaAdmin(cluster, self.topics)
        self._opener = opener
        self._transactional: dict[str, TransactionalClients] = {}
        """This handle's claims of transactional ids."""

    @property
    def is_open(self) -> bool:
        return self._cluster.is_open

    @property
    def incarnation(self) -> int:
        return self._cluster.incarnation

    def use(self) -> None:
        self._cluster.use()

    def close(self) -> None:
        self._transactional.clear()
        self._cluster.close()

    def opener(self) -> Callable[[], Backend]:
        return self._opener

    def after_fork(self, reset: Callable[[], None]) -> None:
        self._cluster.after_fork(reset)

    def is_interrupted(self) -> bool:
        return False

    def engine(self, operation: str) -> Engine:
        raise UnsupportedError(
            f"{operation} works on the files of a store, and {self.location} is a network connection: run it on the "
            "server's host, with the store's path"
        )

    def copy_permissions(self, source: Backend) -> None:
        """A connection has no files."""

    def writer(self, settings: Mapping[str, Any]) -> Writer:
        name = settings["transactional_id"]
        clients = self._transactional.get(name)
        if clients is None or clients.is_fenced():
            clients = TransactionalClients(self._cluster, settings)
        if name is not None:
            self._transactional[name] = clients
        return KafkaWriter(self._cluster, self.topics, settings, clients)

    def reader(self, sources: Sequence[Source], *, follow: bool, wait: Wait | None) -> Reader:
        return KafkaReader(self._cluster, self.topics, sources, follow=follow)

    def table_reader(self, source: Source) -> Reader:
        return TableReader(self._cluster, self.topics, source)

    def get(self, source: Source, key: bytes, partition_of: Callable[[bytes], int]) -> Fetched | None:
        raise unsupported("get()", "use topic.items(), or keep the topic in a kafkalite store or server")

    def member(self, config: MemberConfig) -> Member[Any]:
        return KafkaMember(self._cluster, self.topics, config)
