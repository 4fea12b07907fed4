"""Three hosts with wrong clocks on a bad network, under conditional appends, lookups, tasks and purges.

`test_network` runs this with the arguments BUDGET_S, SEED and, optionally, kinds of faults. Each fault stays in place
until both writers have appended again. A pause is the time between two acknowledgments of one writer, so it includes
the time that the client needs to find the new leader. The hosts' logs have the same times as the list of faults.
"""

import itertools
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import kafkalite
from tests.kit import budget
from tests.kit.disk_search import search_store
from tests.soak.network.replication import network
from tests.soak.network.replication.application import KEPT, PERSONAL, Application, create_topics, event_of, events_of
from tests.soak.network.replication.history import check_events, check_purges, check_steps, longest_pause
from tests.soak.network.replication.hosts import LOGIN, URL, Hosts, send, wait_until
from tests.soak.network.replication.network import CLIENTS, NAMES, both_ways

MAX_PAUSE_S = 15
MAX_FAULT_S = 60
"""A fault ends after this time, even if appends have not resumed."""
MAX_SKEW_S = 300
CLOCK_RATES = (0.95, 1.0, 1.05)
SLOW_MEGABITS = 20
MB = 1_000_000
GROWTH_BYTES_PER_S = 20_000
"""Space for events and results, which are never deleted."""


class Link(NamedTuple):
    """The state of all links during a fault, and while the hosts recover from it."""

    name: str
    megabits: int | None = None
    loss_percent: int = 0


FAST = Link("fast")
SLOW = Link("20 Mbit/s", SLOW_MEGABITS)
LOSSY = Link("1 % loss", None, 1)
SLOW_AND_LOSSY = Link("20 Mbit/s and 1 % loss", SLOW_MEGABITS, 1)
LINKS = {"large_append": (SLOW, SLOW_AND_LOSSY), "overflow": (FAST,), "bridge_before_copy": (FAST,)}
"""For the kinds that do not run on every link."""


