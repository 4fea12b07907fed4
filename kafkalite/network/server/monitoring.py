"""What a broker counts, and the state that its health probes and metrics report; see `http.monitoring_port`.

Each counter has one writing thread, so counting takes no lock. A scrape copies what it reads.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final, NamedTuple, cast

from kafkalite.api.store import Store
from kafkalite.formats.codec.fields import Array, fields_of

BOUNDS: Final = tuple(2 ** (step / 8) for step in range(-16 * 8, 12 * 8))
"""The upper bounds of the latency buckets in seconds, 9% apart, from 15 microseconds to an hour."""


@dataclass(slots=True)
class ApiCounters:
    """The requests of one API."""

    buckets: list[int] = field(default_factory=lambda: [0] * len(BOUNDS))
    seconds: float = 0.0
    errors: Counter[int] = field(default_factory=Counter)
    """By error code. As in Kafka, each partition or other item of a response counts."""

    def record(self, seconds: float, response: Any, version: int) -> None:
        """Count a request that took `seconds`."""
        self.buckets[bisect_left(BOUNDS, seconds, 0, len(BOUNDS) - 1)] += 1
        self.seconds += seconds
        if response is not None:
            self._count_errors((response,), _error_fields(response.__class__, version))

    def _count_errors(self, items: Any, fields: "_ErrorFields") -> None:
        codes, arrays = fields
        for item in items:
            for name in codes:
                if code := getattr(item, name):
                    self.errors[code] += 1
            for name, inner_fields in arrays:
                self._count_errors(getattr(item, name) or (), inner_fields)


_ErrorFields = tuple[tuple[str, ...], tuple[tuple[str, "_ErrorFields"], ...]]
"""The names of a struct's error codes, and its arrays of structs that have more."""


@cache
def _error_fields(struct: Any, version: int) -> _ErrorFields:
    present = [declared for declared in fields_of(struct) if version in declared.versions]
    arrays = (
        (declared.name, _error_fields(cast("Any", declared.type.item), version))
        for declared in present
        if isinstance(declared.type, Array) and isinstance(declared.type.item, type)
    )
    codes = tuple(declared.name for declared in present if declared.name.endswith("error_code"))
    return codes, tuple((name, inner_fields) for name, inner_fields in arrays if any(inner_fields))


@dataclass(slots=True)
class Counters:
    """The counters of a broker. A host of a replicated store keeps them while its server restarts."""

    apis: defaultdict[int, ApiCounters] = field(default_factory=lambda: defaultdict(ApiCounters))
    """By API key."""
    loop_delay_seconds: float = 0.0
    isr_shrinks: int = 0
    isr_expands: int = 0
    elections: int = 0
    election_seconds: float = 0.0

    def record_in_sync(self, before: Collection[str], after: Collection[str]) -> None:
        """Count a change of the in-sync replicas that this host made."""
        if any(replica not in after for replica in before):
            self.isr_shrinks += 1
        if any(replica not in before for replica in after):
            self.isr_expands += 1

    def record_election(self, seconds: float) -> None:
        """Count an election that this host won, `seconds` before it accepted appends."""
        self.elections += 1
        self.election_seconds += seconds


class BrokerState(NamedTuple):
    """A broker at one moment. Anyone may read `failure` and `not_ready_reason`, so they have no names or addresses."""

    counters: Counters
    store: Store | None = None
    failure: str = ""
    """Why the process should be restarted; empty if it is live."""
    not_ready_reason: str = ""
    """Why it is not ready, apart from a failure."""
    connections: int = 0
    is_leader: bool = False
    has_leader: bool = False
    replicas: int = 1
    in_sync: int = 1
    """The number of in-sync replicas. Only the leader knows it."""
    min_in_sync: int = 1
