"""HeartbeatService: this process's group members in one store, and the thread that maintains them.

Each store has its own thread, so that members stay alive while the background thread is busy. In one *heartbeat round*
every 50 ms, the thread

- writes a heartbeat to each member's file,
- commits the offsets that each member has confirmed,
- interrupts the delivery to a member whose group has changed,
- computes a group's target assignment if its member kept reading instead (`Membership.needs_refresh`),
- probes each group: it checks the next member in the *ring*, which is the sorted names of the members' files. If that
  member is dead, it commits the confirmed offsets of all dead members and removes them.

A member holds a file lock for its lifetime, so its death is noticed within one round. A thread that ran late removes no
member.

These rounds pause while all members wait for records, unless one of their groups has a member whose death only a round
would notice. The death of a pool's worker is noticed by its supervisor instead. A slow round, twice a second, always
continues. It also checks the ring of all files, for the members of groups that have no other member left.

While a producer of this process has unstored sends, the member file has a limit: only offsets that were confirmed
before those sends may be committed.
"""

import contextlib
import weakref
from collections.abc import Callable, Container, Iterable, Sequence
from functools import partial
from typing import Final

from kafkalite.backend.operation import Append, Priority
from kafkalite.errors import FencedMemberError, KafkaliteError, StoreBusyError
from kafkalite.formats.codec.internal_records import MAX_GROUP_ID_SIZE
from kafkalite.local.groups.events import Fence, Gone
from kafkalite.local.groups.group_log import load, member_names, members_of
from kafkalite.local.groups.member import Membership
from kafkalite.local.groups.step import StepResult, step
from kafkalite.runtime import mutex
from kafkalite.runtime.log import Outage
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage import internal_logs
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock, forking
from kafkalite.system.background import BackgroundThread
from kafkalite.system.member_file import HEARTBEAT, TIMEOUT, MemberFile, file_name
from kafkalite.system.shared_page import epoch_cell

PROBE_SECONDS: Final = 0.05
SLOW_SECONDS: Final = 0.5
SLOW_ROUNDS_PER_PROBE: Final = 4
"""One in this many slow rounds probes the members of all groups."""
QUIET_MS: Final = 150
"""After three rounds without a heartbeat, a member may be stopped, so others monitor the members that it monitors."""
LATE_MS: Final = 1000
"""A thread that ran this late removes no member, because its own process was stopped."""
_UNKNOWN_EPOCH: Final = -1
"""Equals no epoch in the shared page, so a group's members are read again in the next round."""

Removal = Gone | Fence
"""The events for members that do not leave by themselves."""


