"""A simulation of a share partition under random events, with its invariants."""

import random
from collections import Counter

from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType
from kafkalite.local.share_groups.state_machine import (
    DONE,
    Acknowledge,
    Acquire,
    Acquired,
    AcquisitionLock,
    Archive,
    Archived,
    Event,
    ExpireLocks,
    Output,
    OwnersGone,
    PartitionSnapshot,
    Postponed,
    PostponedRange,
    RecordState,
    Refused,
    Resume,
    SharePartition,
    _is_undelivered,
)


def violations(partition: SharePartition) -> list[str]:
    """Return the violated invariants. There are none unless the code has a bug."""
    problems: list[str] = []
    expected = partition.start_offset
    for before, span in zip([None, *partition.spans], partition.spans, strict=False):
        if span.first != expected or span.last < span.first:
            problems.append(f"{span} does not start at {expected}, or has no records")
        if (span.state is RecordState.ACQUIRED) != bool(span.owner):
            problems.append(f"{span} has an owner and is not acquired, or the reverse")
        if (span.state is RecordState.ACQUIRED) != bool(span.until_ms):
            problems.append(f"{span} has an invalid deadline")
        if span.state is RecordState.ACQUIRED and not span.delivery_count:
            problems.append(f"{span} is acquired and was never delivered")
        if before is not None and before[2:] == span[2:]:
            problems.append(f"{before} and {span} are not merged")
        expected = span.last + 1
    if partition.spans and partition.spans[0].state in DONE:
        problems.append(f"{partition.spans[0]} is done and at the start")
    if partition.spans and _is_undelivered(partition.spans[-1]):
        problems.append(f"{partition.spans[-1]} was never delivered and is at the end")
    return problems


def step(partition: SharePartition, event: Event, now_ms: int = 0) -> list[Output]:
    """One step, after which nothing may be wrong."""
    outputs = partition.step(event, now_ms)
    assert violations(partition) == []
    return outputs


