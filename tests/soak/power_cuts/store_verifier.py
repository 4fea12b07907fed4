"""What must be true of a store after the power has failed during one of `store_workloads.py`."""

from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import kafkalite
from tests.soak.power_cuts import history, values
from tests.soak.power_cuts.history import Event, select
from tests.soak.power_cuts.machine import Problem
from tests.soak.power_cuts.store_workloads import BACKUP_PHASES, TOPICS, StoreOptions


def verify_acknowledged(options: StoreOptions, root: Path, events: Sequence[Event]) -> list[Problem]:
    """Expect a consistent store with everything that was acknowledged."""
    return list(_find_problems(options, root, events, durable_events=events))


def verify_flushed(options: StoreOptions, root: Path, events: Sequence[Event]) -> list[Problem]:
    """Expect a consistent store with everything that was acknowledged before it was last closed."""
    durable_events = history.before_last(events, history.StoreFlushed)
    return list(_find_problems(options, root, events, durable_events))


def _find_problems(
    options: StoreOptions, root: Path, events: Sequence[Event], durable_events: Sequence[Event]
) -> Iterator[Problem]:
    path = options.path(root)

    # This comes first, because recovery may remove files.
    yield from _find_purged_values(path.parent, durable_events)

    must_exist = history.StoreCreated() in durable_events
    path.parent.mkdir(parents=True, exist_ok=True)
    with kafkalite.connect(path, create=not must_exist) as store:
        yield from Comparison(store, events, durable_events).find_problems()
        store.topic("afterward").append(b"the store accepts writes")
    for problem in kafkalite.check(path).problems:
        yield Problem("wrong", f"check reports: {problem}")

    # Nothing writes to a backup later, so the states of other phases can save the time.
    phases = select(events, history.PhaseBegun)
    if phases and phases[-1].name in BACKUP_PHASES:
        yield from _check_last_backup(root, events, durable_events)


def _find_purged_values(directory: Path, durable_events: Sequence[Event]) -> Iterator[Problem]:
    for purged in select(durable_events, history.Purged):
        for path in directory.rglob("*"):
            if path.is_file() and purged.name.encode() in path.read_bytes():
                yield Problem("wrong", f"the purged value {purged.name} is in {path.name}")


def _check_last_backup(root: Path, events: Sequence[Event], durable_events: Sequence[Event]) -> Iterator[Problem]:
    """A backup is complete if it was acknowledged. Otherwise it may also be missing, or be refused."""
    backups = select(durable_events, history.BackupBegun)
    if not backups:
        return

    relative_path = backups[-1].relative_path
    try:
        backup = kafkalite.connect(root / relative_path, create=False)
    except kafkalite.KafkaliteError as error:
        if history.BackupFinished(relative_path) in durable_events:
            yield Problem("lost", f"the acknowledged backup cannot be opened: {error}")
        return

    with backup:
        copied_events = history.before_last(durable_events, history.BackupBegun)
        for problem in Comparison(backup, events, copied_events).find_problems():
            yield Problem(problem.kind, f"in the backup: {problem.description}")


