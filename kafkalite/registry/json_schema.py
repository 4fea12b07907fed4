"""Checks whether one JSON Schema accepts every document that another accepts.

The check is a proof: each constraint of the reader must follow from the constraints of the writer, the premises. If no
rule shows that, the premises are split into cases: the branches of an `anyOf` or a `oneOf`, the values of an `enum`, or
the types. What cannot be proved is reported as a difference, with the constraint that failed.

The *goal* is the reader's constraint that is being proved. A *choice* is an `anyOf` or a `oneOf`. A *problem* is the
text that says why a proof failed: a path in the schema, a colon, and a reason. It is None if the proof succeeded.

Schemas may be recursive, so a *lemma*, a statement about subschemas, is assumed while it is being proved. That is
sound, because a lemma can recur only for a part of the document.
"""

import math
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from fractions import Fraction
from functools import lru_cache
from typing import Final

from kafkalite.registry.json_constraints import (
    ANYTHING,
    NON_INTEGER,
    NOTHING,
    SIZES,
    TYPES,
    Constraint,
    JsonValue,
    Limit,
    SchemaNode,
    json_value,
    matcher,
)
from kafkalite.runtime.noop import never

MAX_STEPS: Final = 200_000
"""The maximum number of lemmas in a proof."""

Premises = tuple[Constraint, ...]

_NUMBERS: Final = frozenset(("integer", NON_INTEGER))
_APPLIES_TO: Final = {
    **dict.fromkeys(("minimum", "maximum", "multipleOf"), _NUMBERS),
    **{side + size: frozenset([kind]) for side in ("min", "max") for size, kind in SIZES.items()},
    **dict.fromkeys(("properties", "required", "propertyNames", "dependencies"), frozenset(["object"])),
    **dict.fromkeys(("items", "additionalItems", "contains", "uniqueItems"), frozenset(["array"])),
    "pattern": frozenset(["string"]),
}
_LIMITS: Final = (("minimum", "maximum"), *((f"min{size}", f"max{size}") for size in SIZES))
_ONLY: Final = {kind: Constraint("type", frozenset([kind])) for kind in TYPES}
_FINITE: Final = {"null": {json_value(None)}, "boolean": {json_value(True), json_value(False)}}
"""All values of the types that have only a few."""
_UNLISTED_PROPERTY: Final = (
    ": the other schema does not list this property and allows additional ones, so its documents may have any value "
    'there. Set "additionalProperties": false in every version (in Pydantic, extra="forbid"). If no document has such '
    "a value, register this version with the compatibility level NONE"
)


class _UndecidedError(Exception):
    """The comparison cannot continue."""


def difference(reader: SchemaNode, writer: SchemaNode, is_timed_out: Callable[[], bool] = never) -> str | None:
    """Explain why the reader's schema may reject a document that the writer's accepts, or return None."""
    try:
        problem = _Proof(is_timed_out).accepts(reader, _flatten([writer]))
    except _UndecidedError as error:
        return str(error)
    except RecursionError:
        return "the schemas are nested too deeply to be compared"
    return _at("#", problem)


