"""`connect`: the only function that chooses a backend."""

import os
from contextlib import suppress
from typing import Final, Unpack

from kafkalite.api.handle import Handle
from kafkalite.api.store import Store, given_store_settings
from kafkalite.config import ConfigMapping, StoreSettings, resolved
from kafkalite.errors import NotAStoreError, StoreNotFoundError, StorePermissionError, StoreVersionError
from kafkalite.local.backend import open_local
from kafkalite.model import Durability
from kafkalite.runtime.extras import Extra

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
    """Open a store, creating it if necessary.

    A store is a file, a directory, a temporary store, or a connection to a kafkalite server or an Apache Kafka cluster.
    Durability and the other settings belong to the store, not to this handle: they are saved when the store is created,
    and must match when it is opened again.

    Args:
        target: A path with a suffix ("shop.klite") is a single file. An existing directory, or a path that has no
            suffix or ends in a separator, is a directory store. ":memory:" is a private store that is deleted on close.
            "kafka://host:9092" is a connection; separate multiple brokers with commas.
        durability: With "commit", the default for a new store, records are on disk before they are acknowledged or
            visible. With "interval", a process crash loses nothing, and a power failure loses at most the last
            `flush_interval_ms`. With "none", the store is flushed on close. `None` accepts the store's setting.
        create: Whether to create the store if it does not exist. Its parent directory must exist, as for `sqlite3`.
        read_only: Whether to reject writes through this handle. Ignored for ":memory:". A store that this user
            may only read is opened that way in any case. One with several hard links can only be opened that way.
        config: Store settings by their dotted Kafka names. For `kafka://`, the connection settings instead, such as
            `security.protocol`, `sasl.username` and `sasl.password`.
        **settings: Store settings, such as `flush_interval_ms`, `segment_bytes` and `max_commit_bytes`. See "Store
            settings" in the settings reference.

    Returns:
        The open store. Close it, or use it as a context manager.

    Raises:
        StoreNotFoundError: The store does not exist and cannot be created.
        NotAStoreError: The path contains something other than a store.
        StoreSettingsError: A setting differs from the existing store's.
        StorePermissionError: The store's files are not accessible.
        StoreVersionError: The store has a newer format, or an earlier one that `read_only` keeps from being migrated,
            or a process of another release has it open.
        StoreLocationError: The parent directory is missing, or the location is unsafe, such as a network file system.
        CorruptRecordError: The journal is damaged.
        ConfigError: A setting is unknown or invalid.
        KafkaTimeoutError: No broker could be reached.
        AuthenticationError: The credentials were rejected, or the broker's certificate is not trusted.
        UnsupportedError: The `kafka` extra is missing, or store settings were passed for Apache Kafka.
    """
    if isinstance(target, str) and target.startswith(URL_SCHEME):
        with Extra("connecting to kafka://", "kafka"):
            from kafkalite.network.client.backend import open_remote  # noqa: PLC0415  (needs an extra)

        # Here `config` has the connection's settings, so no store setting is taken from it.
        store_settings = given_store_settings(durability, settings, None)
        connection_settings = resolved("cluster", {}, config)
        backend = open_remote(target, connection_settings, store_settings)
        return Store(Handle(backend, read_only=read_only))

    store_settings = given_store_settings(durability, settings, config)
    if isinstance(target, str) and target == MEMORY:
        return Store(Handle(open_local(None, store_settings), read_only=False))

    path = os.fspath(target)
    try:
        backend = open_local(path, store_settings, create=create, read_only=read_only)
        return Store(Handle(backend, read_only=read_only))
    except StorePermissionError as error:
        # The user may still be allowed to read the store. The handle then keeps the error's text, to explain why it
        # refuses writes. If reading fails too, the first error is raised.
        with suppress(StorePermissionError, NotAStoreError, StoreNotFoundError, StoreVersionError):
            backend = open_local(path, store_settings, read_only=True)
            return Store(Handle(backend, read_only=read_only or str(error)))
        raise
