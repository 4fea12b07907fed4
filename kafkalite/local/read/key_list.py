"""Lists the keys of a topic from its key index, one page for each snapshot.

A page has the keys of all partitions in a range of key tokens (`storage.index.key_index`). A short key is its own
token. The token of a long key ends in a digest, so that key is read from its last record. Keys that begin with the
same `LONG_KEY_PREFIX_BYTES` may therefore come in any order, and a page tells its reader which ones are safe to sort.

The first page finds the ends of the partitions. Later ones list the keys as they were at those ends, so that all pages
together have whole commits.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final, NamedTuple

from kafkalite.backend.protocols import KeyListPage
from kafkalite.backend.topic_state import TopicState, require_key_index
from kafkalite.formats.records.budget import is_budget_spent
from kafkalite.local.read import table
from kafkalite.storage import batch_reads
from kafkalite.storage.batch_reads import UnreadableBatchError, retrying
from kafkalite.storage.engine import Engine
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.index.key_index import LONG_KEY_PREFIX_BYTES, MAX_KEY_BYTES
from kafkalite.storage.snapshot import Snapshot

PAGE_ROWS: Final = 1024
"""Rows of the key index that a page visits, deleted keys included. The partitions get equal shares."""
MIN_PARTITION_ROWS: Final = 16
MAX_LONG_KEYS: Final = 256
"""Records that a page reads for its long keys."""
_new_tuple: Final = tuple.__new__
"""Creates a named tuple without the cost of its constructor."""
_MAX_TOKEN_BYTES: Final = MAX_KEY_BYTES + 1
_AFTER_ALL_TOKENS: Final = b"\xff" * (_MAX_TOKEN_BYTES + 1)


class _LongKey(NamedTuple):
    """Where the last record of a long key is."""

    token: bytes
    log_id: int
    offset: int
    row: BatchRow


class _Found(NamedTuple):
    """What one snapshot has for a page."""

    short_keys: list[bytes]
    long_keys: list[_LongKey]
    """In the order of their tokens."""
    end: bytes
    """The token at which the search has ended."""


def page(engine: Engine, topic: TopicState, prefix: bytes, start: bytes, ends: Sequence[int] = ()) -> KeyListPage:
    """Return a page of keys; see `Topics.keys`. `start` is a key token."""
    try:
        # The cleaner may move the batch of a long key after its lookup.
        return retrying(_page, engine, topic, prefix, start[:_MAX_TOKEN_BYTES], ends)
    except UnreadableBatchError as error:
        raise table.damaged(topic, error) from None


def _page(engine: Engine, topic: TopicState, prefix: bytes, start: bytes, first_ends: Sequence[int]) -> KeyListPage:
    token_prefix = prefix[:LONG_KEY_PREFIX_BYTES]
    prefix_end = token_prefix + _AFTER_ALL_TOKENS

    found, ends, starts, position, is_published = engine.read(
        _search, topic, max(start, token_prefix), prefix_end, first_ends if start else None
    )
    if not is_published:
        engine.flush()  # Otherwise a crash could take back a key that was listed.

    keys, long_keys, end = found
    if long_keys:
        keys, end = _read_long_keys(engine, found)
    if prefix != token_prefix:
        keys = [key for key in keys if key.startswith(prefix)]
    next_start = None if end == prefix_end else end
    return _new_tuple(KeyListPage, (keys, next_start, end[:LONG_KEY_PREFIX_BYTES], ends, starts, position))


def _search(
    snapshot: Snapshot, topic: TopicState, start: bytes, end: bytes, first_ends: Sequence[int] | None
) -> tuple[_Found, list[int], list[int], int, bool]:
    """Return a page's keys, `ends`, `starts` and `position`, and whether readers see all records of the topic.

    `first_ends` is None for the first page.
    """
    snapshot.refresh(topic)
    require_key_index(topic)
    found = _find(snapshot, topic, start, end, first_ends or ())

    ends = []
    starts = []
    if first_ends is None:
        for log_id in topic.log_ids:
            ends.append(snapshot.log_end_offset(log_id))
            starts.append(snapshot.log_start_offset(log_id))

    position = snapshot.positions.tail
    is_published = snapshot.positions.published >= position or all(
        snapshot.high_watermark(log_id) == snapshot.log_end_offset(log_id) for log_id in topic.log_ids
    )
    return found, ends, starts, position, is_published


def _find(snapshot: Snapshot, topic: TopicState, start: bytes, end: bytes, end_offsets: Sequence[int]) -> _Found:
    """Find the first keys with start <= token < end, as they were at the partitions' `end_offsets`, if given."""
    max_rows = max(PAGE_ROWS // topic.partition_count, MIN_PARTITION_ROWS)
    offsets_by_log = {}
    all_offsets: dict[bytes, int] = {}
    for partition, log_id in enumerate(topic.log_ids):
        end_offset = max(0, end_offsets[partition]) if partition < len(end_offsets) else None
        # A partition that has more rows ends the page for all partitions.
        offsets_by_log[log_id], end = snapshot.live_key_tokens(log_id, start, end, max_rows, end_offset)
        all_offsets |= offsets_by_log[log_id]

    tokens = sorted(all_offsets)
    del tokens[bisect_left(tokens, end) :]
    if not tokens or max(map(len, tokens)) <= MAX_KEY_BYTES:
        return _new_tuple(_Found, (tokens, [], end))

    log_of_token = {token: log_id for log_id, offsets in offsets_by_log.items() for token in offsets}
    short_keys = []
    long_keys: list[_LongKey] = []
    for token in tokens:
        if len(token) <= MAX_KEY_BYTES:
            short_keys.append(token)
            continue
        if len(long_keys) == MAX_LONG_KEYS:
            return _Found(short_keys, long_keys, token)

        log_id = log_of_token[token]
        offset = offsets_by_log[log_id][token]
        long_keys += [_LongKey(token, log_id, offset, row) for row, _ in snapshot.batches_at(log_id, [offset])]
    return _Found(short_keys, long_keys, end)


def _read_long_keys(engine: Engine, found: _Found) -> tuple[list[bytes], bytes]:
    """Return the keys of a page, and the token at which it ends. It ends early if its long keys are too large."""
    keys: list[bytes] = []
    size = 0
    end = found.end
    for token, log_id, offset, row in found.long_keys:
        if keys and (size > table.PAGE_BYTES or is_budget_spent()):
            end = token
            break

        _, records = batch_reads.records_at(engine.journal, log_id, row, (offset,))
        for _, _, key, _, _ in records:
            if key is not None:
                keys.append(key)
                size += len(key)
    return keys + [key for key in found.short_keys if key < end], end
