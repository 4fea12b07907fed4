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
    """Copy topics from one store to another, with their settings. Other processes may use both.

    `source` and `target` are stores, or paths as `connect` takes them; a missing target is created with the source's
    settings. `topics` and `exclude` are names or shell patterns (`orders-*`), or with `regex=True` regular expressions
    for the whole name; case matters. Everything that is visible at the call is copied, byte for byte: values, keys,
    headers, timestamps, offsets and settings. Internal topics are left out.

    The copies appear in the target in one commit at the end. After an interruption nothing has appeared, and the same
    call continues where it stopped (until then, `unfinished-copy.…` topics hold the copied records). A topic that the
    target has already is refused, unless `append=True` appends to it. Then the records get new offsets, an interruption
    keeps what was appended, and another call appends everything again; the partition counts must be equal. `progress`
    is called with the records done and the records in all.

    Returns what was copied, by topic in the order of names. Raises `UnknownTopicError` when a pattern matches no topic,
    `TopicSettingsError` for a topic that the target has, `ConfigError`, `UnsupportedError` for topics from which old
    records were removed, or with a transaction that stays open for 90 seconds, `OffsetConflictError` when another
    process is copying the same topics, `CorruptRecordError`, and what opening and appending raise.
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
