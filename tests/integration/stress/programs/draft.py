"""What the parts of the generator share: lines of source, the random choices, and the facts about one program."""

import random
from collections.abc import Sequence
from enum import StrEnum, auto
from typing import Final, TypeVar

T = TypeVar("T")
Lines = list[str]

POINT: Final = "point()"
AN_HOUR_MS: Final = 3_600_000


class Feature(StrEnum):
    """Something that a program does. Tests select programs by their features."""

    BREAK = auto()
    CAUGHT_EXCEPTION = auto()
    COLUMNS = auto()
    BATCHES = auto()
    LONE_PEEK = auto()
    SINGLE_POLL = auto()
    JOB_QUEUE = auto()
    EXACTLY_ONCE = auto()
    SLOW_RECORD = auto()
    READ_AFTER_SEND = auto()
    TWO_PRODUCERS = auto()
    FAILING_FLUSH = auto()
    CONFLICTING_SCAN = auto()
    TRANSACTION_IN_GENERATOR = auto()
    AUTOCOMMIT_IN_GENERATOR = auto()
    STREAM = auto()
    LOSS_AT_EXIT = auto()
    DAEMON = auto()


def features_of(api: str) -> set[Feature]:
    """Return the features that "blocking" or "asyncio" programs can have."""
    if api == "asyncio":
        return set(Feature) - {Feature.STREAM, Feature.LOSS_AT_EXIT, Feature.DAEMON}
    return set(Feature)


class Draft:
    """A program that is being generated. Each part adds the facts that the runner needs about its lines."""

    def __init__(self, rng: random.Random, *, is_asyncio: bool, is_served: bool) -> None:
        self.rng = rng
        self.is_asyncio = is_asyncio
        self.is_served = is_served
        self.features: set[Feature] = set()
        self.group_kind: str | None = None
        """The method of the store that creates the program's group, if it has one."""
        self.repeats_batches = False
        """Whether the rules let the group repeat more than the record at which a loop was left."""

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def choose(self, options: Sequence[T]) -> T:
        return self.rng.choice(options)

    def sometimes(self, *lines: str) -> Lines:
        return list(lines) if self.chance(0.3) else []


def block(header: str, *body: str) -> Lines:
    return [f"{header}:", *(f"    {line}" for line in body)]


def refused(*mistake: str) -> Lines:
    return block("with model.raises(TransactionStateError)", *mistake)


def transaction(*body: str, group: str = "") -> Lines:
    return block("with model.transaction()", *block(f"async with store.transaction({group}) as tx", *body))
