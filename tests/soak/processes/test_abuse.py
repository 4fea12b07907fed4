"""Random abuse of two stores by many processes that use all features: nothing acknowledged is lost, nothing hangs.

Workers (`abuse`) write, read, consume, copy in transactions and share work. The supervisor kills them, stops them for
a moment, sends signals and starts new ones, while in the workers the disk fails at random steps.
"""

import random
import re
import signal
import time
from collections import Counter, deque
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import kafkalite
from tests.integration.processes import abuse, history
from tests.integration.processes.conftest import Fork
from tests.kit import budget
from tests.kit.forks import Board, Forked
from tests.kit.procs import AckFile

MAX_CALL_S: Final = 10.0
PROOF_EVERY_S: Final = 60.0
PROOF_PATIENCE_S: Final = 600.0
VETERANS: Final = (0, 8)
"""Places of workers that are never killed: what their memory does over time shows leaks."""
MAX_GROWTH_BYTES: Final = 48 << 20
ACTIONS: Final = {signal.SIGKILL: 3, signal.SIGSTOP: 1, signal.SIGTERM: 3, signal.SIGINT: 6, signal.SIGUSR2: 6}


class Stop(NamedTuple):
    began: float
    ended: float


class Arena:
    """One store, its workers, and what they noted."""

    def __init__(self, fork: Fork, path: Path, seed: int) -> None:
        self.path = path
        self.notes = path.with_name(f"notes-{path.name}")
        self.notes.mkdir()
        self.done: Counter[str] = Counter()
        self.longest = 0.0
        self._fork = fork
        self._seed = seed
        self._random = random.Random(f"{seed} {path.name}")
        self._board = Board()
        self._started = 0
        self._stops: deque[Stop] = deque(maxlen=1000)
        fork(history.create, path, segment_bytes=1 << 20).result()
        self.workers = [self._start(place) for place in range(len(abuse.ROLES))]

    def _start(self, place: int) -> Forked:
        self._started += 1
        self._board[place + 1] = 0
        arguments = (self.path, self.notes, self._started, self._seed, self._board, place + 1, place)
        return self._fork(abuse.live, *arguments, is_mortal=place not in VETERANS)

    def harm(self) -> None:
        """Do something to one worker, and replace those that ended."""
        place = self._random.randrange(len(self.workers))
        worker = self.workers[place]
        (number,) = self._random.choices(list(ACTIONS), list(ACTIONS.values()))
        if number == signal.SIGKILL and place in VETERANS:
            return
        self.done[number.name] += 1
        worker.signal(number)
        if number == signal.SIGSTOP:
            began = time.monotonic()
            time.sleep(self._random.random())
            worker.resume()
            self._stops.append(Stop(began, time.monotonic()))

    def look_after(self) -> None:
        """Replace the workers that ended, and those that hang."""
        for place, worker in enumerate(self.workers):
            if not worker.is_running():
                self.done["started anew"] += 1
                worker.close()
                self.workers[place] = self._start(place)
                continue
            began = self._board[place + 1] / 1e9
            now = time.monotonic()
            took = now - began - sum(stop.ended - max(stop.began, began) for stop in self._stops if stop.ended > began)
            if began:
                self.longest = max(self.longest, took)
            if began and took > MAX_CALL_S:
                where = f"{abuse.ROLES[place].__name__} hangs for {took:.1f} s{worker.where()}"
                (self.notes / f"raw-hang-{worker.pid}").write_text(where)
                worker.close()

    def memory(self) -> list[int]:
        """What each veteran has in memory that is its own, in bytes."""
        return [_own_bytes(self.workers[place].pid) for place in VETERANS]

    def prove(self, *, is_quiet: bool) -> Forked:
        return self._fork(history.prove, self.path, sorted(self.notes.glob("acks-*")), is_quiet=is_quiet)

    def tell_to_end(self) -> None:
        """Let the workers end by themselves."""
        self._board[abuse.OVER] = 1

    def end(self) -> None:
        """Wait for the workers; then everything acknowledged is there, and everything was consumed and copied once."""
        for worker in self.workers:
            worker.wait()
        proof = self.prove(is_quiet=True).result(PROOF_PATIENCE_S)
        metrics = self._fork(finish, self.path, self.notes).result(PROOF_PATIENCE_S)
        print(f"{self.path.name}: {proof}; {metrics}; {dict(self.done)}; longest {self.longest:.1f} s")
        raw = [text for file in self.notes.glob("raw-*") if (text := file.read_text())]
        assert not raw, "\n".join(raw)