class Comparison:
    """Compares a store with the history. The store must reflect `durable_events`, and may reflect all `events`."""

    def __init__(self, store: kafkalite.Store, events: Sequence[Event], durable_events: Sequence[Event]) -> None:
        self._store = store
        self._durable_events = durable_events
        self._max_trimmed_end = max((trim.end for trim in select(events, history.TrimIntended)), default=0)
        self._erasable_keys = {erasure.key for erasure in select(events, history.ErasureIntended)}

        self._topics = {name: store.topic(name, key=str) for name in store.topics() if name in TOPICS}
        self._records: dict[str, list[kafkalite.Record]] = {name: [] for name in TOPICS}
        for name, topic in self._topics.items():
            self._records[name] = list(topic.read())

        self._records_by_name = {
            topic: {values.name_of(record.value): record for record in records}
            for topic, records in self._records.items()
            if topic != "counters"  # Its values are numbers.
        }

    def find_problems(self) -> Iterator[Problem]:
        yield from self._check_topics()
        yield from self._check_stored_records()
        yield from self._check_commits_are_atomic()
        yield from self._check_offsets()
        yield from self._check_stage()
        yield from self._check_counter()
        yield from self._check_key_indexes()
        yield from self._check_removals()

    def _check_topics(self) -> Iterator[Problem]:
        created_names = {created.name for created in select(self._durable_events, history.TopicCreated)}
        for name in sorted(created_names - self._topics.keys()):
            yield Problem("lost", f"the topic {name} is missing")

    def _check_stored_records(self) -> Iterator[Problem]:
        for stored in select(self._durable_events, history.RecordStored):
            record = self._records_by_name[stored.topic].get(stored.name)
            if record is None:
                if not self._may_be_removed(stored):
                    yield Problem("lost", f"{stored} is missing")
            elif stored.offset is not None and (record.partition, record.offset) != (stored.partition, stored.offset):
                yield Problem("wrong", f"{stored} is at offset {record.offset} of partition {record.partition}")

    def _may_be_removed(self, stored: history.RecordStored) -> bool:
        if stored.topic == "table":
            return any(record.key == stored.key and record.offset > stored.offset for record in self._records["table"])
        if stored.topic == "bulk":
            return stored.offset < self._max_trimmed_end
        return stored.key in self._erasable_keys

    def _check_commits_are_atomic(self) -> Iterator[Problem]:
        found_counts = Counter(values.commit_of(name) for name in self._records_by_name["events"])
        for commit, found_count in found_counts.items():
            if found_count != commit.record_count:
                yield Problem("torn", f"{commit} has {found_count} records")

    def _check_offsets(self) -> Iterator[Problem]:
        """In the topics from which nothing is removed, each record appears once, and the offsets have no gaps."""
        for topic in ("events", "copies"):
            records = self._records[topic]
            if len(self._records_by_name[topic]) != len(records):
                yield Problem("wrong", f"{topic} has duplicates")

            for partition in {record.partition for record in records}:
                offsets = [record.offset for record in records if record.partition == partition]
                if offsets != list(range(len(offsets))):
                    yield Problem("wrong", f"partition {partition} of {topic} has the offsets {offsets}")

    def _check_stage(self) -> Iterator[Problem]:
        """The stage has copied exactly the records before its committed offsets."""
        consumed = set()
        for group in self._store.admin.groups():
            for progress in group.partitions:
                consumed |= {f"{progress.partition} {offset}" for offset in range(progress.committed or 0)}

        copied = {record.key for record in self._records["copies"]}
        if consumed != copied:
            yield Problem("torn", f"the stage's offsets and its output differ in {sorted(consumed ^ copied)}")

    def _check_counter(self) -> Iterator[Problem]:
        counts = [int(record.value) for record in self._records["counters"]]
        if counts != list(range(1, len(counts) + 1)):
            yield Problem("wrong", f"the counter has the values {counts}")

        for increment in select(self._durable_events, history.CounterIncremented):
            if increment.count not in counts:
                yield Problem("lost", f"{increment} is missing")

    def _check_key_indexes(self) -> Iterator[Problem]:
        for topic in ("counters", "table", "people"):
            last_offsets = {record.key: record.offset for record in self._records[topic]}
            for key, last_offset in last_offsets.items():
                found = self._topics[topic].get(key)
                if found is None or found.offset != last_offset:
                    yield Problem("wrong", f"the key index of {topic} does not find offset {last_offset} for {key!r}")

    def _check_removals(self) -> Iterator[Problem]:
        for trimmed in select(self._durable_events, history.Trimmed):
            if any(record.offset < trimmed.end for record in self._records["bulk"]):
                yield Problem("wrong", f"{trimmed} is undone")

        for erased in select(self._durable_events, history.Erased):
            if any(record.key == erased.key for record in self._records["people"]):
                yield Problem("wrong", f"{erased} is undone")
