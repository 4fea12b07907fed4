"""The share partition: golden scripts, the transition table, and a simulation of members that crash or are late."""

from collections import Counter
from pathlib import Path

import pytest

from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType
from kafkalite.local.share_groups.state_machine import (
    DONE,
    MAX_EXCESS,
    MAX_SPANS,
    TRANSITIONS,
    Acknowledge,
    Acquire,
    Acquired,
    AcquisitionLock,
    Archive,
    Archived,
    Event,
    ExpireLocks,
    Freed,
    LogStart,
    Output,
    OwnersGone,
    PartitionSnapshot,
    Postponed,
    PostponedRange,
    RecordState,
    Refused,
    Resume,
    SharePartition,
    StoredSpan,
    Trigger,
)
from tests.kit import golden
from tests.kit.golden import Command
from tests.unit.local.share_groups.state_machine_kit import simulate, step, violations

SCRIPTS = sorted((Path(__file__).parent / "golden").glob("*.txt"))


def accept(first: int, last: int, owner: str = "a") -> Acknowledge:
    return Acknowledge(owner, [Acknowledgement(first, last, AcknowledgeType.ACCEPT)])


# Golden scripts


class Script:
    """Commands on one partition; see the scripts."""

    def __init__(self) -> None:
        self.partition = SharePartition()
        self.now_ms = 0

    def __call__(self, command: Command) -> str:
        partition = self.partition
        words = command.words
        options = command.options

        match command.name:
            case "partition":
                self.partition = SharePartition(**{name: int(value) for name, value in options.items()})
                return ""
            case "at":
                self.now_ms = int(words[0])
                event: Event = ExpireLocks()
            case "acquire":
                event = Acquire(words[0], int(options["max"]), int(options["end"]), has_records="fresh" in words)
            case "accept" | "release" | "return" | "reject" | "skip":
                spans = [tuple(map(int, word.split("-"))) for word in words[1:]]
                delay = int(options.get("delay", 0))
                event = Acknowledge(
                    words[0], [Acknowledgement(a, b, AcknowledgeType(command.name), delay) for a, b in spans]
                )
            case "gone":
                event = OwnersGone(frozenset(words))
            case "bury":
                event = Archive([(int(a), int(b)) for a, b in (word.split("-") for word in words)])
            case "resume":
                first, last = map(int, words[0].split("-"))
                event = Resume([PostponedRange(first, last, int(options["after"]))])
            case "log-start":
                event = LogStart(int(words[0]))
            case "reload":
                return self.reload(with_locks="locks" in words)
            case _:
                return "\n".join(self.shown())

        outputs = step(partition, event, self.now_ms)
        return "\n".join([*map(self.said, outputs), *self.shown()])

    def reload(self, *, with_locks: bool) -> str:
        snapshot = self.partition.snapshot()
        locks = self.partition.locks()
        self.partition = SharePartition(
            max_delivery_count=self.partition.max_delivery_count, acquire_timeout_ms=self.partition.acquire_timeout_ms
        )
        self.partition.restore(snapshot, locks if with_locks else ())
        assert violations(self.partition) == []
        return "\n".join(self.shown())

    @staticmethod
    def said(output: Output) -> str:
        name = f"-> {type(output).__name__.lower()} {output.first}-{output.last}"
        match output:
            case Acquired():
                return f"{name}, delivery {output.delivery_count}, until {output.until_ms}"
            case Archived():
                return f"{name} after {output.delivery_count}"
            case Postponed():
                return f"{name} after {output.delivery_count}, for {output.delay_ms}"
            case Refused():
                return f"{name}: {output.type}"
            case Freed():
                return f"{name}: {output.cause}"

    def shown(self) -> list[str]:
        lines = [f"from {self.partition.start_offset}"]
        for span in self.partition.spans:
            line = f"{span.first}-{span.last} {span.state.name} {span.delivery_count}"
            line += f" {span.owner}" * bool(span.owner) + f" until {span.until_ms}" * bool(span.until_ms)
            lines.append(line)
        return lines


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_script(path: Path) -> None:
    golden.run(path, Script())


