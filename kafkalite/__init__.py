"""kafkalite: the SQLite of Kafka. Topics, producers and readers on one file, in process.

    import kafkalite

    with kafkalite.connect("shop.klite") as store:
        orders = store.topic("orders", partitions=3)
        orders.append(b"42", key=b"alice")
        for record in orders.read():
            print(record.partition, record.offset, record.key, record.value)

This package exports what applications use. All errors are in `kafkalite.errors`, the reports of `check`, `repair` and
similar operations in `kafkalite.reports`, and the types of statistics in `kafkalite.stats`.

The source has three parts. Each package's docstring has its own map, and defines its terms.

The core, from the application down to the disk:

    api/, aio/       the public classes, blocking and for asyncio
    workers/         pools of worker processes
    interceptors     the application's functions for each send and each attempt
    backend/         the protocols that the API needs from a store, and the values that cross them
    local/           the backend on a store's files: readers, groups and transactions
    storage/         the engine: the journal, the index and the cleaner
    system/          clocks, files, memory maps and locks, for each platform
    formats/         record batches, serdes and the other encodings
    runtime/         being a guest in the application's Python process
    config           the settings
    model, errors, reports, stats, version
                     the public data types, and the release

The optional network layer:

    network/         a server for Kafka's clients, the backend on a connection, and replication

The add-ons. Apart from `Store.sql`, the other two parts never import them:

    tasks/           background tasks
    sql/             SQL over topics
    streams/         stream processing by event time
    registry/        the schema registry
    mirror/          copies topics between stores and clusters
    backup/          continuous backup to object storage
    console/         the web console
    cli/, __main__   the command line
    contrib/         integrations with other packages
    metrics, pytest_plugin, pyinstaller/
                     support for Prometheus, pytest and PyInstaller

kafkalite is not affiliated with the Apache Software Foundation; Apache Kafka is its trademark.
"""

import importlib
from typing import TYPE_CHECKING, Any

from kafkalite import errors
from kafkalite.errors import (
    KafkaliteError,
    KafkaTimeoutError,
    OffsetConflictError,
    OutcomeUnknownError,
    QueryError,
    StoreFullError,
    TransactionStateError,
)
from kafkalite.runtime import extras as _extras
from kafkalite.runtime import habits as _habits
from kafkalite.runtime import subinterpreters as _subinterpreters  # noqa: F401  (it refuses a second interpreter)

# Exit handlers run in reverse order. The one that closes the stores must be registered before those of the application,
# so that these can still use their stores.
from kafkalite.system import exiting as _exiting  # noqa: F401
from kafkalite.version import __version__

if TYPE_CHECKING:
    from kafkalite import aio as aio
    from kafkalite import interceptors as interceptors
    from kafkalite import reports as reports
    from kafkalite import stats as stats
    from kafkalite.api.admin import Admin
    from kafkalite.api.batches import RecordBatch
    from kafkalite.api.connect import connect
    from kafkalite.api.consumer_group import ConsumerGroup
    from kafkalite.api.dead_letters import DeadLetter, dead_letters, resend
    from kafkalite.api.producer import Producer
    from kafkalite.api.projection import Projection
    from kafkalite.api.query_result import QueryResult, Row
    from kafkalite.api.retries import Defer, DoNotRetry, RetryAfter
    from kafkalite.api.share_group import ShareGroup
    from kafkalite.api.store import Store
    from kafkalite.api.topic import Topic
    from kafkalite.api.transaction import Transaction
    from kafkalite.api.writing.delivery import Delivery
    from kafkalite.formats.serde import JSON, MSGPACK, Serde, json, optional
    from kafkalite.local.vacuum import vacuum
    from kafkalite.model import (
        Acl,
        BrokerInfo,
        GroupInfo,
        GroupMember,
        GroupMetadata,
        GroupPartition,
        OffsetRanges,
        Record,
        RecordMetadata,
        ScheduledRecord,
        SettingInfo,
        ShareRecord,
        TopicPartition,
    )
    from kafkalite.network.server.controlled import ControlledServer
    from kafkalite.network.server.server import Server, serve
    from kafkalite.storage.copy.repartition import repartition
    from kafkalite.storage.repair.repair import check_store as check
    from kafkalite.storage.repair.repair import repair
    from kafkalite.system.backoff import Backoff