class Fault:
    """One fault. Each public method except `inject` is a kind, and returns a description."""

    def __init__(self, run: "Run", kind: str, leader: str, *, is_in_sync: bool) -> None:
        self._run = run
        self._hosts = run.hosts
        self._application = run.application
        self._draw = run.draw
        self._leader = leader
        self._follower, self._third = self._draw.sample([name for name in NAMES if name != leader], 2)
        self._victim = self._draw.choice((leader, leader, self._follower))
        self._hold_s = self._draw.uniform(3, 5)
        self.kind = kind
        self.description = kind
        self.link = self._draw.choice(LINKS.get(kind, (FAST, SLOW, LOSSY, SLOW_AND_LOSSY)))
        self.max_pause_s = MAX_PAUSE_S if is_in_sync else None
        """None if the connected majority may lack records."""
        self.begin = time.monotonic()

    def inject(self) -> None:
        network.set_rate(self.link.megabits)
        network.set_loss(self.link.loss_percent)
        if self._draw.random() < 0.15 and self.kind not in LINKS:
            self._application.bulk_bytes = 2 * MB
            time.sleep(self._draw.uniform(0, 1.5))
        self.description = f"{self.kind} ({getattr(self, self.kind)()}; {self._leader} led; {self.link.name})"
        network.unblock()
        self._hosts.start()

    def _is_over(self, since: float) -> bool:
        elapsed = time.monotonic() - since
        has_resumed = self.max_pause_s is None or self._application.has_appended_since(since)
        return elapsed > MAX_FAULT_S or (elapsed > self._hold_s and has_resumed)

    def _hold(self) -> None:
        since = time.monotonic()
        wait_until(lambda: self._is_over(since), "the end of the fault")

    def _block(self, links: Sequence[tuple[str, str]]) -> str:
        network.block(links)
        self._hold()
        return " ".join(f"{source}>{target}" for source, target in links)

    def majority(self) -> str:
        return self._block(both_ways(self._victim, NAMES))

    def majority_with_clients(self) -> str:
        return self._block(both_ways(self._victim, [*NAMES, CLIENTS]))

    def one_way(self) -> str:
        links = both_ways(self._victim, NAMES)
        return self._block(self._draw.choice((links[::2], links[1::2], [self._draw.choice(links)])))

    def bridge(self) -> str:
        self._hold_s += 3  # long enough for a second takeover
        return self._block(both_ways(self._follower, self._draw.choice((self._leader, self._leader, self._third))))

    def flapping(self) -> str:
        others = self._draw.choice((NAMES, self._third))
        since = time.monotonic()
        self._hold_s += 3
        while not self._is_over(since):
            network.block(both_ways(self._victim, others))
            time.sleep(self._draw.uniform(0.3, 3.5))
            network.unblock()
            time.sleep(self._draw.uniform(0.2, 1.5))
        return f"{self._victim} from {others.replace(self._victim, '')}"

    def large_append(self) -> str:
        """A writer's pause includes the transfer: 8 MB to both followers take 6.4 s."""
        size = self._draw.choice((4, 8)) * MB
        self._append_bulk(size)
        return f"{size // MB} MB"

    def _append_bulk(self, size: int) -> None:
        wait_until(lambda: not self._application.bulk_bytes, "the previous large append")
        self._application.bulk_bytes = size
        wait_until(lambda: not self._application.bulk_bytes, "a large append")

    def clock_jump(self) -> str:
        self._hosts.set_clock(self._victim, offset_s := self._draw.randint(-MAX_SKEW_S, MAX_SKEW_S))
        self._hold_s = 2
        self._hold()
        return f"{self._victim} to {offset_s:+} s"

    def kill(self) -> str:
        self._hosts.kill(self._victim, with_etcd=self._draw.random() < 0.5)
        self._hold_s = 1
        self._hold()
        return self._victim

    def pause(self) -> str:
        pids = [self._hosts.running[self._victim].pid, *self._draw.choice(([], self._hosts.etcd(self._victim)))]
        send(pids, signal.SIGSTOP)
        self._hold()
        send(pids, signal.SIGCONT)
        return self._victim + " and its etcd" * (len(pids) > 1)

    def overflow(self) -> str:
        """Append more than the store holds while a follower is cut off, so that it needs a copy."""
        network.block(both_ways(self._third, NAMES))
        for _ in range(self._run.max_store_bytes // (3 * MB) + 1):
            self._append_bulk(3 * MB)
        return f"without {self._third}"

    def bridge_before_copy(self) -> str:
        """The leader can only continue with a host that needs a copy, so the pause includes that copy."""
        self.overflow()
        network.unblock()
        self.max_pause_s = self.max_pause_s and MAX_FAULT_S
        return self._block(both_ways(self._leader, self._follower))


KINDS = Counter(
    majority=3, majority_with_clients=2, one_way=4, bridge=3, flapping=3, large_append=2, clock_jump=2, kill=2, pause=2,
    overflow=1, bridge_before_copy=1,
)  # fmt: skip
"""How often each kind occurs in a round of 25 faults."""


class Run:
    """The hosts, the clients and the faults so far."""

    def __init__(self, seconds: float, seed: int) -> None:
        self.draw = draw = random.Random(seed)
        self.max_store_bytes = 48 * MB + round(seconds * GROWTH_BYTES_PER_S)
        self.hosts = Hosts(clock_rates=dict(zip(NAMES, draw.sample(CLOCK_RATES, len(NAMES)), strict=True)))
        settings = {"segment_bytes": 1 << 20, "log_retention_check_interval_ms": 1000}
        with self.hosts.create_store(max_store_bytes=self.max_store_bytes, **settings) as store:
            create_topics(store)
        for name in NAMES:
            self.hosts.set_clock(name, offset_s := draw.randint(-MAX_SKEW_S, MAX_SKEW_S))
            print(f"the clock of {name} is at {offset_s:+} s")
        self.hosts.start()
        self.hosts.leader()
        self.application = Application(self.hosts, seed)
        self.pauses: list[tuple[float, Fault]] = []
        self.epochs: list[int] = []
        self.replicas: set[str] = set()
        self.problems: list[str] = []
        self._leader = self._recover()

    def _recover(self) -> str:
        """Wait until all hosts are in sync and the writers append; return the leader."""
        self.hosts.leader()
        since = time.monotonic()
        wait_until(lambda: self.application.has_appended_since(since), "appends in a healthy cluster")
        leader, status = self.hosts.leader_and_status()
        self.epochs.append(status["epoch"])
        self.replicas.update(status["copies_in_sync"])
        return leader

    def inject(self, kinds: Iterator[str]) -> None:
        """One fault in ten begins before the hosts have recovered from the previous one."""
        is_in_sync = True
        kind = next(kinds, None)
        while kind is not None:
            print(f"{time.strftime('%H:%M:%S')} {len(self.pauses) + 1:3} ", end="")
            fault = Fault(self, kind, self._leader, is_in_sync=is_in_sync)
            try:
                fault.inject()
            finally:
                print(f"{fault.description} for {time.monotonic() - fault.begin:.1f} s", end="")

            kind = next(kinds, None)
            is_next_long = kind is None or kind in LINKS
            if is_in_sync := self.draw.random() > 0.1 or is_next_long or not is_in_sync:
                self._leader = self._recover()
            self._record_pause(fault)

    def _record_pause(self, fault: Fault) -> None:
        end = time.monotonic()
        pause_s = max(longest_pause(times, fault.begin, end) for times in self.application.acknowledged.values())
        note = "" if fault.max_pause_s else " (not in sync before)"
        print(f": pause {pause_s:.1f} s{note}, epoch {self.epochs[-1]} after {end - fault.begin:.1f} s")
        self.pauses.append((pause_s, fault))
        if fault.max_pause_s and pause_s > fault.max_pause_s:
            self.problems.append(f"fault {len(self.pauses)}, {fault.description}: appends paused for {pause_s:.1f} s")

    def finish(self) -> None:
        """Stop the clients, and let the worker run the remaining tasks, which a correct clock makes due."""
        network.set_rate(None)
        network.set_loss(0)
        self.application.stop()
        for name in NAMES:
            self.hosts.set_clock(name, MAX_SKEW_S)
        expected = {number for number, outcome in self.application.history.tasks.items() if outcome == "enqueued"}
        with kafkalite.connect(URL, config=LOGIN) as store:
            end = time.monotonic() + MAX_FAULT_S
            while not expected <= set(steps_of(store)) and time.monotonic() < end:
                time.sleep(0.5)
        self.application.worker.terminate()
        if status := self.application.worker.wait(MAX_FAULT_S):
            self.problems.append(f"the worker exited with status {status}")
        self.hosts.stop_in_sync()

    def check(self) -> Iterator[str]:
        history = self.application.history
        contents = []
        for name in NAMES:
            occurrences = search_store(self.hosts.store(name), PERSONAL)
            yield from (f"host {name}: {problem}" for problem in check_purges(history, occurrences))
            if KEPT not in occurrences:
                yield f"host {name}: the search does not find a value that was not deleted"
            with kafkalite.connect(self.hosts.store(name), create=False) as store:
                yield from (f"host {name}: {problem}" for problem in store.check().problems)
                people = [(record.offset, record.value) for record in store.topic("people", create=False).read()]
                contents.append((list(map(event_of, events_of(store).read())), steps_of(store), people))
        yield from (
            f"{name} differs from a" for name, content in zip(NAMES, contents, strict=True) if content != contents[0]
        )
        yield from check_events(history, contents[0][0])
        yield from check_steps(history, contents[0][1])
        yield from self.hosts.tracebacks()
        if not history.purged or not {"enqueued", "canceled"} <= set(history.tasks.values()):
            yield "no purge, task or cancel has succeeded"

    def report(self) -> None:
        history = self.application.history
        faults = [fault for _, fault in self.pauses]
        appends = Counter(
            outcome if isinstance(outcome, str) else "acknowledged" for outcome in history.appends.values()
        )
        print(f"faults injected: {len(faults)} {dict(Counter(fault.kind for fault in faults))}")
        print(f"links: {dict(Counter(fault.link.name for fault in faults))}")
        print(f"elections: {self.epochs[-1] - self.epochs[0]}; copies: at least {len(self.replicas) - len(NAMES)}")
        print(f"appends: {dict(appends)}; lookups: {len(history.lookups)}; purged values: {len(history.purged)}")
        print(f"tasks: {dict(Counter(history.tasks.values()))}; {dict(self.application.counts)}")
        print(f"errors that clients handled: {dict(self.application.errors)}")
        titles = {
            MAX_PAUSE_S: "with a majority in sync",
            MAX_FAULT_S: "including a copy",
            None: "in overlapping faults",
        }
        for limit, title in titles.items():
            if pauses := [(pause_s, fault.description) for pause_s, fault in self.pauses if fault.max_pause_s == limit]:
                print(f"longest pause {title}: {max(pauses)[0]:.1f} s of {len(pauses)} faults, in {max(pauses)[1]}")


def steps_of(store: kafkalite.Store) -> list[int]:
    return [int(record.value or b"") for record in store.topic("steps", create=False).read()]


def choose_kinds(kinds: Sequence[str], draw: random.Random, budget_s: int) -> Iterator[str]:
    """Yield each kind once, and then shuffled rounds of `kinds` until the budget is spent."""
    due = sorted(set(kinds))
    draw.shuffle(due)
    for _ in budget.rounds(budget_s, at_least=len(due)):
        if not due:
            due = draw.sample(kinds, len(kinds))
        yield due.pop()


def main(budget_s: int, seed: int, kinds: Sequence[str]) -> bool:
    """Return whether the run had no problem."""
    run = Run(budget.seconds(budget_s), seed)
    try:
        run.inject(choose_kinds(kinds, run.draw, budget_s))
        run.finish()
        run.problems += itertools.islice(run.check(), 20)
    finally:
        print()
        run.report()
        problems = [*run.problems, *run.application.problems[:10]]
        print(f"problems: {len(problems)}", *problems, sep="\n")
    return not problems


if __name__ == "__main__":
    sys.exit(not main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:] or list(KINDS.elements())))