def test_there_are_scripts() -> None:
    assert len(SCRIPTS) >= 5


# The table


def in_state(state: RecordState) -> SharePartition:
    """A partition whose record 1 is in that state, between two that others hold, at its last delivery but one."""
    partition = SharePartition(max_delivery_count=3)
    batches = (StoredSpan(1, 1, RecordState.AVAILABLE if state is RecordState.ACQUIRED else state, 1),)
    locks = [AcquisitionLock(0, 0, 1, "other", 10), AcquisitionLock(2, 2, 1, "other", 10)]
    locks += [AcquisitionLock(1, 1, 1, "a", 10)] if state is RecordState.ACQUIRED else []
    partition.restore(PartitionSnapshot(0, batches if state not in DONE else (StoredSpan(1, 1, state, 0),)), locks)
    assert violations(partition) == []
    assert partition.spans[1].state is state
    return partition


@pytest.mark.parametrize("state", RecordState)
@pytest.mark.parametrize("acknowledge_type", sorted(AcknowledgeType))
def test_acknowledgements_follow_the_transition_table_or_are_refused(
    state: RecordState, acknowledge_type: AcknowledgeType
) -> None:
    partition = in_state(state)
    outputs = step(partition, Acknowledge("a", [Acknowledgement(1, 1, acknowledge_type)]), 5)
    expected = TRANSITIONS.get((state, acknowledge_type), state)
    refusals = [output for output in outputs if isinstance(output, Refused)]
    assert refusals == ([] if (state, acknowledge_type) in TRANSITIONS else [Refused(1, 1, acknowledge_type)])
    assert next(span.state for span in partition.spans if span.first <= 1 <= span.last) is expected


@pytest.mark.parametrize("state", RecordState)
def test_acknowledging_another_members_records_is_refused(state: RecordState) -> None:
    partition = in_state(state)
    before = partition.spans
    for acknowledge_type in AcknowledgeType:
        refused = step(partition, Acknowledge("b", [Acknowledgement(0, 5, acknowledge_type)]), 5)
        assert all(isinstance(output, Refused) for output in refused)
        covered = [number for refusal in refused for number in range(refusal.first, refusal.last + 1)]
        assert sorted(covered) == list(range(6)), "each offset is refused once, those beyond the window too"
    assert partition.spans == before


def test_every_row_of_the_table_is_reached() -> None:
    for (state, acknowledge_type), target in TRANSITIONS.items():
        partition = in_state(state)
        events: dict[Trigger, tuple[Event, int]] = {
            Trigger.ACQUIRE: (Acquire("a", 1, 3), 5),
            Trigger.TIME_OUT: (ExpireLocks(), 10),
            Trigger.ABANDON: (OwnersGone(frozenset("a")), 5),
            Trigger.ARCHIVE: (Archive([(1, 1)]), 5),
            Trigger.POSTPONE: (Acknowledge("a", [Acknowledgement(1, 1, AcknowledgeType.RELEASE, 100)]), 5),
            Trigger.RESUME: (Resume([PostponedRange(1, 1, 1)]), 5),
        }
        if acknowledge_type is Trigger.EXHAUST:
            partition.max_delivery_count = 1
        event, now_ms = events.get(acknowledge_type, (Acknowledge("a", [Acknowledgement(1, 1, acknowledge_type)]), 5))
        if acknowledge_type is Trigger.EXHAUST:
            event = ExpireLocks()

        partition.step(event, now_ms)

        reached = next(span.state for span in partition.spans if span.first <= 1 <= span.last)
        assert reached is target, (state, acknowledge_type)


# Edges


