"""Kafka clients in consumer groups: they and embedded members share partitions, and each partition has one owner."""

import random
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreBusyError
from kafkalite.local.groups import admin
from kafkalite.local.groups.assignors import range_assignor
from kafkalite.local.groups.group_log import Committed, groups_with_clients
from kafkalite.network.protocol.apis.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest, TopicPartitions
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError
from kafkalite.network.server.groups import patterns
from kafkalite.network.server.groups.consumer_groups import ConsumerGroups, HeartbeatOutcome, TopicAccess
from kafkalite.storage import group_config
from tests.kit.manual_clock import ManualClock, until
from tests.unit.local.groups.kit import FIRST, SECOND, filled, offsets

Open = Callable[..., kafkalite.Store]
SESSION_MS = 45_000


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "s.klite"


@pytest.fixture
def store(open_store: Open, path: Path) -> kafkalite.Store:
    opened = open_store(path)
    filled(opened, 3, partitions=2)
    return opened


@pytest.fixture
def groups(store: kafkalite.Store) -> Iterator[ConsumerGroups]:
    coordinator = ConsumerGroups(engine_of(store), SESSION_MS)
    yield coordinator
    coordinator.close()


class Client:
    """A Kafka client as its protocol shows it; `partitions` are those of topic `t` that it was told last."""

    def __init__(self, groups: ConsumerGroups, member_id: str = "one", **fields: Any) -> None:
        self.groups = groups
        self.member_id = member_id
        self.partitions: set[int] = set()
        self.epoch = 0
        self.topic_id = b""
        self.join(**fields)

    def join(self, **fields: Any) -> None:
        defaults: dict[str, Any] = {"rebalance_timeout_ms": 300_000, "subscribed_topic_names": ["t"]}
        self.epoch = 0
        self.beat(topic_partitions=[], **defaults | fields)

    def beat(self, **fields: Any) -> HeartbeatOutcome:
        request = ConsumerGroupHeartbeatRequest(
            **{"group_id": "g", "member_id": self.member_id, "member_epoch": self.epoch} | fields
        )
        answer = self.groups.heartbeat(request, "client", "/127.0.0.1")
        self.epoch = answer.epoch
        self._note(answer.assignment)
        return answer

    def _note(self, assignment: Mapping[bytes, Any] | None) -> None:
        if assignment is not None:
            self.partitions = {number for numbers in assignment.values() for number in numbers}
            self.topic_id = next(iter(assignment), self.topic_id)

    def has(self, *partitions: int) -> HeartbeatOutcome:
        """Say which partitions it has."""
        listed = [TopicPartitions(topic_id=self.topic_id, partitions=partitions)] if partitions else []
        return self.beat(topic_partitions=listed)


def owners(store: kafkalite.Store) -> dict[int, str | None]:
    return {
        partition.partition: partition.owner for partition in admin.describe_group(engine_of(store), "g").partitions
    }


def refused(call: Callable[[], object]) -> int:
    with pytest.raises(RefusalError) as caught:
        call()
    return caught.value.kafka_code


def test_a_client_owns_a_partition_until_it_confirms_the_revocation(
    store: kafkalite.Store, groups: ConsumerGroups
) -> None:
    client = Client(groups)
    assert client.epoch == 1
    assert client.partitions == {0, 1}
    client.has(0, 1)
    with store.consumer_group("g", ["t"]) as group:
        assert group.assignment == []
        client.beat()
        assert len(client.partitions) == 1
        client.beat()
        client.has(0, 1)
        assert group.poll(timeout=0) == []
        (kept,) = client.partitions
        client.has(kept)
        assert {record.partition for record in group.poll(timeout=60)} == {1 - kept}
        assert owners(store) == {kept: "one", 1 - kept: group.member_id}
    client.beat()
    assert client.partitions == {0, 1}


def test_a_partition_never_sent_to_a_client_moves_with_its_next_heartbeat(
    store: kafkalite.Store, groups: ConsumerGroups
) -> None:
    by_range = {"partition_assignment_strategy": "range"}  # gives the last partition to the client, each time
    with store.consumer_group("g", ["t"], **by_range) as first:
        client = Client(groups)
        until(lambda: first.poll(timeout=0) or len(first.assignment) == 1, "the first member gives one up")
        client.beat()
        (told,) = client.partitions
        client.has(told)
    with store.consumer_group("g", ["t"], **by_range) as second:  # the client got the other one in between, unnoticed
        assert second.assignment == []
        assert client.beat().assignment is None
        assert {record.partition for record in second.poll(timeout=60)} == {1 - told}