class _Proof:
    """Each method returns None if its lemma holds, and otherwise a relative path and the reason."""

    def __init__(self, is_timed_out: Callable[[], bool]) -> None:
        self._is_timed_out = is_timed_out
        self._steps = 0
        self._assumed: dict[Hashable, None] = {}
        """The lemmas that are proved or being proved, as an ordered set, so that the latest can be withdrawn."""
        self._refuted: dict[Hashable, str] = {}
        """The problem of each lemma that has failed."""

    def _step(self) -> None:
        self._steps += 1
        if self._steps > MAX_STEPS or self._is_timed_out():
            raise _UndecidedError("the schemas are too large to be compared")

    def _prove_once(self, lemma: Hashable, problems: Iterator[str | None]) -> str | None:
        """Prove a lemma once. If it fails, so may everything that was proved while it was assumed."""
        self._step()
        if lemma in self._assumed or lemma in self._refuted:
            return self._refuted.get(lemma)

        count = len(self._assumed)
        self._assumed[lemma] = None
        if problem := _first(problems):
            self._refuted[lemma] = problem
            while len(self._assumed) > count:
                self._assumed.popitem()
        return problem

    def accepts(self, reader: SchemaNode, premises: Premises) -> str | None:
        """Prove that the reader accepts every value that satisfies the premises."""
        return self._prove_once((reader, premises), (self._follows(goal, premises) for goal in _flatten([reader])))

    def _is_same(self, first: Constraint, second: Constraint) -> bool:
        if (first.keyword, len(first.nodes), first.value) != (second.keyword, len(second.nodes), second.value):
            return False
        return all(map(self._is_same_node, first.nodes, second.nodes, strict=False))

    def _is_same_node(self, first: SchemaNode, second: SchemaNode) -> bool:
        return self._prove_once((first, second), self._differences(first, second)) is None

    def _differences(self, first: SchemaNode, second: SchemaNode) -> Iterator[str]:
        if (first is ANYTHING) != (second is ANYTHING) or len(first.constraints) != len(second.constraints):
            yield "they differ"
        elif not all(map(self._is_same, first.constraints, second.constraints, strict=False)):
            yield "a constraint differs"

    def _follows(self, goal: Constraint, premises: Premises) -> str | None:
        """Prove that every value that satisfies the premises satisfies the goal."""
        self._step()
        types = _types(premises)
        if types.isdisjoint(_APPLIES_TO.get(goal.keyword, TYPES)):
            return None
        if any(self._is_same(goal, premise) for premise in _having(premises, goal.keyword)):
            return None

        problem = self._apply_rule(goal, premises, types)
        if problem is None or self._lacks_property(premises, types):
            return None
        if goal in NOTHING.constraints and self._is_negated(premises):
            return None

        # No rule proves the goal, so it must follow in each case of the premises.
        if goal.keyword in ("anyOf", "oneOf"):
            choices = _having(premises, goal.keyword)
            if choices:
                return _first(self._follows(goal, case) for case in self._changed_cases(goal, choices[0], premises))
        cases = _cases(premises, types, by_type=goal.keyword in ("anyOf", "oneOf", "not", "if"))
        if cases is None:
            return problem
        return _first(self._follows(goal, case) for case in cases)

    def _changed_cases(self, goal: Constraint, choice: Constraint, premises: Premises) -> Iterator[Premises]:
        """Split on a choice, but omit the branches that the reader's choice has too, unless a new one may overlap."""
        added = list(goal.nodes)
        kept = set()
        for index, node in enumerate(choice.nodes):
            twin = next((branch for branch in added if self._is_same_node(branch, node)), None)
            if twin is not None:
                added.remove(twin)
                kept.add(index)

        for index in range(len(choice.nodes)):
            case = _case(premises, choice, index)
            needs_proof = index not in kept
            if not needs_proof and goal.keyword == "oneOf":
                needs_proof = not all(self._excludes(branch, case) for branch in added)
            if needs_proof:
                yield case

    def _lacks_property(self, premises: Premises, types: frozenset[str]) -> bool:
        """Return whether the premises require a property that they also forbid."""
        return types == {"object"} and any(
            self.accepts(NOTHING, _property_premises(premises, name)) is None for name in sorted(_required(premises))
        )

    def _is_negated(self, premises: Premises) -> bool:
        """Return whether the premises imply a schema that one of them negates."""
        others = tuple(premise for premise in premises if premise.keyword != "not")
        negated = (node for negation in _having(premises, "not") for node in negation.nodes)
        return any(self.accepts(node, others) is None for node in negated)

    def _excludes(self, node: SchemaNode, premises: Premises) -> bool:
        """Return whether no value satisfies both the node and the premises."""
        return self.accepts(NOTHING, _with(premises, node)) is None

    def _apply_rule(self, goal: Constraint, premises: Premises, types: frozenset[str]) -> str | None:
        """Prove the goal by the rule for its keyword, without splitting into cases. `types` are those possible."""
        match goal.keyword:
            case "type":
                rejected = " or ".join(sorted(types - goal.value))
                if not rejected:
                    return None
                if not goal.value:
                    return ": no value is allowed"
                return f": the type {rejected} is rejected"
            case "required":
                missing = goal.value - _required(premises)
                return f": the property {min(missing)!r} is required" if missing else None
            case "properties":
                return _first(self._property_problems(goal, premises))
            case "items":
                return _first(self._item_problems(goal, premises))
            case "anyOf" | "oneOf":
                return self._choose_branch(goal, premises)

        holds = self._holds(goal, premises) if goal.nodes else _value_rule(goal, premises, types)
        return None if holds else f": {goal.keyword} may reject documents that were valid"

    def _holds(self, goal: Constraint, premises: Premises) -> bool:
        """Return whether a constraint with subschemas follows from the premises."""
        node = goal.nodes[0]
        similar = _having(premises, goal.keyword)
        match goal.keyword:
            case "not":
                return self._excludes(node, premises)
            case "if":
                if any(self._is_wider_conditional(goal, premise) for premise in similar):
                    return True
                return self._holds_in_both_branches(goal, premises)
            case "propertyNames":
                name_premises = (_ONLY["string"], *_flatten(premise.nodes[0] for premise in similar))
                return not self.accepts(node, name_premises)
            case "dependencies" | "additionalItems":
                written = _flatten(premise.nodes[0] for premise in similar if premise.value == goal.value)
                return not self.accepts(node, written)
            case "contains":
                return any(self._is_wider_count(goal, premise) for premise in similar)
        return False

    def _holds_in_both_branches(self, goal: Constraint, premises: Premises) -> bool:
        """Return whether `then` follows where the condition holds, and either `else` or the condition always does."""
        condition, then, otherwise = goal.nodes
        if self.accepts(then, _with(premises, condition)) is not None:
            return False
        return self.accepts(otherwise, premises) is None or self.accepts(condition, premises) is None

    def _is_subset(self, inner: SchemaNode, outer: SchemaNode) -> bool:
        return self.accepts(outer, _flatten([inner])) is None

    def _is_wider_conditional(self, goal: Constraint, premise: Constraint) -> bool:
        """Return whether the goal's `if` equals the premise's, and its `then` and `else` accept at least as much."""
        return self._is_subset(goal.nodes[0], premise.nodes[0]) and all(
            map(self._is_subset, premise.nodes, goal.nodes, strict=False)
        )

    def _is_wider_count(self, goal: Constraint, premise: Constraint) -> bool:
        """Return whether a `contains` goal follows from a `contains` premise."""
        minimum, maximum = goal.value
        (node,) = goal.nodes
        (written,) = premise.nodes
        if minimum > premise.value[0] or maximum < premise.value[1]:
            return False
        return self._is_subset(written, node) and (maximum == math.inf or self._is_subset(node, written))

    def _choose_branch(self, goal: Constraint, premises: Premises) -> str | None:
        """Prove that a branch of a choice accepts the premises, and for `oneOf`, that no other one does."""
        problems = []
        for index, branch in enumerate(goal.nodes):
            if problem := self.accepts(branch, premises):
                problems.append(f"/{goal.keyword}/{index}{problem}")
                continue
            if goal.keyword == "oneOf":
                for other, rival in enumerate(goal.nodes):
                    if other != index and not self._excludes(rival, premises):
                        return f": a document may match both branches {index} and {other} of oneOf"
            return None

        deepest = max(problems, key=lambda problem: problem.count("/"), default=":")
        if deepest.endswith("accepts it)"):  # a nested choice has already added the remark
            return deepest
        return f"{deepest} (no branch of {goal.keyword} accepts it)"

    def _property_problems(self, goal: Constraint, premises: Premises) -> Iterator[str | None]:
        """Yield the outcomes of the proofs that a `properties` goal needs: for names, patterns and the rest."""
        written = _having(premises, "properties")
        for name in sorted({name for constraint in (goal, *written) for name in constraint.value[0]}):
            self._step()
            property_premises = _property_premises(premises, name)
            is_listed = any(name in constraint.value[0] for constraint in written)
            for node in _property_nodes(goal, name):
                problem = self.accepts(node, property_premises)
                if problem and not is_listed and not property_premises:
                    # Whichever constraint failed, the cause is that the writer's schema says nothing about the name.
                    problem = _UNLISTED_PROPERTY
                yield _at(f"/properties/{name}", problem)

        # A property that no schema names matches a pattern, or is an additional one.
        patterns = _patterns(goal)
        for pattern, node in [*patterns.items(), (None, goal.nodes[-1])]:
            problems = []
            for premise in written:
                candidates = _candidates(premise, pattern, patterns)
                problems.append(_first(self.accepts(node, _flatten([candidate])) for candidate in candidates))
            if not written:
                problems.append(self.accepts(node, ()))
            if all(problems):  # one premise without a problem is enough
                path = "/additionalProperties" if pattern is None else f"/patternProperties/{pattern}"
                yield _at(path, problems[0])

    def _item_problems(self, goal: Constraint, premises: Premises) -> Iterator[str | None]:
        """Yield the outcome of the proof for each array position of an `items` goal that the premises allow."""
        written = _having(premises, "items")
        constraints = (goal, *written)
        count = max(len(constraint.nodes) for constraint in constraints)
        max_items = _upper_limit(premises, "maxItems").number
        for index in range(int(min(count, max_items))):
            # The last node of a constraint applies to all remaining items.
            reader, *writers = (constraint.nodes[min(index, len(constraint.nodes) - 1)] for constraint in constraints)
            path = "/items" if index == count - 1 else f"/items/{index}"
            yield _at(path, self.accepts(reader, _flatten(writers)))