class World:
    """Members of one share partition, and what really happened to each record.

    `loses_locks`: now and then what may be lost is lost; a delivery that was under way then does not count.
    """

    def __init__(self, seed: int, *, loses_locks: bool) -> None:
        self.random = random.Random(seed)
        self.most = self.random.choice([1, 2, 5])
        self.timeout_ms = 1000
        self.loses_locks = loses_locks
        self.end = self.random.choice([1, 40, 400])
        self.now_ms = 1
        self.snapshot = PartitionSnapshot(0)
        self.locks: list[AcquisitionLock] = []
        self.hands: dict[str, dict[int, int]] = {name: {} for name in "abcd"}
        """Per member its records, and until when it has them."""
        self.deliveries: Counter[int] = Counter()
        self.finished: dict[int, str] = {}
        self.counts: Counter[str] = Counter()
        self.postponed: list[Postponed] = []

    def step(self, event: Event) -> list[Output]:
        """Load, step, save, as a store does; then hold the outputs against what is known."""
        partition = SharePartition(max_delivery_count=self.most, acquire_timeout_ms=self.timeout_ms)
        partition.restore(self.snapshot, self.locks)
        outputs = step(partition, event, self.now_ms)
        self.snapshot = partition.snapshot()
        self.locks = partition.locks()
        for hand in self.hands.values():
            for offset in [offset for offset, until_ms in hand.items() if until_ms <= self.now_ms]:
                del hand[offset]
        for output in outputs:
            self.counts[type(output).__name__] += 1
            if isinstance(output, Acquired) and isinstance(event, Acquire):
                self.acquired(event.owner, output)
            elif isinstance(output, Postponed):
                self.postponed.append(output)
            elif isinstance(output, Archived):
                for offset in range(output.first, output.last + 1):
                    self.finish(offset, "archived")
        return outputs

    def acquired(self, owner: str, output: Acquired) -> None:
        for offset in range(output.first, output.last + 1):
            assert offset not in self.finished, "done is done"
            assert not any(postponed.first <= offset <= postponed.last for postponed in self.postponed), (
                "a delay holds it back"
            )
            holders = [name for name, hand in self.hands.items() if offset in hand]
            assert holders == [], f"{offset} is in the hands of {holders} as well as {owner}"
            self.deliveries[offset] += 1
            assert self.deliveries[offset] == output.delivery_count <= self.most, "the delivery_count is right"
            self.hands[owner][offset] = output.until_ms

    def finish(self, offset: int, how: str) -> None:
        assert offset not in self.finished
        self.finished[offset] = how

    def say(self, owner: str, offsets: list[int], acknowledge_type: AcknowledgeType) -> None:
        """Say it of offsets, those that the owner has no more included: just these are refused."""
        may_wait = acknowledge_type in (AcknowledgeType.RELEASE, AcknowledgeType.RETURN)
        delay = self.random.choice([0, 0, 300]) if may_wait else 0
        said = [Acknowledgement(offset, offset, acknowledge_type, delay) for offset in offsets]
        valid = {offset for offset in offsets if self.hands[owner].get(offset, 0) > self.now_ms}
        outputs = self.step(Acknowledge(owner, said))
        refused = [n for output in outputs if isinstance(output, Refused) for n in range(output.first, output.last + 1)]
        assert sorted(refused) == sorted(set(offsets) - valid), "what is late is refused, and nothing else"
        for offset in valid:
            del self.hands[owner][offset]
            if acknowledge_type is AcknowledgeType.ACCEPT:
                self.finish(offset, "accepted")
            elif acknowledge_type is AcknowledgeType.SKIP:
                self.finish(offset, "skipped")
            elif acknowledge_type is AcknowledgeType.RETURN:
                self.deliveries[offset] -= 1

    def act(self) -> None:
        owner = self.random.choice(list(self.hands))
        hand = self.hands[owner]
        accepted = [offset for offset in sorted(hand) if self.random.random() < 0.6]

        match self.random.randrange(12):
            case 0 | 1 | 2 | 3:
                self.step(Acquire(owner, self.random.choice([1, 3, 50]), self.end, self.random.random() < 0.2))
            case 4 | 5:
                self.say(owner, accepted, AcknowledgeType.ACCEPT)
            case 6:
                self.say(
                    owner,
                    accepted,
                    self.random.choice(
                        [AcknowledgeType.RELEASE, AcknowledgeType.RETURN, AcknowledgeType.REJECT, AcknowledgeType.SKIP]
                    ),
                )
            case 7:  # late, or about what is another's
                self.now_ms += self.random.choice([0, self.timeout_ms])
                self.say(owner, sorted({*accepted, self.random.randrange(self.end)}), AcknowledgeType.ACCEPT)
            case 8:
                self.step(OwnersGone(frozenset({owner})))
                hand.clear()
            case 9:
                self.now_ms += self.random.choice([1, 100, 400])
                self.step(ExpireLocks())
            case 10:
                self.bury()
                self.resume()
            case 11 if self.loses_locks and self.random.random() < 0.3:
                self.lose()

    def bury(self) -> None:
        partition = SharePartition(max_delivery_count=self.most)
        partition.restore(self.snapshot, self.locks)
        self.step(Archive([(span.first, span.last) for span in partition.archiving()]))

    def resume(self) -> None:
        if self.postponed:
            postponed = self.postponed.pop(self.random.randrange(len(self.postponed)))
            self.step(Resume([PostponedRange(postponed.first, postponed.last, postponed.delivery_count)]))

    def lose(self) -> None:
        self.locks = []
        for hand in self.hands.values():
            self.deliveries.subtract(hand.keys())
            hand.clear()

    def drain(self) -> None:
        """Now one member works on quietly until nothing is left."""
        for _ in range(20 * self.end + 100):
            self.now_ms += self.timeout_ms
            self.step(ExpireLocks())
            self.bury()
            self.resume()
            self.step(Acquire("a", 50, self.end))
            self.say("a", sorted(self.hands["a"]), AcknowledgeType.ACCEPT)
            if self.snapshot.start_offset >= self.end and not self.postponed:
                return
        raise AssertionError(f"not done: {self.snapshot}, {self.locks}")


def simulate(seed: int, steps: int, *, loses_locks: bool) -> Counter[str]:
    world = World(seed, loses_locks=loses_locks)
    for _ in range(steps):
        world.act()
    world.drain()
    assert sorted(world.finished) == list(range(world.end)), "no record is lost, none is done twice"
    return world.counts
