"""The keyword arguments that all overloads of a method share, in both APIs, and the type of a DB-API connection.

Only type checkers read these. The methods themselves name each argument, with its default and its documentation.
"""

from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypedDict, TypeVar

from kafkalite.config import ConfigMapping, GroupSettings, TopicSettings
from kafkalite.model import Headers, TopicPartition

if TYPE_CHECKING:
    # Every program imports this module, and `backoff` imports slow modules of the standard library.
    from kafkalite.system.backoff import Backoff

T = TypeVar("T")

ManyHeaders = Mapping[str, bytes | str | None] | Iterable[Headers]
"""The headers of several records: one mapping for all, or one set of headers for each."""


class TopicOptions(TopicSettings, total=False):
    """The options of `Store.topic`."""

    partitions: int | None
    create: bool
    validate: bool
    config: ConfigMapping | None


class GroupOptions[G](GroupSettings, total=False):
    """The options of `Store.consumer_group`. `G` is the type of the member."""

    on_assigned: Callable[[G, list[TopicPartition]], object] | None
    on_revoked: Callable[[G, list[TopicPartition]], object] | None
    on_lost: Callable[[G, list[TopicPartition]], object] | None
    config: ConfigMapping | None


class ShareOptions[T](TypedDict, total=False):
    """The options of `Store.share_group`. `T` is the type of a topic."""

    priority: bool
    max_delivery_count: int
    acquire_timeout_ms: int | None
    dead_letter: str | T | None


class PoolOptions[T](TypedDict, total=False):
    """The options of `ConsumerGroup.run`. `T` is the type of a topic."""

    workers: int
    concurrency: int
    retries: int | None
    backoff: "Backoff | float | None"
    job_timeout: float | None
    max_jobs: int | None
    on_error: Literal["raise", "skip", "dead_letter"] | None
    dead_letter: str | T | None
    until: Literal["end"] | None


class BatchPoolOptions(PoolOptions[T], total=False):
    """The options of `ConsumerGroup.run_batches`."""

    max_records: int | None
    max_wait: float


class _DeliveryOptions(TypedDict, total=False):
    partition: int | None
    delay: float | timedelta | None
    deliver_at: datetime | None


class _Conditions(TypedDict, total=False):
    expected_end_offset: int | None
    expected_key_offset: int | None


class SendOptions(_DeliveryOptions, total=False):
    """The options of `Producer.send`."""

    timestamp_ms: int | None
    headers: Headers


class SendManyOptions(_DeliveryOptions, total=False):
    """The options of `Producer.send_many`."""

    timestamps_ms: Iterable[int] | None
    headers: ManyHeaders | None


class TxSendOptions(SendOptions, _Conditions):
    """The options of `Transaction.send`."""


class TxSendManyOptions(SendManyOptions, _Conditions, total=False):
    """The options of `Transaction.send_many`."""

    validate: bool


class Connection(Protocol):
    """A connection of a DB-API 2.0 driver (PEP 249)."""

    def cursor(self) -> Any:
        """Return a new cursor."""

    def commit(self) -> object:
        """Commit the current transaction."""

    def rollback(self) -> object:
        """Roll back the current transaction."""
