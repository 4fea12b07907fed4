"""`copy_topics`: opens two stores, and copies topics from one to the other."""

import contextlib
import os
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from kafkalite import config
from kafkalite.api.connect import connect
from kafkalite.api.store import Store, engine_of
from kafkalite.errors import StoreNotFoundError

if TYPE_CHECKING:
    from kafkalite.storage.maintenance.copy_topics import CopiedTopic
    from kafkalite.storage.maintenance.salvage import Progress


def copy_topics(
    source: Store | str | os.PathLike[str],
    target: Store | str | os.PathLike[str],
    topics: Iterable[str] = ("*",),
    *,
    exclude: Iterable[str] = (),
    regex: bool = False,
    append: bool = False,
    progress: "Progress | None" = None,
) -> "list[CopiedTopic]":
    """Copy topics and their settings from one store to another. Both stores may be in use.

    Every record that is visible at the time of the call is copied exactly: key, value, headers, timestamp and offset.
    Internal topics are skipped. The copies appear in the target in a single commit at the end. If the call is
    interrupted, repeat it to resume; until then, the copied records are kept in `unfinished-copy.*` topics.

    Args:
        source: An open store, or the path of one.
        target: An open store, or a path. A missing store is created with the source's settings and permissions.
        topics: Topic names or shell patterns (`orders-*`). Matching is case-sensitive.
        exclude: Names or patterns of topics to skip.
        regex: Whether `topics` and `exclude` are regular expressions, which must match the whole name.
        append: Whether to append to topics that already exist in the target, which must have the same partition count.
            The records get new offsets. An interrupted call keeps what it appended, and repeating it appends everything
            again.
        progress: Called as `progress(copied, total)`, counted in records.

    Returns:
        One entry per copied topic, sorted by name.

    Raises:
        UnknownTopicError: A pattern matches no topic.
        TopicSettingsError: The target already has one of the topics, and `append` is false.
        OffsetConflictError: Another process is copying the same topics.
        CorruptRecordError: The source is damaged.
        ConfigError: An argument is invalid.
        UnsupportedError: A store is a `kafka://` connection, old records were removed from a topic, or a transaction
            stays open for 90 seconds.
    """
    from kafkalite.local.transactions.transaction_log import abort_abandoned  # noqa: PLC0415  (rarely used)
    from kafkalite.storage.maintenance.copy_topics import compiled, copy, matching  # noqa: PLC0415  (rarely used)

    patterns, left_out = compiled(topics, regex=regex), compiled(exclude, regex=regex)
    with contextlib.ExitStack() as stack:
        if not isinstance(source, Store):
            source = stack.enter_context(connect(source, create=False, read_only=True))
        source._handle.use()
        from_engine = engine_of(source, "copy_topics()")
        names = matching(from_engine, patterns, left_out)
        if not isinstance(target, Store):
            target = stack.enter_context(_opened_or_created(target, source))
        target._handle.use_to_write()
        return copy(
            from_engine,
            engine_of(target, "copy_topics()"),
            names,
            append=append,
            progress=progress,
            abort_abandoned=abort_abandoned,
        )


def _opened_or_created(path: str | os.PathLike[str], source: Store) -> Store:
    """Open the store at a path, or create one with the source's settings and permissions."""
    try:
        return connect(path, create=False)
    except StoreNotFoundError:
        defaults = config.defaults("store")
        chosen: dict[str, Any] = {name: value for name, value in source.settings.items() if value != defaults[name]}
        created = connect(path, **chosen)
        created.copy_permissions(source)
        return created
