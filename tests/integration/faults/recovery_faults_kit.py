"""What a crash can leave behind, and faults during the recovery from it."""

from collections.abc import Callable

import pytest

from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.storage.journal.place import resolve
from tests.integration.faults.errors_kit import SAMPLED_FROM
from tests.integration.faults.operations import append_over_partitions, fill, roll
from tests.integration.faults.steps_kit import thinning
from tests.integration.faults.world import World, another_boot, is_clear
from tests.kit.faults import INDEX_COMMIT, Crash, Injector, Kind, torn
from tests.kit.ledger import LEDGER
from tests.unit.storage.kit import batch, where

STRIDE = 7
"""The second fault is at step 1, 8, 15, … of the second recovery, shifted by one for each step of the first."""


def leave_torn_tail(world: World) -> None:
    """A frame of which the last part never reached the disk lies after the journal's end."""
    positions = engine_of(world.store).index.positions()
    frame_bytes = engine_of(world.store).journal.read(positions.tail - 64, 64)
    file, byte = where(world.path, positions.tail)
    world.crash()
    with file.open("r+b") as stream:
        stream.seek(byte)
        stream.write(b"klframe?" + frame_bytes)


def leave_no_index(world: World) -> None:
    world.crash()
    resolve(world.path).index.unlink()


def leave_a_roll(world: World) -> None:
    """The last commit went over into another segment."""
    fill(world, prepared=True)
    roll(world)
    world.crash()


def leave_closed_without_index(world: World) -> None:
    world.close()
    resolve(world.path).index.unlink()


def leave_torn_commit(world: World) -> None:
    """Of a commit of several frames the first half reached the journal."""
    with Injector(torn(), 1), pytest.raises(Crash):
        append_over_partitions(world)
    world.crash()


def leave_stale_frames(world: World) -> None:
    """A commit of two frames was never finished, and a shorter one stands where its first frame stood."""
    state = world.topic._state
    first, second = world.notes.values(2)
    pair = [Append(state.log_ids[number], batch(value), state) for number, value in enumerate((first, second))]
    kind = Kind("before the index", {INDEX_COMMIT}.__contains__, is_crash=True)
    with Injector(kind, 1), pytest.raises(Crash):
        engine_of(world.store).append(pair)
    world.crash()
    world.open()
    (value,) = world.notes.values(1)
    done = engine_of(world.store).append([Append(state.log_ids[0], batch(value), world.topic._state)])
    world.notes.acknowledge(0, done.offsets[0], value)
    world.crash()


DAMAGES = {
    "torn commit": leave_torn_commit,
    "stale frames": leave_stale_frames,
    "torn tail": leave_torn_tail,
    "no index": leave_no_index,
    "roll": leave_a_roll,
    "closed, no index": leave_closed_without_index,
}
Damage = Callable[[World], None]


def stricken(world: World, kind: Kind, at: int) -> str | None:
    """Open the store under a fault; the step that was struck, if any."""
    with Injector(kind, at) as fault:
        try:
            world.open()
            world.tasks.run()
        except Crash:
            assert fault.struck
        except Exception as error:
            if fault.struck is None or not is_clear(error):
                raise
    return fault.struck


def sweep(world: World, leave: Damage, kinds: tuple[Kind, Kind], name: str, monkeypatch: pytest.MonkeyPatch) -> int:
    """A fault at step 1, 2, … of recovery, another in the recovery after it; how many pairs there were."""
    first, second = kinds
    count = 0
    for at in thinning(SAMPLED_FROM):
        world.ensure_open()
        append_over_partitions(world)
        leave(world)
        another_boot(monkeypatch)

        step = stricken(world, first, at)
        if step is None:
            break
        LEDGER.fault(name, f"{at} {step}", first.name)
        world.crash()

        again = 1 + at % STRIDE
        deeper = stricken(world, second, again)
        if deeper is not None:
            LEDGER.fault(name, f"{at} {step}, then {again} {deeper}", f"{first.name}, then {second.name}")
        world.crash()

        world.verify_store()
        world.renew()
        count += 1
    return count