class HeartbeatService:
    """This process's group members in one store. There is one instance per engine."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self._lock = mutex.Lock()
        self._members: list[Membership] = []
        self._is_scheduled = False
        self._is_slow_scheduled = False
        self._peers: dict[str, tuple[int, set[str]]] = {}
        """By group: its epoch in the shared page, which grows with each change, and its members' file names then."""
        self._last_round_ms = 0
        self._outage = Outage("maintaining group members")
        self._thread = BackgroundThread("kafkalite-heartbeat")
        forking.reset_in_child(self._reset_in_child)

    def _reset_in_child(self) -> None:
        """Forget the parent's members in a forked child."""
        self._lock = mutex.Lock()
        self._members = []
        self._is_scheduled = False
        self._is_slow_scheduled = False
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
        """Schedule the next round, unless one is already scheduled. This takes no lock."""
        if not self._is_scheduled:
            self._is_scheduled = True
            try:
                self._thread.after(PROBE_SECONDS, self.round)
            except BaseException:
                # Ctrl-C may have come before the round was scheduled. The next call must try again.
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
        # The flag is cleared first, so that a member's activity during this round schedules another one.
        self._is_scheduled = False
        self._maintain_all()

    def _slow_round(self, number: int = 0) -> None:
        """Maintain all members even if they are idle, and schedule the next slow round while there are any."""
        with self._lock:
            if not self._members or not self.engine.is_open:
                self._is_slow_scheduled = False
                return
        try:
            self._maintain_all(probes_store=number % SLOW_ROUNDS_PER_PROBE == 0)
        finally:
            self._thread.after(SLOW_SECONDS, partial(self._slow_round, number + 1))

    def _maintain_all(self, *, probes_store: bool = False) -> None:
        """Do the work of one round, and log its errors. With `probes_store`, also probe the members of all groups."""
        members = list(self._members)
        if not members or not self.engine.is_open:
            return

        is_idle = False
        try:
            now_ms = clock.awake_ms()
            is_late = now_ms - self._last_round_ms > LATE_MS
            self._last_round_ms = now_ms
            self.engine.member_files.beat()

            catalog = self.engine.positions().catalog
            failure: Exception | None = None
            for member in members:
                try:
                    self._maintain(member, now_ms, catalog, is_late=is_late)
                except FencedMemberError:  # the member's own thread notices at its next request
                    member.interrupt()
                except StoreBusyError:  # the other members would time out as well
                    raise
                except Exception as error:  # noqa: BLE001  (a user's assignor may fail: the others still need maintenance)
                    failure = error

            needs_probes = self._probe_groups(members, now_ms, is_late=is_late)
            if probes_store and not is_late:
                self._probe(now_ms, quiet_ms=LATE_MS)

            if failure is not None:
                raise failure
            is_idle = not needs_probes and all(map(_is_idle, members))
            self._outage.end()
        except Exception as error:  # noqa: BLE001  (the next round tries again)
            if self.engine.is_open:
                self._outage.fail(error)
        finally:
            if not is_idle:
                self._resume()

    def _maintain(self, member: Membership, now_ms: int, catalog: int, *, is_late: bool) -> None:
        """Do one round's work for a member. `catalog` is the current version of the store's catalog of topics."""
        if catalog not in (member.catalog, member.announced_catalog):
            # Topics have changed. The announcement makes `has_changed` true, so that the member checks its topics.
            member.announced_catalog = catalog
            self.engine.wakeup.notify_groups([member.epoch_cell])
        if member.has_changed():
            member.interrupt()

        self._check_poll_interval(member, now_ms, is_late=is_late)
        if member.needs_refresh:
            self._refresh(member)
        if member.deadline_ms is not None and member.deadline_ms <= now_ms:
            # A member is overdue to revoke partitions or to return, or the group still lacks a target assignment.
            member.tick(is_late=is_late)

        if now_ms >= member.commits_at_ms:
            member.commits_at_ms = now_ms + member.settings["auto_commit_interval_ms"]
            # A member that waits for records has its last positions committed as soon as their sends are stored.
            file = member.file
            awaits_sends = member.is_waiting and file.is_limited() and _is_held_back(file)
            # `commit_confirmed` returns False if the member has yet to apply a change of the group.
            if not member.commit_confirmed() or awaits_sends:
                member.commits_at_ms = 0  # the next round tries again

    def _refresh(self, member: Membership) -> None:
        """Refresh a member's group once, on behalf of all members of this process that need it."""
        peers = [other for other in list(self._members) if other.needs_refresh and other.group_id == member.group_id]
        # The flags are cleared first, because a change during the refresh needs another one.
        for other in peers:
            other.needs_refresh = False

        try:
            member.refresh()
        except BaseException:
            for other in peers:
                other.needs_refresh = True
            raise

        for other in peers:
            other.record_deadline(member.deadline_ms, member.deadline_version)

    def _check_poll_interval(self, member: Membership, now_ms: int, *, is_late: bool) -> None:
        """Fence a member that has a time limit and has not polled within it. Waiting for records does not count."""
        max_interval_ms = member.settings["max_poll_interval_ms"]
        if max_interval_ms == -1:
            return

        # This value changes with each record that the application requests, which counts as a poll.
        progress = member.file.progress()
        if member.is_waiting or is_late or member.progress != progress:
            member.progress = progress
            member.polled_ms = now_ms
        elif now_ms - member.polled_ms > max_interval_ms:
            member.remove()

    def _probe_groups(self, members: Sequence[Membership], now_ms: int, *, is_late: bool) -> bool:
        """Probe each group that has members in other processes. Return whether the next round must do so too."""
        own_files = self.engine.member_files.own
        cached_peers = self._peers
        self._peers = {}
        member_by_group = {member.group_id: member for member in members}

        needs_probes = False
        for group_id, member in member_by_group.items():
            epoch = member.page.epochs[member.epoch_cell]
            names_epoch, names = cached_peers.get(group_id, (_UNKNOWN_EPOCH, set()))
            if names_epoch != epoch:
                names_epoch, names = self.engine.read(_peers_at, group_id, epoch)
            self._peers[group_id] = names_epoch, names

            # Workers of the same pool need no probe, because the pool's supervisor notices their death.
            foreign_names = [name for name in names if name not in own_files]
            is_supervised = all(member.pool_id and name.startswith(member.pool_id) for name in foreign_names)
            if not is_supervised and not is_late:
                self._probe(now_ms, names)
            if not is_supervised or names_epoch != epoch:
                needs_probes = True
        return needs_probes

    def _probe(self, now_ms: int, ring: Iterable[str] | None = None, quiet_ms: int = QUIET_MS) -> None:
        """Check the members that follow each member of this process in a ring, up to the first healthy one.

        That one checks its own successors. `ring` has the names of member files, by default all in the store.
        """
        own_files = self.engine.member_files.own
        if ring is None:
            ring = self.engine.member_files.names()
        names = sorted(ring)
        start = next((index for index, name in enumerate(names) if name in own_files), 0)

        must_check = False
        for name in [*names[start:], *names[:start]]:
            if name in own_files:
                must_check = True
            elif must_check:
                must_check = not self._probe_member(name, now_ms, quiet_ms)

    def _probe_member(self, name: str, now_ms: int, quiet_ms: int) -> bool:
        """Return whether a member monitors its successors. Remove it if it is dead, or was stopped for too long.

        A member does so if its last heartbeat is less than `quiet_ms` old.
        """
        files = self.engine.member_files
        file = files.find(name)
        if file is None or not file.words[HEARTBEAT]:
            return False  # the member is away, or was already removed
        if not files.is_alive(name):
            self.remove_dead_members()
            return False

        silent_ms = now_ms - file.words[HEARTBEAT]
        if silent_ms >= LATE_MS and silent_ms > file.words[TIMEOUT]:
            self._remove({name}, Fence)
        return silent_ms < quiet_ms

    def remove_dead_members(self, timeout: float = DEFAULT_TIMEOUT, *, group_ids: Sequence[str] = ()) -> None:
        """Remove all members whose processes have exited, and commit the offsets that they had confirmed.

        A joining member calls this first, and so can take over their partitions. With `group_ids`, this does nothing
        unless one of those consumer groups has such a member.
        """
        files = self.engine.member_files
        if group_ids:
            valid_ids = (group_id for group_id in group_ids if len(group_id.encode()) <= MAX_GROUP_ID_SIZE)
            has_dead_member = any(files.dead(self.engine.read(member_names, group_id)) for group_id in valid_ids)
            if not has_dead_member:
                return

        dead_names = files.dead()
        if not dead_names:
            return
        removed_names = self._remove(dead_names, Gone, timeout)
        # The other files belong to members of share groups, or to members that were killed while they joined or left.
        for name in dead_names - removed_names:
            files.remove(name)

    def _remove(
        self, names: Container[str], event: Callable[[str], Removal], timeout: float = DEFAULT_TIMEOUT
    ) -> set[str]:
        """Remove the members whose files have these names from their groups. Return the names that were found.

        `event` is `Gone` for a process that has exited, whose static members keep their place until their sessions
        expire. `Fence` removes static members too.
        """
        results_by_group: dict[str, StepResult] = {}
        files = self.engine.member_files
        page = self.engine.wakeup.page

        def decide(snapshot: Snapshot) -> list[Append]:
            results_by_group.clear()  # the engine may call this function more than once
            records = []
            for group_id, member_ids in members_of(snapshot, names).items():
                loaded = load(snapshot, group_id, files)
                events = [event(member_id) for member_id in member_ids]
                # The step's records also commit the offsets that these members had confirmed.
                result = step(loaded, events, files, page, epoch_cell(group_id))
                results_by_group[group_id] = result
                records += result.records
            return [internal_logs.append_of(OFFSETS_LOG, records)] if records else []

        # The write lock is not needed if no group has such a member.
        members_by_group = self.engine.read(lambda snapshot: members_of(snapshot, names))
        if not members_by_group:
            return set()

        # This does not wait for a flush, and its priority lets it use the reserve of a full store.
        self.engine.decide(decide, timeout, waits=False, priority=Priority.DRAINING)
        for result in results_by_group.values():
            result.deactivate_files(files)
        self.engine.wakeup.notify_groups(map(epoch_cell, results_by_group))

        # One member of each changed group computes the group's new target assignment.
        for member in list(self._members):
            if member.group_id in results_by_group:
                del results_by_group[member.group_id]
                with contextlib.suppress(KafkaliteError):  # the next round retries the refresh
                    self._refresh(member)
        return {file_name(member_id) for member_ids in members_by_group.values() for member_id in member_ids}