def _first(problems: Iterable[str | None]) -> str | None:
    return next(filter(None, problems), None)


def _at(path: str, problem: str | None) -> str | None:
    return path + problem if problem else None


# Premises


def _flatten(nodes: Iterable[SchemaNode]) -> Premises:
    """Return the constraints of these nodes, with `allOf` and references replaced by their contents."""
    constraints = []
    pending = list(nodes)
    seen = set(pending)
    for node in pending:  # the list grows while the loop runs
        for constraint in node.constraints:
            if constraint.keyword == "allOf":
                pending += [part for part in constraint.nodes if part not in seen]
                seen.update(constraint.nodes)
            else:
                constraints.append(constraint)
    return tuple(dict.fromkeys(constraints))


def _with(premises: Premises, node: SchemaNode) -> Premises:
    return tuple(dict.fromkeys((*premises, *_flatten([node]))))


def _having(premises: Premises, keyword: str) -> list[Constraint]:
    return [premise for premise in premises if premise.keyword == keyword]


def _required(premises: Premises) -> set[str]:
    return {name for premise in _having(premises, "required") for name in premise.value}


def _values(premises: Premises) -> frozenset[JsonValue] | None:
    """Return the only values that are allowed, if the premises list them."""
    sets = [premise.value for premise in _having(premises, "enum")]
    return frozenset.intersection(*sets) if sets else None


