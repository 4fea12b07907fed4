"""Events with a renamed field, and one of a newer release."""

from dataclasses import dataclass
from typing import Any, NamedTuple

OLD = b'{"type":"Deposited","sum":5}'
NEWER = b'{"type":"Frozen","days":3}'


@dataclass
class Deposited:
    amount: int


@dataclass
class Withdrawn:
    amount: int


class Unknown(NamedTuple):
    name: str
    fields: dict[str, Any]


def rename_sum(event: dict[str, Any]) -> dict[str, Any]:
    if "sum" in event:
        event["amount"] = event.pop("sum")
    return event