def _own_bytes(pid: int) -> int:
    match = re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    return int(match[1]) * 1024 if match else 0


def finish(path: Path, notes: Path) -> dict[str, int]:
    """Consume, share and copy what is left; returns statistics."""
    with kafkalite.connect(path) as store:
        topic = store.topic(history.TOPIC)
        target = store.topic(abuse.COPY)
        everything = {(partition, offset) for partition, end in topic.end_offsets().items() for offset in range(end)}

        with store.consumer_group("consumers", [topic]) as group:
            consumed = [
                *_places(notes, "consumed"),
                *((record.partition, record.offset) for record in group.records(until="end")),
            ]

        with store.share_group("sharers", [topic], max_delivery_count=100) as sharers:
            shared = [
                *_places(notes, "shared"),
                *((record.partition, record.offset) for record in sharers.records(until="end")),
            ]

        with store.consumer_group("copiers", [topic], enable_auto_commit=False) as group:
            while True:
                with store.transaction(group) as transaction:
                    records = group.poll(timeout=1)
                    for source_record in records:
                        transaction.send(
                            target,
                            b"%d %d" % (source_record.partition, source_record.offset),
                            partition=source_record.partition,
                        )
                if not records:
                    break

        copied = Counter(tuple(map(int, record.value.split())) for record in target.read())
        assert store.check().ok
        stats = store.admin.stats()

    missing = everything - set(consumed)
    assert not missing, f"no consumer saw {len(missing)} records: {sorted(missing)[:20]}"
    missing = everything - set(shared)
    assert not missing, f"no worker of the share group saw {len(missing)} records: {sorted(missing)[:20]}"
    assert copied.keys() == everything, f"not copied: {sorted(everything - copied.keys())[:20]}"
    twice = [place for place, count in copied.items() if count > 1]
    assert not twice, f"copied twice: {sorted(twice)[:20]}"

    return {
        "consumed again": len(consumed) - len(everything),
        "shared again": len(shared) - len(everything),
        "index bytes for each batch": stats.index_bytes // stats.batches,
    }


def _places(notes: Path, what: str) -> Iterator[tuple[int, ...]]:
    for file in notes.glob(f"{what}-*"):
        yield from AckFile(file).read()


def test_random_abuse_loses_nothing_repeats_nothing_and_hangs_nowhere(scratch: Path, fork: Fork, seed: int) -> None:
    arenas = [Arena(fork, scratch / name, seed) for name in ("store", "store.klite")]
    chance = random.Random(seed)
    began = time.monotonic()
    proofs: list[Forked] = []
    memory: list[list[int]] = []

    for _ in budget.rounds(10, at_least=50):
        now = time.monotonic() - began
        time.sleep(chance.random() / 5)
        for arena in arenas:
            arena.harm()
            arena.look_after()
        if now > (len(memory) + 1) * PROOF_EVERY_S:
            for proof in proofs:
                proof.result(PROOF_PATIENCE_S)
            proofs = [arena.prove(is_quiet=False) for arena in arenas]
            memory.append([size for arena in arenas for size in arena.memory()])
            print(f"after {now:.0f} s the veterans have {[size >> 20 for size in memory[-1]]} MiB", flush=True)

    for proof in proofs:
        proof.result(PROOF_PATIENCE_S)
    for arena in arenas:
        arena.tell_to_end()
    for arena in arenas:
        arena.end()

    for before, after in zip(memory[len(memory) // 2], memory[-1], strict=True) if memory else ():
        assert after < before + MAX_GROWTH_BYTES, f"a worker's memory grew from {before} to {after} bytes"
