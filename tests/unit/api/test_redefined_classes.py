"""A notebook cell that runs again defines new classes with the old names."""

from typing import Any

import pytest

import kafkalite
from tests.conftest import OpenStore

CELL = """
import dataclasses, enum, typing, msgspec, pydantic
class Size(enum.Enum):
    SMALL = 1
{decorator}
class Line({base}):
    size: Size
{decorator}
class Order({base}):
    line: Line
@dataclasses.dataclass
class Other:
    pass
"""
KINDS = [("@dataclasses.dataclass", ""), ("", "pydantic.BaseModel"), ("", "msgspec.Struct"), ("", "typing.NamedTuple")]
USES = [
    ("Line", "Line(size=Size.SMALL)"),
    ("Size", "Size.SMALL"),
    ("list[Order]", "[Order(line=Line(size=Size.SMALL))]"),
    ("dict[str, Size]", "{'a': Size.SMALL}"),
    ("set[Size]", "{Size.SMALL}"),
    ("Line | Other", "Line(size=Size.SMALL)"),
]


@pytest.mark.parametrize(("decorator", "base"), KINDS)
def test_the_error_gives_advice_that_works(open_store: OpenStore, decorator: str, base: str) -> None:
    store = open_store(":memory:")
    old: dict[str, Any] = {"__name__": __name__}
    new = dict(old)
    for names in (old, new):
        exec(CELL.format(decorator=decorator, base=base), names)
    for number, (hint, expression) in enumerate(USES[: -1 if "Tuple" in base else None]):
        serdes = [kafkalite.json(eval(hint, names)) for names in (old, new)]
        stale, fresh = (store.topic(f"t{number}", key=serde, value=serde) for serde in serdes)
        before = eval(expression, old)
        after = eval(expression, new)
        with store.producer() as producer:
            producer.send(stale, before, key=before)
            for topic, key, value in ((stale, before, after), (stale, after, before), (fresh, after, before)):
                with pytest.raises(kafkalite.errors.SerializationError, match=r"defined again.*store\.topic"):
                    topic.append(value, key=key)
            producer.send(fresh, after, key=after)
        assert [(record.key, record.value) for record in fresh.read()] == [(after, after)] * 2