def _peers_at(snapshot: Snapshot, group_id: str, epoch: int) -> tuple[int, set[str]]:
    """Return the epoch for which a group's members may be cached, and the names of their files.

    An epoch is raised before its transaction is committed, so the snapshot may not show that change yet.
    """
    names_epoch = epoch if snapshot.version() >= epoch else _UNKNOWN_EPOCH
    return names_epoch, member_names(snapshot, group_id)


def _is_held_back(file: MemberFile) -> bool:
    """Return whether unstored sends keep any confirmed position from being committed."""
    committable = file.committable()
    return any(position > committable.get(log_id, 0) for log_id, position in file.confirmed().items())


def _is_idle(member: Membership) -> bool:
    """Return whether a member waits for records, and the heartbeat thread has nothing left to do for it."""
    is_commit_due = member.commits_at_ms == 0
    has_work = is_commit_due or member.needs_refresh or member.deadline_ms is not None
    # An idle member gets heartbeats only from the slow rounds, which is too rare for a short session.
    return member.is_waiting and not has_work and member.settings["session_timeout_ms"] > 2 * LATE_MS


_creation_lock = mutex.Lock()
_heartbeats: "weakref.WeakValueDictionary[Engine, HeartbeatService]" = weakref.WeakValueDictionary()
"""The service of each engine. One that has members is kept alive by its next scheduled round."""


def heartbeat_service(engine: Engine) -> HeartbeatService:
    """Return this process's `HeartbeatService` for a store."""
    with _creation_lock:
        service = _heartbeats.get(engine)
        if service is None:
            service = _heartbeats.setdefault(engine, HeartbeatService(engine))
        return service
