"""What another process does to a store during a test, without notifying this one."""

from pathlib import Path
from typing import Final

import kafkalite
from tests.kit import procs

GROW: Final = """
import kafkalite, sys
location, name, partitions, *values = sys.argv[1:]
with kafkalite.connect(location) as store:
    store.topic(name).alter(partitions=int(partitions))
    for value in values:
        store.topic(name).append(value.encode(), partition=int(partitions) - 1)
"""

ASK: Final = """
import kafkalite, sys
location, name, partitions, *values = sys.argv[1:]
with kafkalite.connect(location) as store:
    topic = store.topic(name, partitions=int(partitions))
    for value in values:
        topic.append(value.encode(), partition=topic.partition_count - 1)
"""


def target(path: Path) -> str:
    """Return a store's path for `connect`. A path without a suffix gets the slash that marks a directory."""
    return str(path) if path.suffix else f"{path}/"


def grow(store: kafkalite.Store, name: str, partitions: int, *values: str) -> None:
    """Give a topic more partitions, and append values to the last of them."""
    with procs.python(GROW, target(store.path), name, partitions, *values) as child:
        child.succeed()


def ask(store: kafkalite.Store, name: str, partitions: int, *values: str) -> None:
    """Open or create a topic with `partitions=`, and append values to its last partition."""
    with procs.python(ASK, target(store.path), name, partitions, *values) as child:
        child.succeed()
