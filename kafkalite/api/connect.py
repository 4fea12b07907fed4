"""`connect`: the only function that chooses a backend."""

import os
from typing import Final, Unpack

from kafkalite.api.store import Store, given_store_settings
from kafkalite.config import ConfigMapping, StoreSettings, resolved
from kafkalite.errors import UnsupportedError, missing_extra
from kafkalite.local.backend import open_local
from kafkalite.model import Durability

MEMORY: Final = ":memory:"
URL_SCHEME: Final = "kafka://"


def connect(
    target: str | os.PathLike[str],
    *,
    durability: Durability | None = None,
    create: bool = True,
    read_only: bool = False,
    config: ConfigMapping | None = None,
    **settings: Unpack[StoreSettings],
) -> Store:
    """Open a store; create it if it is missing, unless `create=False`.

    A store is a file, a directory, `":memory:"`, or a Kafka cluster.

    `target`: an existing directory, or a path that ends in a separator or has no suffix, is a directory store; a path
    with a suffix ("shop.klite") is a single file. `":memory:"` is a private store that is deleted when it is closed.
    `"kafka://host:9092"`, or several hosts with commas, is a cluster, for which `config` takes TLS and SASL.

    `durability` belongs to the store, not to this handle. "commit" is a new store's default: acknowledged records are
    on the disk, and no reader sees a record that a power cut could remove. With "interval", the crash of a process
    loses nothing, and a power cut at most the last `flush_interval_ms`. With "none", the store is flushed when it is
    closed. The other settings also belong to the store, in Kafka's units.

    Raises `StoreNotFoundError`, `NotAStoreError`, `StoreSettingsError`, `StorePermissionError`, `StoreVersionError`,
    `StoreLocationError`, `CorruptRecordError`, `ConfigError`; for a cluster `KafkaTimeoutError`, `AuthenticationError`.
    """
    if isinstance(target, str) and target.startswith(URL_SCHEME):
        try:
            from kafkalite.remote.backend import open_remote  # noqa: PLC0415  (needs an extra)
        except ModuleNotFoundError as error:
            raise UnsupportedError(missing_extra("connecting to kafka://", "kafka", error)) from error
        wanted = given_store_settings(durability, settings, None)
        return Store(open_remote(target, resolved("cluster", {}, config), wanted), read_only=read_only)
    wanted = given_store_settings(durability, settings, config)
    if isinstance(target, str) and target == MEMORY:
        return Store(open_local(None, wanted))
    return Store(open_local(os.fspath(target), wanted, create=create, read_only=read_only), read_only=read_only)
