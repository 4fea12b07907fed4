"""Keeps the order of one thread's or task's sends to a topic, even if they go through several producers.

Each thread or task remembers the producer of its last send to each topic of each store (a route). A send
through another producer first stores that one's sends to the topic. So producers that different threads use do not
hold each other up. A new task inherits the routes of the task that has created it.

A producer is identified by its *token*, an object that does not keep it alive.
"""

from collections.abc import Mapping
from contextvars import ContextVar
from threading import Thread
from types import MappingProxyType
from typing import Final

from kafkalite.api.writing.unstored_sends import Send, unstored_sends
from kafkalite.api.writing.write_order import EarlierSends
from kafkalite.backend.protocols import Backend

MAX_IDLE_ROUTES: Final = 1000
"""How many routes without unstored sends a thread or task remembers."""

_last_producers: Final = ContextVar[Mapping[str, object]]("kafkalite.last_producers", default=MappingProxyType({}))
last_producers: Final = _last_producers.get
"""Returns the token of the last producer by route. The mapping is never changed in place, because tasks share it."""


def route_of(backend: Backend, topic_name: str) -> str:
    """Return the route of a topic. It is the same for all connections to its store."""
    return f"{backend.admin.cluster_id()} {topic_name}"


def sends_to_follow(backend: Backend, topic_name: str, token: object, thread: Thread | None) -> EarlierSends | None:
    """Return the unstored sends that the caller has made to a topic through other producers, if there are any.

    The batches that `thread` has opened count too, because a thread may run its code in several contexts.
    """
    if topic_name not in unstored_sends.by_topic:
        return None
    last_token = last_producers().get(route_of(backend, topic_name))
    if last_token is None and thread is None:
        return None

    def is_callers(send: Send) -> bool:
        if send.producer_token is token:
            return False
        return send.producer_token is last_token or (thread is not None and send.sender is thread)

    earlier_sends = EarlierSends(backend, {topic_name: None})
    earlier_sends.keep(is_callers)
    return earlier_sends if earlier_sends.are_pending() else None


def remember_producer(route: str, token: object) -> None:
    """Record the producer of the caller's newest send, which follows its earlier sends on that route."""
    tokens = dict(last_producers())
    if len(tokens) > MAX_IDLE_ROUTES + len(unstored_sends.by_topic):
        tokens = {known: tokens[known] for known in tokens if _topic_name(known) in unstored_sends.by_topic}
    tokens[route] = token
    _last_producers.set(tokens)


def _topic_name(route: str) -> str:
    _, _, name = route.rpartition(" ")
    return name
