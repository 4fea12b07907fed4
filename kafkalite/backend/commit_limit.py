"""The limit on the size of one commit, for records that are still being read, and its name in errors."""

from typing import Final

from kafkalite.backend.protocols import Writer
from kafkalite.config import GIB, MIB
from kafkalite.errors import RecordTooLargeError

MIN_LIMIT_BYTES: Final = MIB
MAX_LIMIT_BYTES: Final = GIB
"""The range of the setting `max_commit_bytes`."""


def check_commit_size(writer: Writer, size: int) -> None:
    """Raise `RecordTooLargeError` if the records so far, of this many bytes, do not fit into one commit."""
    # Looking up the limit takes time, so small commits leave the check to the store.
    if size > MIN_LIMIT_BYTES and size > writer.max_commit_bytes():
        raise RecordTooLargeError(f"a commit of at least {size} bytes exceeds {writer.describe_commit_limit()}")


def describe_store_limit(max_commit_bytes: int) -> str:
    """Return a store's limit and the remedy, as the end of an error message."""
    text = f"the store's max_commit_bytes={max_commit_bytes}: commit it in parts"
    if max_commit_bytes < MAX_LIMIT_BYTES:
        text += ", or raise the limit with store.alter()"
    return text