def _lower_limit(premises: Premises, keyword: str) -> Limit:
    """Return the tightest limit that the premises have for a keyword such as `minimum` or `minLength`."""
    limits: list[Limit] = [premise.value for premise in _having(premises, keyword)]
    loosest = Limit(-math.inf) if keyword == "minimum" else Limit(Fraction(0))  # A size is never negative.
    return max(limits, key=lambda limit: (limit.number, limit.is_exclusive), default=loosest)


def _upper_limit(premises: Premises, keyword: str) -> Limit:
    """Return the tightest limit that the premises have for a keyword such as `maximum` or `maxLength`."""
    limits: list[Limit] = [premise.value for premise in _having(premises, keyword)]
    return min(limits, key=lambda limit: (limit.number, not limit.is_exclusive), default=Limit(math.inf))


def _types(premises: Premises) -> frozenset[str]:
    """Return the types that a value can have."""
    types = TYPES.intersection(*(premise.value for premise in _having(premises, "type")))
    values = _values(premises)
    if values is not None:
        types &= {value.kind for value in values}

    # No value has a type whose limits contradict each other.
    keywords = {premise.keyword for premise in premises}
    for lower, upper in _LIMITS:
        if lower in keywords and upper in keywords:
            low = _lower_limit(premises, lower)
            high = _upper_limit(premises, upper)
            is_exclusive = low.is_exclusive or high.is_exclusive
            if low.number > high.number or (low.number == high.number and is_exclusive):
                types -= _APPLIES_TO[lower]
    return types


