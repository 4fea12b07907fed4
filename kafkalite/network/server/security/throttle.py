"""Throttling: clients that send or receive more than their quota allows have to wait (KIP-13, KIP-219).

The response carries the throttle time, during which the server handles no further request of that connection.
Connections of the same client share a bucket. It leaks at the quota's rate, and holds `WINDOW_SECONDS` of that rate. So
a client may burst briefly, as it may with Kafka's sampling.
"""

import math
import threading
from collections.abc import Iterator, Mapping
from typing import Final

from kafkalite.network.server.security.authorizer import Authorizer
from kafkalite.storage.access.quotas import CLIENT_ID, CONSUMER, USER, Entity
from kafkalite.system import clock

WINDOW_SECONDS: Final = 10
"""How much of its rate a bucket holds.

This is also the maximum throttle time, which clients tolerate without timing out. Any excess carries over to the next.
"""
MAX_BUCKETS: Final = 10_000
"""With more buckets, the emptier half is forgotten."""


class LeakyBucket:
    """The bytes of a quota that have not leaked yet."""

    def __init__(self, now: float) -> None:
        self._bytes = 0.0
        self._at = now

    def add(self, size: int, rate: float, now: float) -> float:
        """Add bytes, and return the seconds until the bucket is no longer overfull."""
        self._bytes = self.left(rate, now) + size
        self._at = now
        return min(WINDOW_SECONDS, max(0.0, self._bytes / rate - WINDOW_SECONDS))

    def left(self, rate: float, now: float) -> float:
        """Return the bytes that are in the bucket now."""
        return max(0.0, self._bytes - (now - self._at) * rate)


class Throttle:
    """Enforces the quotas of a served store. Thread-safe."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer
        self._buckets: dict[tuple[str, Entity], LeakyBucket] = {}
        self._lock = threading.Lock()

    def wait_ms(self, name: str, user: str, client_id: str, size: int) -> int:
        """Count a client's bytes against the quota `name`, and return the throttle time."""
        quota = _applied(self._authorizer.known.quotas, name, user, client_id)
        if quota is None:
            return 0

        rate, bucket_entity = quota
        with self._lock:
            now = clock.boot_ms() / 1000
            bucket = self._buckets.get((name, bucket_entity))
            if bucket is None:
                if len(self._buckets) >= MAX_BUCKETS:
                    by_bytes = sorted(self._buckets.items(), key=lambda item: item[1].left(rate, now))
                    self._buckets = dict(by_bytes[MAX_BUCKETS // 2 :])
                bucket = self._buckets[name, bucket_entity] = LeakyBucket(now)
            return math.ceil(1000 * bucket.add(size, rate, now))

    def max_fetch_bytes(self, user: str, client_id: str, limit: int) -> int:
        """Return `limit`, capped at the capacity of the client's fetch bucket."""
        quota = _applied(self._authorizer.known.quotas, CONSUMER, user, client_id)
        if quota is None:
            return limit
        rate, _ = quota
        return min(limit, int(rate * WINDOW_SECONDS))


def _applied(
    quotas: Mapping[Entity, Mapping[str, float]], name: str, user: str, client_id: str
) -> tuple[float, Entity] | None:
    """Return the rate that applies to a client, and the entity that shares it."""
    if not quotas:
        return None
    for entity, bucket_entity in _entities(user, client_id):
        rate = quotas.get(entity, {}).get(name)
        if rate is not None:
            return rate, bucket_entity
    return None


def _entities(user: str, client_id: str) -> Iterator[tuple[Entity, Entity]]:
    """Yield the entities whose quota may apply, in Kafka's order of precedence, each with its bucket's entity.

    The name None stands for the default quota. All clients without a quota of their own have its rate, and each has a
    bucket of its own.
    """
    this_client = (CLIENT_ID, client_id)
    default_client = (CLIENT_ID, None)
    this_user = (USER, user)
    default_user = (USER, None)
    for quota_user in (this_user, default_user):
        yield (this_client, quota_user), (this_client, this_user)
        yield (default_client, quota_user), (this_client, this_user)
        yield (quota_user,), (this_user,)
    yield (this_client,), (this_client,)
    yield (default_client,), (this_client,)
