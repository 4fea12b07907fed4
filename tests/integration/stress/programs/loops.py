"""Generates loops over `batch`, the result of `poll` or `batches`. Each runs its body with the variable `record`."""

from dataclasses import dataclass
from typing import Final

from tests.integration.stress.programs.draft import Lines, block


@dataclass(frozen=True)
class Loop:
    headers: tuple[str, ...]
    """The `for` statements, from the outermost."""
    before: str = ""
    record: str = ""
    """The expression for the record, if no header names it."""
    after: str = ""
    is_backward: bool = False
    keeps_iterator: bool = False
    """Whether a variable still refers to the batch's iterator after the loop was left."""

    def around(self, *body: str) -> Lines:
        lines = list(body)
        if self.record:
            lines.insert(0, f"record = {self.record}")
        for header in reversed(self.headers):
            lines = block(header, *lines)
        return [line for line in (self.before, *lines, self.after) if line]


GROUPBY_HEADER: Final = "for _, run in groupby(batch, lambda record: record.key)"
EACH_RECORD: Final = ("for record in batch",)
EACH_INDEX: Final = ("for index in range(len(batch))",)
SEARCH: Final = "any(found.value % 2 for found in batch)"

VISIBLE: Final = (
    Loop(EACH_RECORD),
    Loop(EACH_RECORD, before="next(iter(batch))"),
    Loop(("for _, record in enumerate(batch)",)),
    Loop(("for record, _ in zip(batch, range(len(batch)))",)),
    Loop(("for record in reversed(batch)",), is_backward=True),
    Loop(("for record in chain([next(rest)], rest)",), before="rest = iter(batch)", keeps_iterator=True),
    Loop((GROUPBY_HEADER, "for record in run"), keeps_iterator=True),
)
"""The group can tell how far these have come, so a program may commit in them, or leave them early."""

OVER_COLUMNS: Final = (
    Loop(("for value in batch.values",), record="inputs[value]"),
    Loop(("for _, value in zip(batch.keys, batch.values)",), record="inputs[value]"),
    Loop(("for index, _ in enumerate(batch.offsets)",), record="batch[index]"),
)
"""These are visible too. The list of a poll has no columns."""

WHOLE: Final = (
    Loop(EACH_RECORD, before=SEARCH),
    Loop(EACH_RECORD, after=SEARCH),
    Loop(("for record in sorted(batch, key=lambda record: record.key)",)),
    Loop(("for record in batch[:]",)),
    Loop(EACH_INDEX, record="batch[index]"),
    Loop(EACH_INDEX, before="next(iter(list(batch)))", record="batch[index]"),
)
"""These are right only if they run to their end before anything confirms the batch."""

LONE_PEEKS: Final = (
    Loop(("for _, record in zip(range(len(batch)), batch)",)),
    Loop(EACH_INDEX, before="next(iter(batch))", record="batch[index]"),
    Loop(EACH_INDEX, before="any(found.value >= 0 for found in batch)", record="batch[index]"),
)
"""These process every record, but look like a failure, because no iterator over the batch reaches its end."""
