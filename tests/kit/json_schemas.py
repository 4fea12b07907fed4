"""Random JSON Schemas, small changes to them, and documents, judged by the library `jsonschema`.

All of them draw on the same few names and values, so that random documents often satisfy random schemas.
"""

import copy
from collections.abc import Callable
from random import Random
from typing import Any

from jsonschema import Draft202012Validator

NAMES = ("a", "b", "ab")
SCALARS = (None, True, False, 0, 1, 2, 3, 4, -1, 0.5, 1.5, "", "a", "b", "ab", "abc")
TYPES = ("null", "boolean", "object", "array", "string", "integer", "number")
LIMITS = (
    *("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "minLength", "maxLength"),
    *("minItems", "maxItems", "minProperties", "maxProperties", "minContains", "maxContains"),
)


def document(random: Random, depth: int = 2) -> Any:
    kind = random.randrange(3) if depth else 0
    if kind == 1:
        return [document(random, depth - 1) for _ in range(random.randrange(4))]
    if kind == 2:
        return {name: document(random, depth - 1) for name in random.sample((*NAMES, "c"), random.randrange(3))}
    return random.choice(SCALARS)


def _keyword(random: Random, depth: int) -> dict[str, Any]:
    def part(*, may_recurse: bool = False) -> Any:
        if may_recurse and random.random() < 0.15:
            return {"$ref": "#"}
        return random.random() < 0.5 if random.random() < 0.2 else schema(random, depth - 1)

    def names() -> list[str]:
        return random.sample(NAMES, random.randint(1, 2))

    choices: list[Callable[[], dict[str, Any]]] = [
        lambda: {"type": random.choice(TYPES)},
        lambda: {"type": random.sample(TYPES, 2)},
        lambda: {"enum": [document(random, 1) for _ in range(random.randint(1, 3))]},
        lambda: {random.choice(LIMITS): random.randrange(4)},
        lambda: {"required": names()},
        lambda: random.choice([{"multipleOf": random.choice((0.5, 1, 2, 4))}, {"uniqueItems": True}]),
        lambda: {"pattern": random.choice(("^a", "b$"))},
        lambda: {"dependentRequired": {random.choice(NAMES): names()}},
    ]
    nested: list[Callable[[], dict[str, Any]]] = [
        lambda: {"properties": {name: part(may_recurse=True) for name in names()}},
        lambda: {"properties": {name: part() for name in names()}, "additionalProperties": False},
        lambda: {"patternProperties": {random.choice(("^a", "b$")): part()}},
        lambda: {random.choice(("additionalProperties", "items", "contains")): part(may_recurse=True)},
        lambda: {random.choice(("unevaluatedProperties", "unevaluatedItems", "propertyNames", "not")): part()},
        lambda: {random.choice(("anyOf", "oneOf")): [part() for _ in range(random.randint(1, 3))]},
        lambda: {random.choice(("allOf", "prefixItems")): [part() for _ in range(random.randint(1, 2))]},
        lambda: {"if": part(), random.choice(("then", "else")): part()},
        lambda: {"dependentSchemas": {random.choice(NAMES): part()}},
    ]
    return random.choice(choices + nested if depth > 0 else choices)()


def schema(random: Random, depth: int = 2) -> dict[str, Any]:
    return {name: value for _ in range(random.randint(1, 3)) for name, value in _keyword(random, depth).items()}


def changed(random: Random, original: dict[str, Any]) -> dict[str, Any]:
    """Return a copy in which one subschema has gained, lost or changed a keyword, or has become a branch."""
    result = copy.deepcopy(original)
    parts = [result]
    for each in parts:
        for keyword, value in each.items():
            if keyword in ("properties", "patternProperties", "dependentSchemas"):
                parts += [part for part in value.values() if isinstance(part, dict)]
            elif keyword not in ("enum", "dependentRequired"):
                parts += [part for part in (value if isinstance(value, list) else [value]) if isinstance(part, dict)]
    target, action = random.choice(parts), random.randrange(4)
    if action == 0:
        del target[random.choice(list(target))]
    elif action == 1:
        branches = [dict(target), schema(random, 0)]
        target.clear()
        target[random.choice(("anyOf", "oneOf"))] = branches
    else:
        candidates = [_keyword(random, 1) for _ in range(20 if action == 2 else 1)]
        target.update(next((each for each in candidates if each.keys() & target.keys()), candidates[0]))
    return result


def valid_documents(random: Random, of: Any, attempts: int = 40) -> list[Any]:
    return list(filter(Draft202012Validator(of).is_valid, (document(random) for _ in range(attempts))))


def rejected(by: Any, documents: list[Any]) -> list[Any]:
    validator = Draft202012Validator(by)
    return [each for each in documents if not validator.is_valid(each)]
