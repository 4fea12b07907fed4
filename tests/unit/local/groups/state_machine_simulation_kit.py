"""Runs the simulation of groups, and has the faulty state machines that it must detect."""

from collections.abc import Mapping

from kafkalite.local.groups.events import NONE, ConsumerGroupMember, Install, MemberState, Owns, Tick
from kafkalite.local.groups.state_machine import GroupStateMachine
from tests.unit.local.groups.simulation import World

SEEDS = range(1, 121)
EVENTS = 250


class TakesBeforeRelease(GroupStateMachine):
    """What the target says is taken, whoever has it."""

    def _reconcile(self, member: ConsumerGroupMember, owners: dict[int, str], now_ms: int) -> bool:
        return super()._reconcile(member, {}, now_ms)


class ForgetsToRevoke(GroupStateMachine):
    """What is not in the target is dropped, and the member not asked."""

    def _reconcile(self, member: ConsumerGroupMember, owners: dict[int, str], now_ms: int) -> bool:
        did = super()._reconcile(member, owners, now_ms)
        if member.revoking:
            member.revoking = NONE
            member.state = MemberState.STABLE
            member.deadline_ms = None
        return did


class StopsTheWorld(GroupStateMachine):
    """The eager protocol: everything is given up before anything is taken."""

    def _reconcile(self, member: ConsumerGroupMember, owners: dict[int, str], now_ms: int) -> bool:
        did = super()._reconcile(member, owners, now_ms)
        if did and member.revoking:
            member.revoking = member.owned
            member.assigned = NONE
        return did


class WaitsForEver(GroupStateMachine):
    """Nobody is fenced for not giving up."""

    def _tick(self, event: Tick, now_ms: int) -> None:
        for member in self.members.values():
            if member.revoking:
                member.deadline_ms = now_ms + 10_000
        super()._tick(event, now_ms)


class AsksOnce(GroupStateMachine):
    """A target that nobody computed is not asked for again."""

    def _tick(self, event: Tick, now_ms: int) -> None:
        self.target_deadline_ms = None
        super()._tick(event, now_ms)


class BelievesAnOldEpoch(GroupStateMachine):
    """A target for an epoch that is over is installed."""

    def _install(self, event: Install, now_ms: int) -> None:
        super()._install(Install(self.epoch, event.target), now_ms)


class ReleasesAll(GroupStateMachine):
    """A heartbeat that says what it has is taken for one that has given everything up."""

    def _owns(self, event: Owns, now_ms: int) -> None:
        member = self.members[event.member_id]
        super()._owns(Owns(event.member_id, event.epoch, event.owned and event.owned - member.revoking), now_ms)


class RemovesInSilence(GroupStateMachine):
    """Nobody computes a new target when a member is gone."""

    def _raise_epoch(self, now_ms: int) -> None:
        super()._raise_epoch(now_ms)
        if self._is_removing:
            self.target_epoch = self.epoch
            self.target_deadline_ms = None

    _is_removing = False

    def _remove(self, removed: object, now_ms: int) -> None:
        self._is_removing = True
        try:
            super()._remove(removed, now_ms)  # type: ignore[arg-type]
        finally:
            self._is_removing = False


class LosesTheStatic(GroupStateMachine):
    """A static member that returns starts with nothing, and its target is forgotten."""

    def _forget(self, member: ConsumerGroupMember) -> None:
        if member.is_away:
            self.target = dict.fromkeys(self.target, NONE)
        super()._forget(member)


CANARIES: Mapping[str, type[GroupStateMachine]] = {
    broken.__name__: broken
    for broken in (
        TakesBeforeRelease, ForgetsToRevoke, StopsTheWorld, WaitsForEver, AsksOnce, BelievesAnOldEpoch,
        ReleasesAll, RemovesInSilence, LosesTheStatic,
    )
}  # fmt: skip


def run_all(kind: type[GroupStateMachine]) -> None:
    for seed in SEEDS:
        World(seed, kind("g")).run(EVENTS)