__all__ = [
    "JSON",
    "MSGPACK",
    "Acl",
    "Admin",
    "Backoff",
    "BrokerInfo",
    "ConsumerGroup",
    "ControlledServer",
    "DeadLetter",
    "Defer",
    "Delivery",
    "DoNotRetry",
    "GroupInfo",
    "GroupMember",
    "GroupMetadata",
    "GroupPartition",
    "KafkaTimeoutError",
    "KafkaliteError",
    "OffsetConflictError",
    "OffsetRanges",
    "OutcomeUnknownError",
    "Producer",
    "Projection",
    "QueryError",
    "QueryResult",
    "Record",
    "RecordBatch",
    "RecordMetadata",
    "RetryAfter",
    "Row",
    "ScheduledRecord",
    "Serde",
    "Server",
    "SettingInfo",
    "ShareGroup",
    "ShareRecord",
    "Store",
    "StoreFullError",
    "Topic",
    "TopicPartition",
    "Transaction",
    "TransactionStateError",
    "__version__",
    "check",
    "connect",
    "dead_letters",
    "errors",
    "json",
    "optional",
    "repair",
    "repartition",
    "resend",
    "serve",
    "vacuum",
]

_LAZY = {
    "Acl": "kafkalite.model",
    "Admin": "kafkalite.api.admin",
    "Backoff": "kafkalite.system.backoff",
    "BrokerInfo": "kafkalite.model",
    "ConsumerGroup": "kafkalite.api.consumer_group",
    "ControlledServer": "kafkalite.network.server.controlled",
    "DeadLetter": "kafkalite.api.dead_letters",
    "Defer": "kafkalite.api.retries",
    "Delivery": "kafkalite.api.writing.delivery",
    "DoNotRetry": "kafkalite.api.retries",
    "GroupInfo": "kafkalite.model",
    "GroupMember": "kafkalite.model",
    "GroupMetadata": "kafkalite.model",
    "GroupPartition": "kafkalite.model",
    "JSON": "kafkalite.formats.serde",
    "MSGPACK": "kafkalite.formats.serde",
    "OffsetRanges": "kafkalite.model",
    "Producer": "kafkalite.api.producer",
    "Projection": "kafkalite.api.projection",
    "QueryResult": "kafkalite.api.query_result",
    "Record": "kafkalite.model",
    "RecordBatch": "kafkalite.api.batches",
    "RecordMetadata": "kafkalite.model",
    "RetryAfter": "kafkalite.api.retries",
    "Row": "kafkalite.api.query_result",
    "ScheduledRecord": "kafkalite.model",
    "Serde": "kafkalite.formats.serde",
    "Server": "kafkalite.network.server.server",
    "SettingInfo": "kafkalite.model",
    "ShareGroup": "kafkalite.api.share_group",
    "ShareRecord": "kafkalite.model",
    "Store": "kafkalite.api.store",
    "Topic": "kafkalite.api.topic",
    "TopicPartition": "kafkalite.model",
    "Transaction": "kafkalite.api.transaction",
    "check": "kafkalite.storage.repair.repair",
    "connect": "kafkalite.api.connect",
    "dead_letters": "kafkalite.api.dead_letters",
    "json": "kafkalite.formats.serde",
    "optional": "kafkalite.formats.serde",
    "repair": "kafkalite.storage.repair.repair",
    "repartition": "kafkalite.storage.copy.repartition",
    "resend": "kafkalite.api.dead_letters",
    "serve": "kafkalite.network.server.server",
    "vacuum": "kafkalite.local.vacuum",
}
"""Names that are imported on first use (PEP 562), so that a program, or `kafkalite --help`, pays for what it uses."""
_LAZY_MODULES = ("aio", "interceptors", "reports", "stats")
"""Public modules that are imported on first use, so that `import kafkalite` is enough to reach them."""
_ALIASES = {"check": "check_store"}
"""The names that lazily imported objects have in their own modules, where these differ from the public names."""
_UNAVAILABLE = () if _extras.HAS_NETWORK else ("ControlledServer", "Server", "serve")
"""The names that are missing if the network layer was deleted. `import *` and `help` must not try to load them."""


def _load(name: str) -> Any:
    """Import a name on first use. This is the package's `__getattr__`."""
    if name in _UNAVAILABLE:
        raise AttributeError(f"kafkalite.{name} {_extras.NETWORK_IS_MISSING}")
    if name in _LAZY_MODULES:
        return importlib.import_module(f"kafkalite.{name}")
    if name in _LAZY:
        module = importlib.import_module(_LAZY[name])
        value = getattr(module, _ALIASES.get(name, name))
        return globals().setdefault(name, value)  # Later uses do not come here.

    if name in errors.__all__:
        raise AttributeError(f"module 'kafkalite' has no attribute {name!r}: it is kafkalite.errors.{name}")
    # For a name that other libraries have, such as `Consumer`, the error says what to use instead.
    raise _habits.missing_from_package(__name__, name)


# A type checker that saw `__getattr__` would accept any name, including typos. It also needs a literal `__all__`.
if not TYPE_CHECKING:
    __getattr__ = _load
    __all__ = [name for name in __all__ if name not in _UNAVAILABLE]


def __dir__() -> list[str]:
    """List all names, for tab completion."""
    return sorted({*globals(), *_LAZY}.difference(_UNAVAILABLE))
