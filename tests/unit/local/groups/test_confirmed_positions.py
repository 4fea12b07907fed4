"""A model check of the rule for committing offsets from member files, over every order of events.

A member records its confirmed positions in its own file, without a lock. Other members read that file under the WRITE
lock, and commit from it. The background thread commits its own member's positions only if that member has applied the
latest group epoch. Otherwise another member may have owned a partition in the meantime, and the position in the file
would be stale.

The model has two members, and two partitions with `END` records each. A step is one atomic action: either the work done
under the WRITE lock, or a single write to the file.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

END: Final = 2
MAX_EPOCHS: Final = 3
"""Nobody joins after so many changes of the group. (It holds with 5 as well, which takes some seconds.)"""
PARTITIONS: Final = (0, 1)
Pair = tuple[int, int]


def put(pair: tuple[int, int], at: int, value: int) -> Pair:
    return (value, pair[1]) if at == 0 else (pair[0], value)


@dataclass(frozen=True, slots=True)
class Member:
    """One member: what its file says, and what only its own thread knows."""

    is_there: bool = False
    is_alive: bool = False
    applied: int = -1
    """The epoch that it has applied; -1: none since it joined."""
    syncing: int = -1
    """The epoch that it is about to apply, when it has looked at the group; -1: it is not."""
    cells: Pair = (-1, -1)
    """The confirmed position of each partition that it has applied; -1: no cell."""
    in_flight: int = -1
    """The partition whose records it hands out."""
    is_out: bool = False
    """Whether a record is in the user's hand: the one at the cell's position."""


@dataclass(frozen=True, slots=True)
class World:
    """Two members and what the index says of their group."""

    members: tuple[Member, Member] = (Member(), Member())
    epoch: int = 0
    owners: Pair = (-1, -1)
    committed: Pair = (0, 0)
    confirmed: Pair = (0, 0)
    """Up to where somebody has confirmed each partition, ever."""
    movers: Pair = (-1, -1)
    """Who brought each partition to where it is: its last rightful user."""
    wrong: str = ""

    def with_member(self, name: int, **changes: object) -> "World":
        member = replace(self.members[name], **changes)  # type: ignore[arg-type]
        return replace(self, members=(member, self.members[1]) if name == 0 else (self.members[0], member))


def commit(world: World, name: int, partition: int, position: int) -> World:
    """Commit a position from a member's file, and judge it."""
    wrong = world.wrong
    if position > world.confirmed[partition]:
        wrong = f"{position} of {partition} is committed and was never confirmed"
    if position != world.committed[partition] and world.movers[partition] != name:
        wrong = f"member {name} takes {partition} from {world.committed[partition]} to {position}: another was there"
    return replace(world, committed=put(world.committed, partition, position), wrong=wrong)


def commit_forward(world: World, name: int, partition: int) -> World:
    """What a step does with a partition that it takes from a member: never back."""
    position = world.members[name].cells[partition]
    return commit(world, name, partition, position) if position > world.committed[partition] else world


def rebalance(world: World) -> World:
    """A step under WRITE: a new epoch, partitions spread over the members, those in flight left where they are."""
    there = [name for name in (0, 1) if world.members[name].is_there]
    world = replace(world, epoch=world.epoch + 1)
    for partition in PARTITIONS:
        owner = world.owners[partition]
        target = there[partition % len(there)] if there else -1
        if owner == target:
            continue
        if owner >= 0 and world.members[owner].is_there:
            if world.members[owner].in_flight == partition:
                continue
            world = commit_forward(world, owner, partition)
        world = replace(world, owners=put(world.owners, partition, target))
    return world


def remove(world: World, name: int) -> World:
    """Whoever finds the lock free commits what the file says, and removes the member."""
    for partition in PARTITIONS:
        if world.owners[partition] == name:
            world = replace(commit_forward(world, name, partition), owners=put(world.owners, partition, -1))
    return rebalance(world.with_member(name, is_there=False))


