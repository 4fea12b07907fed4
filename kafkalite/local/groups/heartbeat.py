"""HeartbeatService: this process's group members in one store, and the thread that maintains them.

Each store has its own thread, so that members stay alive while the background thread is busy. Every 50 ms it

- writes a heartbeat to each member's file,
- commits the offsets that each member has confirmed,
- interrupts the delivery to a member whose group has changed,
- computes a group's target assignment if its member did not stop to do so,
- checks the next member in the ring of each group's files. If that member is dead, it commits the confirmed offsets of
  all dead members and removes them.

A member holds its lock for its lifetime, so its death is noticed within one round. A thread that ran late removes no
member.

These rounds pause while all members wait for records, unless one of their groups has a member whose death only a round
would notice. A pool's supervisor notices that of its workers. A slow round, twice a second, always continues. It also
checks the ring of all files, for the members of groups that have no other member left.
"""

import contextlib
import threading
import weakref
from collections.abc import Callable, Container, Iterable, Sequence
from functools import partial
from typing import Final

from kafkalite.common.operation import Append, Priority
from kafkalite.errors import FencedMemberError, KafkaliteError, StoreBusyError
from kafkalite.formats.codec.internal_records import MAX_GROUP_ID_SIZE
from kafkalite.local.groups.events import Fence, Gone
from kafkalite.local.groups.group_log import load, member_names, members_of
from kafkalite.local.groups.member import Membership
from kafkalite.local.groups.step import StepResult, step
from kafkalite.log import Outage
from kafkalite.noop import do_nothing
from kafkalite.storage import internal_logs
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock, lifecycle
from kafkalite.system.background import BackgroundThread
from kafkalite.system.member_file import HEARTBEAT, TIMEOUT, MemberFile, file_name
from kafkalite.system.shared_page import epoch_slot

PROBE_SECONDS: Final = 0.05
SLOW_SECONDS: Final = 0.5
SLOW_ROUNDS_PER_PROBE: Final = 4
QUIET_MS: Final = 150
"""After three rounds without a heartbeat, a member may be stopped, so others monitor the members that it monitors."""
LATE_MS: Final = 1000
"""A thread that ran this late removes no member, because its own process was stopped."""

Removal = Gone | Fence
"""The events for members that do not leave by themselves."""


