"""Failures on demand, for tests of applications: see `controlled`.

An injected error takes the path of a failed authorization. Every handler checks permissions before it changes anything,
and turns a refusal into a response of the right shape, for the whole request or for one topic. The same checks tell
which topics a request is about.
"""

import threading
from dataclasses import dataclass

from kafkalite.model import ResourceType
from kafkalite.network.server.error_code import RefusalError


@dataclass(eq=False)
class Fault:
    """What happens to the next requests of an API.

    Attributes:
        count: The number of requests that it has affected so far.
    """

    api_key: int
    topic: str | None
    times: int | None
    error_code: int = 0
    delay_seconds: float = 0.0
    drops_response: bool = False
    count: int = 0

    @property
    def is_pending(self) -> bool:
        """Whether it will affect another request."""
        return self.times is None or self.count < self.times


class Faults:
    """The faults of a server. Any thread may use it."""

    def __init__(self) -> None:
        self.pending: tuple[Fault, ...] = ()
        self._lock = threading.Lock()

    def add(self, fault: Fault) -> None:
        """Apply a fault after those that were added earlier."""
        with self._lock:
            self.pending += (fault,)

    def clear(self) -> None:
        """Remove all faults."""
        with self._lock:
            self.pending = ()

    def take(self, api_key: int, topic: str | None, *, is_error: bool) -> Fault | None:
        """Count a request against the first fault that matches it, and return that fault.

        If `topic` is None, only a fault for all topics matches.
        """
        with self._lock:
            for fault in self.pending:
                if fault.api_key == api_key and fault.topic in (None, topic) and bool(fault.error_code) == is_error:
                    fault.count += 1
                    self.pending = tuple(other for other in self.pending if other.is_pending)
                    return fault
        return None


class Injection:
    """The faults of one request: errors, and at most one delay or lost response."""

    def __init__(self, faults: Faults, api_key: int) -> None:
        self._faults = faults
        self._api_key = api_key
        self._errors: dict[str | None, int] = {}
        """The error codes that this request has taken, by topic. The key None stands for the whole request."""
        self.response_fault = faults.take(api_key, None, is_error=False)

    def check(self, kind: ResourceType, name: str) -> None:
        """Raise `RefusalError` if the request is to fail for this resource."""
        topic = name if kind == "TOPIC" else None
        if self.response_fault is None:
            self.response_fault = self._faults.take(self._api_key, topic, is_error=False)

        if self._errors.keys().isdisjoint((None, topic)):
            fault = self._faults.take(self._api_key, topic, is_error=True)
            if fault is None:
                return
            self._errors[fault.topic] = fault.error_code
        error_code = self._errors[topic if topic in self._errors else None]
        raise RefusalError(error_code, "a test has injected this error")