def _cases(premises: Premises, types: frozenset[str], *, by_type: bool) -> Iterable[Premises] | None:
    """Split the premises into cases that together cover them, or return None if that is not possible."""
    choices = (*_having(premises, "anyOf"), *_having(premises, "oneOf"))
    if choices:
        return (_case(premises, choices[0], index) for index in range(len(choices[0].nodes)))

    values = _values(premises)
    if values is not None and not _having(premises, "value"):
        others = tuple(premise for premise in premises if premise.keyword != "enum")
        return (_with(others, _exactly(value)) for value in sorted(values, key=repr))

    if by_type and len(types) > 1:
        return ((*premises, _ONLY[kind]) for kind in sorted(types))
    return None


def _case(premises: Premises, choice: Constraint, index: int) -> Premises:
    """Replace a choice with one of its branches. For a `oneOf`, no other branch matches."""
    case = _with(tuple(premise for premise in premises if premise is not choice), choice.nodes[index])
    return (*case, _negation(choice, index)) if choice.keyword == "oneOf" else case


@lru_cache(maxsize=1024)
def _negation(choice: Constraint, index: int) -> Constraint:
    """Negate the other branches. The cache lets a recursive proof recognize its lemmas."""
    return Constraint("not", None, choice.nodes[:index] + choice.nodes[index + 1 :])


def _exactly(value: JsonValue) -> SchemaNode:
    """Return constraints that describe one value."""
    kind, content = value
    # The keyword "value" marks premises that are already split by value.
    constraints = [Constraint("value"), Constraint("enum", frozenset([value]))]
    if kind in _NUMBERS:
        constraints += [Constraint(keyword, Limit(content)) for keyword in ("minimum", "maximum")]
        constraints.append(Constraint("multipleOf", content))
    for size, sized_kind in SIZES.items():
        if sized_kind == kind:
            constraints += [Constraint(side + size, Limit(Fraction(len(content)))) for side in ("min", "max")]
    if kind == "array":
        constraints.append(Constraint("items", None, (*map(_exactly, content), NOTHING)))
    if kind == "object":
        positions = {name: index for index, (name, _) in enumerate(content)}
        nodes = (*(_exactly(part) for _, part in content), NOTHING)
        constraints += [Constraint("properties", (positions, ()), nodes), Constraint("required", frozenset(positions))]
    return SchemaNode(constraints)


# Constraints without subschemas


def _value_rule(goal: Constraint, premises: Premises, types: frozenset[str]) -> bool:
    """Return whether a constraint without subschemas follows from the premises, which allow only these types."""
    only_integers = NON_INTEGER not in types
    match goal.keyword:
        case "enum":
            return _implies_enum(premises, goal.value, types)
        case "multipleOf":
            return _implies_multiple(premises, goal.value, only_integers=only_integers)
        case "pattern":
            return _implies_pattern(premises, goal.value)
        case "uniqueItems":
            return _upper_limit(premises, "maxItems").number <= 1
        case keyword if keyword.startswith("min"):
            return _implies_minimum(_lower_limit(premises, keyword), goal.value, only_integers=only_integers)
        case keyword if keyword.startswith("max"):
            return _implies_maximum(_upper_limit(premises, keyword), goal.value, only_integers=only_integers)
    return False