class HeartbeatService:
    """This process's group members in one store. There is one instance per engine."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self._lock = threading.Lock()
        self._members: list[Membership] = []
        self._is_scheduled = self._is_slow_scheduled = False
        self._peers: dict[str, tuple[int, set[str]]] = {}
        """By group: an epoch of the shared page, and the names of the members' files at that epoch."""
        self._last_round_ms = 0
        self._guard = Outage("maintaining group members")
        self._thread = BackgroundThread("kafkalite-heartbeat")
        lifecycle.reset_in_child(self._reset_in_child)

    def _reset_in_child(self) -> None:
        """Forget the parent's members in a forked child.

        Interrupt their deliveries first: continuing one would write positions to the file of the parent's member.
        """
        for member in self._members:
            member.interrupt()
        self._lock = threading.Lock()
        self._members = []
        self._is_scheduled = self._is_slow_scheduled = False
        self._thread = BackgroundThread("kafkalite-heartbeat")

    def add(self, member: Membership) -> None:
        """Start maintaining a member."""
        with self._lock:
            self._members.append(member)
            self._last_round_ms = clock.awake_ms()
            if not self._is_slow_scheduled:
                self._is_slow_scheduled = True
                self._thread.after(SLOW_SECONDS, self._slow_round)
        member.on_activity = self._resume
        self._resume()

    def _resume(self) -> None:
        """Schedule the next round, unless that is done. This takes no lock."""
        if not self._is_scheduled:
            self._is_scheduled = True
            try:
                self._thread.after(PROBE_SECONDS, self.round)
            except BaseException:  # Ctrl-C: perhaps there is no task
                self._is_scheduled = False
                raise

    def remove(self, member: Membership) -> None:
        """Stop maintaining a member."""
        with self._lock:
            if member in self._members:
                self._members.remove(member)
        member.on_activity = do_nothing

    # The thread's round

    def round(self) -> None:
        """Maintain all members once, and schedule the next round unless they are idle."""
        self._is_scheduled = False  # first: what a member does from now on schedules another round
        self._maintain_all()

    def _slow_round(self, number: int = 0) -> None:
        with self._lock:
            if not self._members or not self.engine.is_open:
                self._is_slow_scheduled = False
                return
        try:
            self._maintain_all(probes_store=not number % SLOW_ROUNDS_PER_PROBE)
        finally:
            self._thread.after(SLOW_SECONDS, partial(self._slow_round, number + 1))

    def _maintain_all(self, *, probes_store: bool = False) -> None:
        members, is_idle = list(self._members), False
        if not members or not self.engine.is_open:
            return
        try:
            now = clock.awake_ms()
            is_late, self._last_round_ms = now - self._last_round_ms > LATE_MS, now
            self.engine.member_files.beat()
            catalog = self.engine.positions().catalog
            failure: Exception | None = None
            for member in members:
                try:
                    self._maintain(member, now, catalog, is_late=is_late)
                except FencedMemberError:  # the member's own thread notices at its next request
                    member.interrupt()
                except StoreBusyError:  # the other members would time out as well
                    raise
                except Exception as error:  # noqa: BLE001  (a user's assignor may fail: the others still need maintenance)
                    failure = error
            needs_probes = self._probe_groups(members, now, is_late=is_late)
            if probes_store and not is_late:
                self._probe(now, quiet_ms=LATE_MS)
            if failure is not None:
                raise failure
            is_idle = not needs_probes and all(map(_is_idle, members))
            self._guard.end()
        except Exception as error:  # noqa: BLE001  (the next round tries again)
            if self.engine.is_open:
                self._guard.fail(error)
        finally:
            if not is_idle:
                self._resume()

    def _maintain(self, member: Membership, now: int, catalog: int, *, is_late: bool) -> None:
        if catalog not in (member.catalog, member.announced_catalog):
            member.announced_catalog = catalog
            self.engine.wakeup.notify_groups([member.slot])
        if member.has_changed():
            member.interrupt()
        self._check_poll_interval(member, now, is_late=is_late)
        if member.needs_refresh:
            self._refresh(member)
        if member.deadline_ms is not None and member.deadline_ms <= now:
            member.tick(is_late=is_late)
        if now >= member.commits_at_ms:
            member.commits_at_ms = now + member.settings["auto_commit_interval_ms"]
            # A member that waits for records has its last positions committed as soon as their sends are stored.
            file = member.file
            awaits_sends = member.is_waiting and file.is_limited() and _is_held_back(file)
            if not member.commit_confirmed() or awaits_sends:
                member.commits_at_ms = 0

    def _refresh(self, member: Membership) -> None:
        """Refresh a member's group once, on behalf of all members of this process that need it."""
        peers = [other for other in list(self._members) if other.needs_refresh and other.group_id == member.group_id]
        for other in peers:  # clear first: a later change needs another refresh
            other.needs_refresh = False
        try:
            member.refresh()
        except BaseException:
            for other in peers:
                other.needs_refresh = True
            raise
        for other in peers:
            other.record_deadline(member.deadline_ms, member.deadline_version)

    def _check_poll_interval(self, member: Membership, now: int, *, is_late: bool) -> None:
        """Fence a member that has not polled for too long. Time spent waiting for records does not count."""
        progress, limit = member.file.progress(), member.settings["max_poll_interval_ms"]
        if member.is_waiting or is_late or member.progress != progress:
            member.progress, member.polled_ms = progress, now
        elif now - member.polled_ms > limit:
            member.remove()

    def _probe_groups(self, members: Sequence[Membership], now: int, *, is_late: bool) -> bool:
        """Check the ring of each group that has members elsewhere. Return whether the next round must do so too."""
        own, known, self._peers = self.engine.member_files.own, self._peers, {}
        needs_probes = False
        for group_id, member in {one.group_id: one for one in members}.items():
            epoch = member.page.epochs[member.slot]
            seen, names = known.get(group_id, (-1, set()))
            if seen != epoch:  # it is raised before its transaction is committed
                seen, names = self.engine.read(_peers_at, group_id, epoch)
            self._peers[group_id] = seen, names
            others = [name for name in names if name not in own]
            is_supervised = all(member.pool_id and name.startswith(member.pool_id) for name in others)
            if not is_supervised and not is_late:
                self._probe(now, names)
            needs_probes |= not is_supervised or seen != epoch
        return needs_probes

    def _probe(self, now: int, ring: Iterable[str] | None = None, quiet_ms: int = QUIET_MS) -> None:
        """Check the members that follow each of this process's in a ring of names, up to the first healthy one."""
        own, names = self.engine.member_files.own, sorted(self.engine.member_files.names() if ring is None else ring)
        start = next((at for at, name in enumerate(names) if name in own), 0)
        is_healthy = True
        for name in [*names[start:], *names[:start]]:
            if name in own:
                is_healthy = False
            elif not is_healthy:
                is_healthy = self._is_healthy(name, now, quiet_ms)

    def _is_healthy(self, name: str, now: int, quiet_ms: int) -> bool:
        """Return whether a member monitors its successors. Remove it if it is dead, or was stopped for too long."""
        files = self.engine.member_files
        file = files.find(name)
        if file is None or not file.words[HEARTBEAT]:
            return False
        if not files.is_alive(name):
            self.remove_dead_members()
            return False
        silent = now - file.words[HEARTBEAT]
        if silent >= LATE_MS and silent > file.words[TIMEOUT]:
            self._remove({name}, Fence)
        return silent < quiet_ms

    def remove_dead_members(self, timeout: float = DEFAULT_TIMEOUT, *, group_ids: Sequence[str] = ()) -> None:
        """Remove all members whose processes have exited, and commit the offsets that they had confirmed.

        A joining member calls this first, and so can take over their partitions. With `group_ids`, this does nothing
        unless one of those consumer groups has such a member.
        """
        files = self.engine.member_files
        valid = (one for one in group_ids if len(one.encode()) <= MAX_GROUP_ID_SIZE)
        if group_ids and not any(files.dead(self.engine.read(member_names, one)) for one in valid):
            return
        if dead := files.dead():
            for name in dead - self._remove(dead, Gone, timeout):
                files.remove(name)  # a member of a share group, or one killed while it joined or left

    def _remove(
        self, names: Container[str], event: Callable[[str], Removal], timeout: float = DEFAULT_TIMEOUT
    ) -> set[str]:
        """Remove the members whose files have these names from their groups. Return the names that were found."""
        by_group: dict[str, StepResult] = {}
        files, page = self.engine.member_files, self.engine.wakeup.page

        def decide(snapshot: Snapshot) -> list[Append]:
            by_group.clear()
            for group_id, members in members_of(snapshot, names).items():
                loaded = load(snapshot, group_id, files)
                by_group[group_id] = step(loaded, list(map(event, members)), files, page, epoch_slot(group_id))
            records = [record for stepped in by_group.values() for record in stepped.records]
            return [internal_logs.append_of(OFFSETS_LOG, records)] if records else []

        found = self.engine.read(lambda snapshot: members_of(snapshot, names))
        if not found:
            return set()
        self.engine.decide(decide, timeout, waits=False, priority=Priority.DRAINING)
        for stepped in by_group.values():
            stepped.deactivate_files(files)
        self.engine.wakeup.notify_groups(map(epoch_slot, by_group))
        for member in list(self._members):
            if by_group.pop(member.group_id, None):  # once for each group
                with contextlib.suppress(KafkaliteError):  # the next round retries the refresh
                    self._refresh(member)
        return {file_name(member_id) for members in found.values() for member_id in members}


def _peers_at(snapshot: Snapshot, group_id: str, epoch: int) -> tuple[int, set[str]]:
    return epoch if snapshot.version() >= epoch else -1, member_names(snapshot, group_id)


def _is_held_back(file: MemberFile) -> bool:
    """Return whether unstored sends keep any confirmed position from being committed."""
    committable = file.committable()
    return any(position > committable.get(log_id, 0) for log_id, position in file.confirmed().items())


def _is_idle(member: Membership) -> bool:
    """Return whether a member waits for records, and the heartbeat thread has nothing left to do for it."""
    has_work = not member.commits_at_ms or member.needs_refresh or member.deadline_ms is not None
    return member.is_waiting and not has_work and member.settings["session_timeout_ms"] > 2 * LATE_MS


_creation_lock = threading.Lock()
_heartbeats: "weakref.WeakValueDictionary[Engine, HeartbeatService]" = weakref.WeakValueDictionary()
"""A heartbeat that has members is kept alive by its next task."""


def heartbeat_service(engine: Engine) -> HeartbeatService:
    """Return this process's `HeartbeatService` for a store."""
    with _creation_lock:
        return _heartbeats.get(engine) or _heartbeats.setdefault(engine, HeartbeatService(engine))