def test_clients_may_name_different_assignors(groups: ConsumerGroups) -> None:
    first = Client(groups, "one", server_assignor="uniform")
    second = Client(groups, "two", server_assignor="range")

    first.beat()
    first.has(*first.partitions)
    second.beat()

    assert first.partitions == {0}
    assert second.partitions == {1}


def test_a_partition_just_sent_to_a_client_is_not_reassigned(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    first, second = (Client(groups, name, server_assignor="range") for name in ("one", "two"))
    first.beat()
    first.has(0)
    second.beat(member_epoch=-1)
    first.beat()
    assert first.partitions == {0, 1}
    second = Client(groups, "two", server_assignor="range")
    first.has(0)  # a late list: it has been told of 1 since, and begins that
    assert first.partitions == {0}
    second.beat()
    assert second.partitions == set()
    first.has(0, 1)
    first.has(0)
    second.beat()
    assert second.partitions == {1}


def test_an_answer_that_was_lost_is_repeated(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups)
    client.has(0, 1)
    before = client.epoch
    with store.consumer_group("g", ["t"]):
        client.beat()
        client.has(*client.partitions)
        assert client.epoch > before
        kept = client.partitions
        client.epoch = before
        fields = {"subscribed_topic_names": ["t"], "rebalance_timeout_ms": 300_000}
        client.partitions = set()
        client.beat(topic_partitions=[], **fields)
        assert client.partitions == kept


def test_a_revocation_is_repeated_until_it_is_confirmed(groups: ConsumerGroups) -> None:
    client = Client(groups)
    client.has(0, 1)
    Client(groups, "two")
    lost = client.beat()
    assert len(client.partitions) == 1
    assert client.beat() == lost._replace(topics=()), "a repetition records nothing"
    client.has(*client.partitions)
    assert client.beat().assignment is None


def test_a_partition_gained_in_the_same_epoch_is_repeated_until_it_is_confirmed(groups: ConsumerGroups) -> None:
    client = Client(groups)
    client.has(0, 1)
    two = Client(groups, "two")
    client.beat()
    client.has(*client.partitions)
    epoch = two.epoch
    lost = two.beat()
    assert lost.epoch == epoch
    assert len(two.partitions) == 1
    assert two.beat().assignment == lost.assignment
    two.has(*two.partitions)
    assert two.beat().assignment is None


def test_a_client_that_misses_new_epochs_keeps_its_partitions(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups)
    client.has(0, 1)
    for name in "ab":
        store.topic(name)
        Client(groups, name, subscribed_topic_names=[name])
        client.beat(member_epoch=1)
    assert client.beat().epoch == 3
    assert owners(store)[0] == "one"
    assert client.partitions == {0, 1}
    assert refused(lambda: client.beat(member_epoch=1)) == ErrorCode.FENCED_MEMBER_EPOCH


def test_a_partition_that_a_client_never_heard_of_is_offered_before_it_is_revoked(groups: ConsumerGroups) -> None:
    first, second = (Client(groups, name, server_assignor="range") for name in ("one", "two"))
    first.beat()
    first.has(0)
    second.beat(member_epoch=-1)
    first.beat()  # it misses partition 1
    second = Client(groups, "two", server_assignor="range")
    first.beat()
    assert first.partitions == {0}, "which it has listed already"
    first.beat()
    assert first.partitions == {0, 1}
    first.has(0, 1)
    first.has(*first.partitions)
    second.beat()
    assert first.partitions == {0}
    assert second.partitions == {1}


def test_a_client_whose_list_crosses_a_lost_revocation_is_told_again(groups: ConsumerGroups) -> None:
    """Its list looks like a confirmation, but is about an earlier assignment, and it is going to apply the next one."""
    first, second = (Client(groups, name, server_assignor="range") for name in ("one", "two"))
    first.beat()
    assert first.partitions == {0}, "which it begins to apply"
    first.has()
    second.beat(member_epoch=-1)
    first.beat()
    assert first.partitions == {0, 1}, "which has to wait"

    second = Client(groups, "two", server_assignor="range")
    first.beat()
    first.partitions = {0, 1}  # It misses this revocation.
    first.has(0)
    first.partitions = {0, 1}  # It misses this response too, and so repeats its request.
    first.has(0)
    second.beat()
    assert second.partitions == {1}
    assert first.partitions == {0}


def test_epochs_and_members_that_are_unknown_are_refused(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups)
    assert refused(lambda: client.beat(member_epoch=7)) == ErrorCode.FENCED_MEMBER_EPOCH
    assert refused(lambda: client.beat(member_id="other")) == ErrorCode.UNKNOWN_MEMBER_ID
    assert refused(lambda: client.beat(member_id="other", member_epoch=-1)) == ErrorCode.UNKNOWN_MEMBER_ID
    with store.consumer_group("g", ["t"]) as group:
        taken = {"member_id": group.member_id, "member_epoch": 0, "rebalance_timeout_ms": 1}
        assert refused(lambda: client.beat(**taken)) == 42, "an embedded member's id"
    assert refused(lambda: client.beat(member_epoch=-3)) == 42
    assert refused(lambda: Client(groups, "new", rebalance_timeout_ms=-1)) == 42
    assert refused(lambda: Client(groups, "new", server_assignor="mine")) == ErrorCode.UNSUPPORTED_ASSIGNOR
    assert refused(lambda: Client(groups, "new", subscribed_topic_regex="(")) == 128
    assert client.beat().epoch == 1
    assert [member.member_id for member in admin.describe_group(engine_of(store), "g").members] == ["one"]


def test_the_longest_ids_fit_a_key(groups: ConsumerGroups) -> None:
    assert Client(groups, "m" * 254, group_id="g" * 249).partitions == {0, 1}
    assert refused(lambda: Client(groups, "m" * 255, group_id="g" * 249)) == 42
    joining = {"group_id": "g" * 249, "member_epoch": 0, "rebalance_timeout_ms": 1, "subscribed_topic_names": ["t"]}
    assert groups.heartbeat(ConsumerGroupHeartbeatRequest(member_id="", **joining), "€" * 100, "/127.0.0.1").epoch


def test_a_client_that_joins_again_has_lost_its_partitions(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups)
    other = Client(groups, "other")
    client.beat()
    assert other.partitions == set()
    client.join()
    other.beat()
    assert len(client.partitions) == 1
    assert client.partitions | other.partitions == {0, 1}


def test_a_silent_client_is_removed(store: kafkalite.Store) -> None:
    groups = ConsumerGroups(engine_of(store), 50)
    client = Client(groups)

    def is_removed() -> bool:
        groups.tick()
        return not admin.describe_group(engine_of(store), "g").members

    until(is_removed, "its session ends")
    assert refused(client.beat) == ErrorCode.UNKNOWN_MEMBER_ID
    client.join()
    assert client.partitions == {0, 1}
    groups.close()


def test_a_group_s_own_session_timeout_applies(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups)
    engine = engine_of(store)
    engine.decide(lambda snapshot: group_config.alter(snapshot, "g", {"consumer_session_timeout_ms": 1}))
    client.beat()

    def is_removed() -> bool:
        groups.tick()
        return not admin.describe_group(engine, "g").members

    until(is_removed, "its session ends")


def test_a_static_client_finds_its_partitions_again(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups, instance_id="desk-1")
    other = Client(groups, "other", instance_id="desk-2")
    client.beat()
    client.has(*client.partitions)
    other.beat()
    had = client.partitions
    assert refused(lambda: Client(groups, "new", instance_id="desk-1")) == ErrorCode.UNRELEASED_INSTANCE_ID
    assert client.beat(member_epoch=-2) == HeartbeatOutcome("one", -2)
    other.beat()
    assert other.partitions == {0, 1} - had
    assert Client(groups, "new", instance_id="desk-1").partitions == had
    other.beat(member_epoch=-1)
    assert [member.member_id for member in admin.describe_group(engine_of(store), "g").members] == ["new"]


def test_a_static_client_may_repeat_its_join_until_it_has_used_its_epoch(groups: ConsumerGroups) -> None:
    client = Client(groups, instance_id="A")
    client.join(instance_id="A")
    assert client.partitions == {0, 1}
    client.has(0, 1)
    assert refused(lambda: client.join(instance_id="A")) == ErrorCode.UNRELEASED_INSTANCE_ID


def test_a_client_keeps_its_instance_id_if_another_one_is_refused(groups: ConsumerGroups) -> None:
    client = Client(groups, instance_id="A")
    Client(groups, "two", instance_id="B")
    epoch = client.epoch
    assert refused(lambda: client.join(instance_id="B")) == ErrorCode.UNRELEASED_INSTANCE_ID
    assert client.beat(member_epoch=epoch, instance_id="A").member_id == "one"


def test_a_restarted_server_resumes_the_clients(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups, instance_id="desk-1")
    client.has(0, 1)
    groups.close()
    client.groups = ConsumerGroups(engine_of(store), SESSION_MS)
    client.groups.resume()
    assert client.beat().epoch == 1
    assert client.partitions == {0, 1}
    with store.consumer_group("g", ["t"]) as group:
        client.beat()
        client.has(*client.partitions)
        assert group.poll(timeout=60)
    client.groups.close()


def test_without_a_server_embedded_members_take_over(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups)
    groups.close()
    with store.consumer_group("g", ["t"]) as group:
        assert group.assignment == [FIRST, SECOND]
    client.groups = ConsumerGroups(engine_of(store), SESSION_MS)
    client.groups.resume()
    assert refused(client.beat) == ErrorCode.UNKNOWN_MEMBER_ID


def test_members_continue_at_each_others_offsets(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups)
    client.has(0, 1)
    commits = {FIRST: Committed(2), SECOND: Committed(2)}
    assert set(groups.commit("g", commits, "one", client.epoch).values()) == {ErrorCode.NONE}
    assert set(groups.commit("g", commits, "one", 9).values()) == {ErrorCode.STALE_MEMBER_EPOCH}
    with store.consumer_group("g", ["t"]) as group:
        client.beat()
        (kept,) = client.partitions
        client.has(kept)
        assert offsets(group.poll(timeout=60)) == [2]
        group.commit()
        gone = TopicPartition("t", 1 - kept)
        missing = TopicPartition("t", 9)
        assert groups.commit("g", {gone: Committed(0)}, "one", client.epoch) == {gone: ErrorCode.STALE_MEMBER_EPOCH}
        assert groups.commit("g", {missing: Committed(0)}, "one", client.epoch) == {missing: 3}
    assert admin.read_offsets(engine_of(store), "g")[gone].offset == 3


def test_a_member_whose_new_subscription_is_refused_stays_and_can_leave(
    store: kafkalite.Store, groups: ConsumerGroups
) -> None:
    first = Client(groups)
    second = Client(groups, "two")
    first.beat()
    first.has(*first.partitions)
    second.beat()
    assert len(second.partitions) == 1
    assert refused(lambda: first.join(server_assignor="mine")) == ErrorCode.UNSUPPORTED_ASSIGNOR
    first.beat(member_epoch=-1)
    second.beat()
    assert second.partitions == {0, 1}


def test_an_id_names_one_member_in_all_groups(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups)
    assert refused(lambda: client.beat(group_id="h", member_epoch=0, rebalance_timeout_ms=1)) == 42
    with store.consumer_group("g", ["t"]):
        assert client.beat(member_epoch=client.epoch)
    assert [member.member_id for member in admin.describe_group(engine_of(store), "g").members] == ["one"]


def test_a_silent_client_is_removed_when_the_store_is_free_again(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = ConsumerGroups(engine_of(store), 50)
    Client(groups)

    is_tried = list[bool]()

    def refuse(*_: object, **__: object) -> None:
        is_tried.append(True)
        raise StoreBusyError("another process writes")

    with monkeypatch.context() as patch:
        patch.setattr(engine_of(store), "decide", refuse)
        until(lambda: (groups.tick(), is_tried)[1], "its session ends")
    until(lambda: (groups.tick(), not groups.has_client("g", "one"))[1], "the next try")
    assert engine_of(store).read(groups_with_clients) == []
    groups.close()


class Reader:
    """A client that takes its time to apply an assignment, and may miss answers. It reads the partitions `has`."""

    def __init__(self, groups: ConsumerGroups, chance: random.Random, member_id: str) -> None:
        self._groups = groups
        self._chance = chance
        self._id = member_id
        self._forget()

    def _forget(self) -> None:
        self.has: set[tuple[bytes, int]] = set()
        self._target: set[tuple[bytes, int]] = set()
        self._applies: set[tuple[bytes, int]] | None = None
        self._epoch = 0
        self._owes_list = self._says_all = True

    def step(self) -> None:
        """Do what a client may do next."""
        act = self._chance.choices([self.beat, self.apply, self.restart], [10, 10, 2])[0]
        act()

    def apply(self) -> None:
        """Begin to apply the assignment, or end that."""
        if self._applies is None:
            self._applies = set(self._target)
        else:
            self.has = self._applies
            self._applies = None
            self._owes_list = True

    def restart(self) -> None:
        if self._chance.random() < 0.5 and self._epoch:
            self._send(member_epoch=-1)
        self._forget()

    def beat(self, loss: float = 0.1) -> None:
        if self._says_all:
            self._applies = None
        topics = {
            topic_id: [number for owned_topic_id, number in self.has if owned_topic_id == topic_id]
            for topic_id, _ in self.has
        }
        listed = [TopicPartitions(topic_id=topic_id, partitions=numbers) for topic_id, numbers in topics.items()]
        wishes = {"rebalance_timeout_ms": 300_000, "subscribed_topic_names": ["t"]} if self._says_all else {}
        try:
            answer = self._send(topic_partitions=listed if self._owes_list or self._says_all else None, **wishes)
        except RefusalError:
            self._forget()
            return
        self._owes_list = False
        self._says_all = self._chance.random() < loss
        if not self._says_all:
            self._epoch = answer.epoch
            if answer.assignment is not None:
                self._target = {(topic_id, number) for topic_id, all_ in answer.assignment.items() for number in all_}

    def _send(self, **fields: Any) -> HeartbeatOutcome:
        request_fields = {"group_id": "g", "member_id": self._id, "member_epoch": self._epoch} | fields
        return self._groups.heartbeat(ConsumerGroupHeartbeatRequest(**request_fields), "client", "/127.0.0.1")


class QuietReader(Reader):
    """Like librdkafka, it lists only an assignment that differs, and after a timeout it just repeats its request."""

    def apply(self) -> None:
        if self._applies is not None or (self._target != self.has and not self._owes_list):
            super().apply()

    def beat(self, loss: float = 0.4) -> None:
        before = self._epoch, self._target, self._owes_list, self._says_all
        super().beat(0)
        assert self._epoch, "it was fenced"
        if self._chance.random() < loss:
            self._epoch, self._target, self._owes_list, self._says_all = before


@pytest.mark.parametrize("kind", [Reader, QuietReader])
@pytest.mark.parametrize("round_", range(5))
def test_two_clients_never_read_one_partition(open_store: Open, seed: int, round_: int, kind: type[Reader]) -> None:
    chance = random.Random(f"{seed} {round_}")
    store = open_store(":memory:")
    store.topic("t", partitions=7)
    groups = ConsumerGroups(engine_of(store), SESSION_MS)
    readers = [kind(groups, chance, name) for name in "abcd"]

    def check() -> set[tuple[bytes, int]]:
        read = [place for reader in readers for place in reader.has]
        assert len(read) == len(set(read))
        return set(read)

    for _ in range(200):
        chance.choice(readers).step()
        check()
    for _ in range(10):
        for reader in readers:
            for act in (partial(reader.beat, 0), reader.apply, reader.apply):
                act()
                check()
    assert len(check()) == 7
    assert all(reader.has for reader in readers)
    groups.close()


def test_pythons_re_never_sees_a_clients_pattern(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    """It would not finish with this one, in the server or in an embedded member that notices a new topic."""
    store.topic("payments-settled-europe-" + "v" * 60)
    client = Client(groups, subscribed_topic_names=None, subscribed_topic_regex="((.*)*)*!|t")
    assert client.partitions == {0, 1}
    with store.consumer_group("g", ["t"]) as member:
        store.topic("v" * 60)
        member.poll(timeout=0)
        client.beat()


def test_a_pattern_has_a_budget_of_cpu_time(groups: ConsumerGroups, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(patterns, "MAX_MATCH_SECONDS", -1)
    assert refused(lambda: Client(groups, subscribed_topic_regex="t.*")) == 128


def test_a_pattern_survives_the_server(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    store.topic("named")
    client = Client(groups, subscribed_topic_names=["named"], subscribed_topic_regex="u.*")
    groups.close()
    groups.resume()
    store.topic("users")
    until(lambda: len(client.beat().assignment or {}) == 2, "it has the named topic and the new one")


@pytest.mark.parametrize(
    "regex",
    [
        r"^shop\.(orders|refunds)\..*",
        "[a-z*+?]+-(?:new|old)",
        r"a\+\+\*\*b.*",
        r"(^a\.(b|c)\..*)|(^.*-.*)",
        r"^[a-z]+\.[a-z]+\.v[0-9]+$",
        r"^(shop|bank)\..*\.v[0-9]+",
        r"(?i)(?s)\Qa.b\E[[:alpha:]]\pL+",
    ],
)
def test_common_patterns_are_accepted(groups: ConsumerGroups, regex: str) -> None:
    assert Client(groups, subscribed_topic_names=None, subscribed_topic_regex=regex)


@pytest.mark.parametrize("regex", ["(?i)T", "(?i)[S-T].*", "(?is)T"])
def test_a_pattern_may_ignore_case(store: kafkalite.Store, groups: ConsumerGroups, regex: str) -> None:
    assert Client(groups, subscribed_topic_names=["u"], subscribed_topic_regex=regex).partitions == {0, 1}


@pytest.mark.parametrize("regex", ["(?x)t#", r"(t)\1"])
def test_what_re2_does_not_have_is_refused(groups: ConsumerGroups, regex: str) -> None:
    assert refused(lambda: Client(groups, subscribed_topic_regex=regex)) == 128
    assert not groups.has_client("g", "one")


def test_a_pattern_finds_topics_that_come_later(store: kafkalite.Store, groups: ConsumerGroups) -> None:
    client = Client(groups, subscribed_topic_names=None, subscribed_topic_regex="^(t|u.*)$")
    assert client.partitions == {0, 1}
    store.topic("users", partitions=3)
    until(lambda: len((client.beat().assignment or {}).values()) == 2, "it is told of the new topic")


def test_a_client_is_not_given_a_new_topic_that_only_another_may_describe(
    store: kafkalite.Store, groups: ConsumerGroups
) -> None:
    clients = [Client(groups, name, subscribed_topic_names=None, subscribed_topic_regex="u.*") for name in "ab"]
    topic_id = store.topic("users", partitions=2)._state.topic_id
    assert list(map(len, clients[0].beat().assignment.values())) == [1]
    request = ConsumerGroupHeartbeatRequest(group_id="g", member_id="b", member_epoch=clients[1].epoch)
    access = TopicAccess(engine_of(store).positions().catalog, lambda _: False, None)
    assert not groups.heartbeat(request, "client", "/127.0.0.1", access).assignment
    assert clients[0].beat().assignment == {topic_id: [0, 1]}


def test_members_with_an_assignor_of_their_own_compute_for_clients(
    store: kafkalite.Store, groups: ConsumerGroups
) -> None:
    def mine(wants: Any, topics: Any) -> Any:
        return range_assignor(wants, topics)

    with store.consumer_group("g", ["t"], partition_assignment_strategy=mine) as group:
        client = Client(groups)
        assert client.partitions == set()
        until(
            lambda: (group.poll(timeout=0), client.beat()) and client.partitions,
            "the member computes the assignment",
        )
        assert len(client.partitions) == 1


def test_a_suspend_of_the_server_counts_against_a_session(groups: ConsumerGroups) -> None:
    with (manual := ManualClock()).installed():
        client = Client(groups)
        groups.tick()
        manual.suspend(3600)
        groups.tick()
        assert refused(client.beat) == ErrorCode.UNKNOWN_MEMBER_ID