def test_ten_thousand_records_are_one_span_and_their_acceptance_moves_the_start() -> None:
    partition = SharePartition()
    [acquired] = step(partition, Acquire("a", 10_000, 10_000))
    assert acquired == Acquired(0, 9999, 1, 30_000)
    assert len(partition.spans) == 1
    assert step(partition, accept(0, 9999)) == []
    assert partition.start_offset == 10_000
    assert partition.spans == []
    assert partition.snapshot() == PartitionSnapshot(10_000)


def test_window_does_not_grow_beyond_its_spans_until_old_records_are_done() -> None:
    partition = SharePartition()
    step(partition, Acquire("a", 3 * MAX_SPANS, 10 * MAX_SPANS))
    odd = [Acknowledgement(n, n, AcknowledgeType.ACCEPT) for n in range(1, 3 * MAX_SPANS, 2)]
    step(partition, Acknowledge("a", odd))
    assert len(partition.spans) >= MAX_SPANS
    assert step(partition, Acquire("b", 1, 10 * MAX_SPANS)) == []
    assert not partition.is_available(10 * MAX_SPANS, 0)
    even = [Acknowledgement(n, n, AcknowledgeType.ACCEPT) for n in range(0, 3 * MAX_SPANS, 2)]
    step(partition, Acknowledge("a", even))
    assert partition.start_offset == 3 * MAX_SPANS
    assert step(partition, Acquire("b", 1, 10 * MAX_SPANS)) != []


def test_lower_limit_of_another_member_archives_what_was_delivered_as_often() -> None:
    partition = SharePartition(max_delivery_count=2)
    partition.restore(PartitionSnapshot(0, (StoredSpan(0, 4, RecordState.AVAILABLE, 4),)))
    assert partition.is_available(5, 0)
    assert step(partition, Acquire("a", 5, 5)) == []
    assert [span.state for span in partition.archiving()] == [RecordState.ARCHIVING]


def test_lock_counts_only_where_the_snapshot_has_an_available_record() -> None:
    partition = SharePartition()
    partition.restore(
        PartitionSnapshot(2, (StoredSpan(4, 5, RecordState.ACKNOWLEDGED, 0),)),
        [AcquisitionLock(0, 7, 1, "a", 10), AcquisitionLock(9, 9, 2, "b", 20)],
    )
    assert violations(partition) == []
    assert [(span.first, span.last, span.state.name) for span in partition.spans] == [
        (2, 3, "ACQUIRED"), (4, 5, "ACKNOWLEDGED"), (6, 7, "ACQUIRED"), (8, 8, "AVAILABLE"), (9, 9, "ACQUIRED"),
    ]  # fmt: skip
    assert partition.next_deadline() == 10


@pytest.mark.parametrize("damage", ["overlap", "owner", "done", "fresh", "alike", "deadline", "count"])
def test_check_detects_violations(damage: str) -> None:
    partition = in_state(RecordState.ACQUIRED)
    spans = partition.spans
    match damage:
        case "overlap":
            spans[1] = spans[1]._replace(first=0)
        case "owner":
            spans[1] = spans[1]._replace(owner="")
        case "done":
            spans[0] = spans[0]._replace(state=RecordState.ACKNOWLEDGED, owner="", until_ms=0)
        case "fresh":
            spans[-1] = spans[-1]._replace(state=RecordState.AVAILABLE, owner="", delivery_count=0, until_ms=0)
        case "alike":
            spans[1] = spans[1]._replace(owner="other")
        case "deadline":
            spans[1] = spans[1]._replace(until_ms=0)
        case "count":
            spans[1] = spans[1]._replace(delivery_count=0)
    assert violations(partition) != []


def test_unfinished_counts_what_is_not_done_before_an_offset() -> None:
    partition = SharePartition()
    step(partition, Acquire("a", 10, 10))
    step(partition, accept(2, 5))
    assert [partition.unfinished(end) for end in (0, 2, 4, 10, 20)] == [0, 2, 2, 6, 16]


