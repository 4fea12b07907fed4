"""Makes the disk fail at each fault point of an operation, and checks the store afterward."""

from kafkalite.api.store import engine_of
from kafkalite.storage.journal import segment
from tests.integration.faults.operations import Work, change_durability
from tests.integration.faults.steps_kit import thinning
from tests.integration.faults.world import World, is_clear
from tests.kit.faults import Dirt, Injector, Kind, short
from tests.kit.ledger import LEDGER
from tests.unit.storage.kit import where

SAMPLED_FROM = 8
"""Up to here every step; beyond, the looks of a scan among them, further and further apart."""


def suffer(world: World, work: Work, kind: Kind, at: int, dirt: Dirt) -> tuple[Injector, BaseException | None]:
    """Do the work under a fault; what it raised."""
    raised: BaseException | None = None
    with Injector(kind, at, dirt) as fault:
        try:
            work.act(world)
            world.tasks.run()
        except Exception as error:
            raised = error
    return fault, raised


def sweep(world: World, work: Work, kind: Kind, name: str) -> int:
    """Fail at step 1, 2, … until the work runs through; how many faults there were."""
    dirt = Dirt()
    count = 0
    for at in thinning(SAMPLED_FROM):
        work.prepare(world)
        fault, raised = suffer(world, work, kind, at, dirt)
        if fault.struck is None:
            assert raised is None, raised
            break

        LEDGER.fault(name, f"{at} {fault.struck}", kind.name)
        assert work.act is change_durability or not is_early(world)
        assert raised is None or is_clear(raised), (fault.struck, raised)
        assert kind.code or raised is None, f"a short write is not an error, and was one: {raised!r}"

        continue_using(world, work, dirt)
        if at % 2:
            world.close()
        else:
            world.crash()
        world.verify_store()

        world.renew()
        count += 1
    return count


def continue_using(world: World, work: Work, dirt: Dirt) -> None:
    """The fault is lifted: the same engine, if there is one, does the work again, and everything is there."""
    with Injector(short(lasting=False), 0, dirt):
        work.act(world)
        world.tasks.run()
        world.ensure_open()
        world.store.flush()
        assert unsafe(world, dirt) == []
    world.verify_store(check=False)


def unsafe(world: World, dirt: Dirt) -> list[str]:
    """Ranges of the journal, said to be durable, that are not on the disk."""
    durable = engine_of(world.store).index.positions().durable
    file, end = where(world.path, durable)
    _, start = where(world.path, segment.position_of(segment.number_of(durable), 0))
    status = file.stat()
    return [f"{file.name}: {unsafe_range}" for unsafe_range in dirt.unsafe((status.st_dev, status.st_ino), start, end)]


def is_early(world: World) -> bool:
    """Whether readers see what is not durable yet, in a store that promises otherwise."""
    if world._store is None or world.store.settings["durability"] != "commit":
        return False
    positions = engine_of(world.store).index.positions()
    return positions.published > positions.durable
