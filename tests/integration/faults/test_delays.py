"""The power is cut after every change while records are scheduled and delivered."""

import random
from pathlib import Path

import kafkalite
from kafkalite.storage.journal.place import resolve
from tests.kit.ledger import LEDGER
from tests.kit.manual_clock import ManualClock
from tests.kit.power import KEPT, LOST, Disk, Machine, scratch, torn
from tests.unit.storage.kit import abandon

FAULT_CLASS = "power cuts"
COUNT = 8


def test_each_acknowledged_record_is_either_scheduled_or_delivered(seed: int) -> None:
    draw = random.Random(seed)
    clock = ManualClock()
    acknowledged: list[int] = []
    """For each record, the number of changes to the disk when it was acknowledged."""

    with scratch() as root, clock.installed():
        path = root / "first" / "store.klite"
        path.parent.mkdir()
        with Machine(path.parent, index=resolve(path).index) as machine:
            store = kafkalite.connect(path)
            topic = store.topic("t", value=str, partitions=2)
            for number in range(COUNT):
                topic.append(str(number) * 700, delay=(1.5, 100)[number % 3 == 0])
                acknowledged.append(len(machine.changes))
                clock.advance(1)
            assert 0 < topic.scheduled_count() < COUNT
            abandon(store)

        # Cut the power after each change to the disk.
        disk = Disk()
        for moment, change in enumerate(machine.changes, 1):
            disk.apply(change)
            for number, fate in enumerate((LOST, KEPT, torn(draw.randrange(2**32)))):
                place: Path = root / f"{moment}-{number}"
                place.mkdir()
                LEDGER.fault("delayed delivery", moment, fate.name)
                with Machine(place, disk.cut(fate), boot=1), kafkalite.connect(place / path.name) as store:
                    topic = store.topic("t", value=str, partitions=2)
                    numbers = sorted(int(record.value[0]) for record in [*topic.read(), *topic.scheduled()])
                    promised = sum(at <= moment for at in acknowledged)
                    assert numbers in (list(range(promised)), list(range(promised + 1))), (moment, fate.name)
                    assert store.check().ok