def test_describe_is_plain_data() -> None:
    assert in_state(RecordState.ACQUIRED).describe() == {
        "start offset": 0, "end offset": 3,
        "spans": [
            {"first": 0, "last": 0, "state": "ACQUIRED", "deliveries": 1, "owner": "other", "until": 10},
            {"first": 1, "last": 1, "state": "ACQUIRED", "deliveries": 1, "owner": "a", "until": 10},
            {"first": 2, "last": 2, "state": "ACQUIRED", "deliveries": 1, "owner": "other", "until": 10},
        ],
    }  # fmt: skip


# The simulator


def simulate_many(count: int, *, loses_locks: bool) -> Counter[str]:
    counts: Counter[str] = Counter()
    for seed in range(count):
        counts += simulate(seed, 150, loses_locks=loses_locks)
    return counts


@pytest.mark.parametrize("loses_locks", [False, True])
def test_no_record_is_lost_or_acquired_twice_or_delivered_too_often(loses_locks: bool) -> None:
    counts = simulate_many(60, loses_locks=loses_locks)
    assert all(counts[name] > 100 for name in ("Acquired", "Refused", "Freed", "Archived")), counts


def test_simulator_notices_a_partition_that_forgets_who_owns(monkeypatch: pytest.MonkeyPatch) -> None:
    """A canary: without locks the same record goes to two members."""
    monkeypatch.setattr(SharePartition, "locks", lambda _partition: [])
    with pytest.raises(AssertionError, match=r"in the hands of|is late is refused|delivery_count"):
        simulate_many(20, loses_locks=False)


def test_simulator_notices_deliveries_that_are_not_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    """A canary: a snapshot without delivery counts."""
    honest = SharePartition.snapshot

    def forgetful(partition: SharePartition) -> PartitionSnapshot:
        snapshot = honest(partition)
        return snapshot._replace(
            batches=tuple(batch for batch in snapshot.batches if batch.state is not RecordState.AVAILABLE)
        )

    monkeypatch.setattr(SharePartition, "snapshot", forgetful)
    with pytest.raises(AssertionError, match="delivery_count"):
        simulate_many(20, loses_locks=False)


def test_a_huge_batch_is_not_acquired_to_its_end() -> None:
    acquire = Acquire("a", 10, 10**6, is_client=True, fills_batch=True, batch_bounds=lambda _: (0, 10**6 - 1))
    assert SharePartition().step(acquire, 0) == [Acquired(0, 9 + MAX_EXCESS, 1, 30_000)]


def in_last_delivery(*kinds: AcknowledgeType) -> SharePartition:
    """Return a partition in which member "a" has acquired a record for the last time, and then acknowledged it so."""
    partition = SharePartition(max_delivery_count=2, acquire_timeout_ms=10)
    partition.restore(PartitionSnapshot(0), [AcquisitionLock(0, 0, 2, "a", 10)])
    for kind in kinds:
        step(partition, Acknowledge("a", [Acknowledgement(0, 0, kind)]))
        partition.restore(partition.snapshot(), partition.locks())
    return partition


@pytest.mark.parametrize(("event", "now_ms"), [(OwnersGone(frozenset("a")), 5), (ExpireLocks(), 10)])
def test_an_excused_record_whose_lock_is_lost_is_returned(event: Event, now_ms: int) -> None:
    partition = in_last_delivery(AcknowledgeType.EXCUSE, AcknowledgeType.EXCUSE, AcknowledgeType.RENEW)

    step(partition, event, now_ms)

    assert partition == in_last_delivery(AcknowledgeType.RETURN)


@pytest.mark.parametrize("kind", sorted(set(AcknowledgeType) - {AcknowledgeType.EXCUSE, AcknowledgeType.RENEW}))
def test_an_excuse_does_not_change_a_later_acknowledgement(kind: AcknowledgeType) -> None:
    assert in_last_delivery(AcknowledgeType.EXCUSE, kind) == in_last_delivery(kind)