def _implies_enum(premises: Premises, accepted: frozenset[JsonValue], types: frozenset[str]) -> bool:
    """Return whether the values that the premises allow can be listed, and are all accepted."""
    values = _values(premises)
    if values is None:
        return all(kind in _FINITE and _FINITE[kind] <= accepted for kind in types)
    return all(value in accepted for value in values if value.kind in types)


def _implies_multiple(premises: Premises, divisor: Fraction, *, only_integers: bool) -> bool:
    """Return whether every number that the premises allow is a multiple of `divisor`."""
    factors = [premise.value for premise in _having(premises, "multipleOf")]
    if only_integers:
        factors.append(Fraction(1))
    return any(factor % divisor == 0 for factor in factors)


def _implies_pattern(premises: Premises, pattern: str) -> bool:
    """Return whether the premises allow a single string, which matches. `_cases` splits an `enum` of several."""
    values = _values(premises)
    if values is None or len(values) != 1:
        return False
    (value,) = values
    return _matches(pattern, value.content)


def _implies_minimum(known: Limit, goal: Limit, *, only_integers: bool) -> bool:
    """Return whether every number that one lower limit allows is also allowed by the goal."""
    if known.number == -math.inf:
        return False
    if only_integers:
        return _least_integer(known) >= _least_integer(goal)
    if known.number == goal.number:
        return known.is_exclusive or not goal.is_exclusive
    return known.number > goal.number


def _implies_maximum(known: Limit, goal: Limit, *, only_integers: bool) -> bool:
    """Return whether every number that one upper limit allows is also allowed by the goal."""
    if known.number == math.inf:
        return False
    if only_integers:
        return _greatest_integer(known) <= _greatest_integer(goal)
    if known.number == goal.number:
        return known.is_exclusive or not goal.is_exclusive
    return known.number < goal.number


def _least_integer(lower: Limit) -> int:
    return math.floor(lower.number) + 1 if lower.is_exclusive else math.ceil(lower.number)


def _greatest_integer(upper: Limit) -> int:
    return math.ceil(upper.number) - 1 if upper.is_exclusive else math.floor(upper.number)


# Properties


def _matches(pattern: str, text: str) -> bool:
    try:
        return bool(matcher(pattern).is_valid(text))
    except ValueError:
        raise _UndecidedError(f"cannot determine in linear time whether {pattern!r} matches {text!r}") from None


def _patterns(constraint: Constraint) -> dict[str, SchemaNode]:
    names, patterns = constraint.value
    return dict(zip(patterns, constraint.nodes[len(names) : -1], strict=True))


def _property_nodes(constraint: Constraint, name: str) -> Sequence[SchemaNode]:
    """Return the subschemas that apply to a property."""
    positions = constraint.value[0]
    nodes = [constraint.nodes[positions[name]]] if name in positions else []
    nodes += [node for pattern, node in _patterns(constraint).items() if _matches(pattern, name)]
    return nodes or constraint.nodes[-1:]


def _property_premises(premises: Premises, name: str) -> Premises:
    return _flatten(node for premise in _having(premises, "properties") for node in _property_nodes(premise, name))


def _candidates(premise: Constraint, pattern: str | None, excluded: Iterable[str]) -> list[SchemaNode]:
    """Return subschemas of which one applies to an unnamed property that matches a pattern, or none of `excluded`."""
    patterns = _patterns(premise)
    if pattern in patterns:
        return [patterns[pattern]]
    nodes = [node for written, node in patterns.items() if pattern is not None or written not in excluded]
    return [*nodes, premise.nodes[-1]]