def apply(world: World, name: int) -> World:
    """The member's thread goes along with what it read: it gives up, takes over, and catches up with others."""
    member = world.members[name]
    cells = [-1, -1]
    for partition in PARTITIONS:
        if world.owners[partition] == name:
            cells[partition] = max(member.cells[partition], world.committed[partition])
    return world.with_member(name, cells=(cells[0], cells[1]), applied=member.syncing, syncing=-1)


def steps(world: World, name: int, *, has_rule: bool) -> Iterator[tuple[str, World]]:
    """All that may happen next to one member."""
    member = world.members[name]
    if not member.is_there:
        if world.epoch < MAX_EPOCHS:
            yield "joins", rebalance(world.with_member(name, **joined()))
        return
    if not member.is_alive:
        yield "is removed", remove(world, name)
        return
    yield "is killed", world.with_member(name, is_alive=False)
    if not has_rule or member.applied == world.epoch:
        after = world
        for partition in PARTITIONS:
            if member.cells[partition] >= 0:
                after = commit(after, name, partition, member.cells[partition])
        yield "has its positions committed", after
    yield from own_steps(world, name)


def joined() -> dict[str, object]:
    fresh = Member(is_there=True, is_alive=True)
    return {name: getattr(fresh, name) for name in Member.__slots__}


def own_steps(world: World, name: int) -> Iterator[tuple[str, World]]:
    """What the member's own thread does next."""
    member = world.members[name]
    if member.syncing >= 0:
        yield "applies", apply(world, name)
    elif member.is_out:
        yield "asks for more", confirmed(world, name)
    elif member.in_flight >= 0:
        if member.applied == world.epoch and member.cells[member.in_flight] < END:
            yield "hands out", handed_out(world, name)
        else:
            yield "has none in flight", world.with_member(name, in_flight=-1)
    elif member.applied != world.epoch:
        yield "looks at the group", world.with_member(name, syncing=world.epoch)
    else:
        for partition in PARTITIONS:
            if 0 <= member.cells[partition] < END:
                yield f"begins {partition}", world.with_member(name, in_flight=partition)


def handed_out(world: World, name: int) -> World:
    member = world.members[name]
    position = member.cells[member.in_flight]
    wrong = world.wrong
    if position < world.confirmed[member.in_flight]:
        wrong = f"{position} of {member.in_flight} is handed out again, and was confirmed"
    return replace(world.with_member(name, is_out=True), wrong=wrong)


def confirmed(world: World, name: int) -> World:
    """The next record of a run goes out without a look at the epoch, until the background thread cuts the run."""
    member = world.members[name]
    partition = world.members[name].in_flight
    position = member.cells[partition] + 1
    is_out = position < END
    return replace(
        world.with_member(name, cells=put(member.cells, partition, position), is_out=is_out),
        confirmed=put(world.confirmed, partition, max(world.confirmed[partition], position)),
        movers=put(world.movers, partition, name),
    )


def first_wrong(*, has_rule: bool) -> tuple[str, list[str]] | None:
    """Go through all worlds, the nearest first; what went wrong, and how it came to that."""
    paths: dict[World, tuple[World | None, str]] = {World(): (None, "")}
    todo = [World()]
    for world in todo:
        for name in (0, 1):
            for what, after in steps(world, name, has_rule=has_rule):
                if after in paths:
                    continue
                paths[after] = world, f"{'AB'[name]} {what}"
                if after.wrong:
                    return after.wrong, history(paths, after)
                todo.append(after)
    return None


def history(paths: dict[World, tuple[World | None, str]], world: World) -> list[str]:
    said: list[str] = []
    at: World | None = world
    while at is not None:
        at, what = paths[at]
        said.insert(0, what)
    return said[1:]


def test_no_record_is_skipped_or_repeated_and_no_offset_rewound() -> None:
    assert first_wrong(has_rule=True) is None


def test_without_the_rule_an_offset_is_rewound() -> None:
    counterexample = first_wrong(has_rule=False)
    assert counterexample is not None
    assert "another was there" in counterexample[0]
