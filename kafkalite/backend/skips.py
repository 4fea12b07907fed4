"""What a group does and says when records were removed before it read them. All backends share these rules.

Only the log start offset counts, which retention and `delete_records` raise. The gaps of compaction are not a loss.
"""

from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.model import TopicPartition
from kafkalite.runtime.log import log

_ADVICE = "If retention removed them, increase the topic's retention_ms or retention_bytes"


def reset_offset(group_id: str, partition: TopicPartition, offset: int, bounds: tuple[int, int], policy: str) -> int:
    """Warn that a consumer group's offset is outside its partition's `bounds`, and return where the group continues.

    `policy` is the group's `auto_offset_reset`. With "error", this raises `OffsetOutOfRangeError` instead.
    """
    log_start, end = bounds
    if offset < log_start:
        problem = f"offsets {offset} to {log_start - 1} were removed before group {group_id!r} read them"
        advice = _ADVICE
    else:
        problem = f"group {group_id!r} has no valid offset, because {offset} is beyond the end offset {end}"
        advice = "The topic may have been restored from a backup"

    if policy == "error":
        raise OffsetOutOfRangeError(
            f"{_place(partition)}: {problem}, and auto_offset_reset='error': move the group to another offset, or pass "
            "'earliest' or 'latest'"
        )

    new_offset = max(log_start, end) if policy == "latest" else log_start
    log().warning(f"{_place(partition)}: {problem}. The group continues at offset {new_offset}. {advice}")
    return new_offset


def warn_of_removed_jobs(group_id: str, partition: TopicPartition, first: int, last: int) -> None:
    """Warn that a share group skips its unfinished records from offset `first` to `last`."""
    log().warning(
        f"{_place(partition)}: offsets {first} to {last} were removed before share group {group_id!r} had finished all "
        f"of them. The group skips them. {_ADVICE}"
    )


def _place(partition: TopicPartition) -> str:
    return f"topic {partition.topic!r}, partition {partition.partition}"
