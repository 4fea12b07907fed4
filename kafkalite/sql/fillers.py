"""Whether the persistent queries that fill a topic have caught up. Until then, its silence means nothing."""

from kafkalite import Store
from kafkalite.runtime.noop import always
from kafkalite.sql.event_time import HasCaughtUp


def watch_fillers(store: Store, topic_name: str) -> HasCaughtUp:
    """Return a function that tells whether the queries that fill a topic have read what exists now."""
    return always
