"""SELECT … EMIT CHANGES for a caller: the query lives as long as its result is iterated over."""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NoReturn

from kafkalite import Store
from kafkalite.errors import UnsupportedError
from kafkalite.model import RowChange
from kafkalite.sql.database import Interruptible, connect
from kafkalite.sql.output import RowOutput
from kafkalite.sql.pipeline import Pipeline, log
from kafkalite.sql.plan import Plan, as_literals, current_time
from kafkalite.sql.statement import Parameters, Select
from kafkalite.sql.topics import AnyTopic

LATE_WARNING: Final = (
    "records that arrive after their window has closed are left out: to accept later records, give the window a longer "
    "GRACE PERIOD"
)


class StreamingQuery:
    """A SELECT with EMIT. It starts reading when its rows are iterated over."""

    is_endless = True
    types = ()

    def __init__(self, store: Store, select: Select, parameters: Parameters, handles: Sequence[AnyTopic]) -> None:
        database = connect()
        literals = as_literals(parameters)
        plan = Interruptible(database)(lambda: Plan(database, store, select, literals, current_time(), handles))
        plan.check_new()
        self._pipeline = Pipeline(database, plan, RowOutput(), {})
        self._limit = select.limit
        self.may_retract = plan.may_retract
        self.warnings: list[str] = []

    @property
    def columns(self) -> tuple[str, ...]:
        """The column names. Those of `SELECT *` are empty until its topics have records, and grow with new fields."""
        return self._pipeline.columns

    def rows(self) -> Iterator[RowChange]:
        """Yield the changes of the result as records arrive."""
        return islice(self._changes(), self._limit)

    def _changes(self) -> Iterator[RowChange]:
        """Yield changes forever. Warn once of late records."""
        pipeline = self._pipeline
        pipeline.start({}, {})
        while True:
            for step in pipeline.steps():
                if step.error is not None:
                    raise step.error
                if step.late is not None and not self.warnings:
                    self.warnings.append(LATE_WARNING)
                    log.warning("%s", LATE_WARNING)
                yield from step.changes
            # The state tracks its changes so that a persistent query can store them. This one stores nothing.
            pipeline.state.discard_changes()

    def table(self, table_format: str) -> NoReturn:
        """Raise `UnsupportedError`, because the result is unbounded."""
        refuse_table(table_format)


def refuse_table(table_format: str) -> NoReturn:
    """Raise the error for converting an endless result to a table."""
    raise UnsupportedError(
        f"a query with EMIT CHANGES does not end, so it has no {table_format} table: iterate over its rows"
    )
