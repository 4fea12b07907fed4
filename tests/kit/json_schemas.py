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
    """Return a random JSON value with at most `depth` levels of arrays and objects."""
    kind = random.choice(("scalar", "array", "object")) if depth else "scalar"
    if kind == "array":
        return [document(random, depth - 1) for _ in range(random.randrange(4))]
    if kind == "object":
        return {name: document(random, depth - 1) for name in random.sample((*NAMES, "c"), random.randrange(3))}
    return random.choice(SCALARS)


def _keyword(random: Random, depth: int) -> dict[str, Any]:
    """Return a random keyword with its value, or two that belong together. At depth 0, they have no subschemas."""

    def part(*, may_recurse: bool = False) -> Any:
        """Return a subschema, which with `may_recurse` can be a reference to the root."""
        if may_recurse and random.random() < 0.15:
            return {"$ref": "#"}
        if random.random() < 0.2:
            return random.random() < 0.5  # True and False are schemas too.
        return schema(random, depth - 1)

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

    if depth > 0:
        choices += nested
    make_keyword = random.choice(choices)
    return make_keyword()


def schema(random: Random, depth: int = 2) -> dict[str, Any]:
    """Return a random schema with at most `depth` levels of subschemas."""
    keywords: dict[str, Any] = {}
    for _ in range(random.randint(1, 3)):
        keywords.update(_keyword(random, depth))
    return keywords


def changed(random: Random, original: dict[str, Any]) -> dict[str, Any]:
    """Return a copy in which one subschema has gained, lost or changed a keyword, or has become a branch."""
    result = copy.deepcopy(original)
    target = random.choice(_subschemas(result))
    action = random.choice(("remove", "branch", "replace", "add"))

    if action == "remove":
        del target[random.choice(list(target))]
    elif action == "branch":
        branches = [dict(target), schema(random, 0)]
        target.clear()
        target[random.choice(("anyOf", "oneOf"))] = branches
    elif action == "replace":
        candidates = [_keyword(random, 1) for _ in range(20)]
        replacements = (candidate for candidate in candidates if candidate.keys() & target.keys())
        target.update(next(replacements, candidates[0]))
    else:
        target.update(_keyword(random, 1))
    return result


def _subschemas(root: dict[str, Any]) -> list[dict[str, Any]]:
    """Return a schema and all its subschemas, except the boolean ones."""
    subschemas = [root]
    for parent in subschemas:  # The loop also visits the subschemas that it appends.
        for keyword, value in parent.items():
            if keyword in ("enum", "dependentRequired"):
                continue  # Their objects are not schemas.

            if keyword in ("properties", "patternProperties", "dependentSchemas"):
                children = list(value.values())
            elif isinstance(value, list):
                children = value
            else:
                children = [value]
            subschemas += [child for child in children if isinstance(child, dict)]
    return subschemas


def valid_documents(random: Random, json_schema: Any, attempts: int = 40) -> list[Any]:
    """Generate `attempts` random documents, and return those that satisfy the schema."""
    validator = Draft202012Validator(json_schema)
    candidates = (document(random) for _ in range(attempts))
    return [candidate for candidate in candidates if validator.is_valid(candidate)]


def rejected(json_schema: Any, documents: list[Any]) -> list[Any]:
    """Return the documents that do not satisfy the schema."""
    validator = Draft202012Validator(json_schema)
    return [candidate for candidate in documents if not validator.is_valid(candidate)]
