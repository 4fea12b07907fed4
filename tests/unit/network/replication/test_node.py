"""The behavior of a replication node that depends on the timing of its threads."""

import contextlib
import errno
import logging
import random
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from kafkalite.api.store import Store, engine_of
from kafkalite.errors import NotEnoughReplicasError, NotLeaderError, StoreFullError
from kafkalite.network.replication import leader as leader_module
from kafkalite.network.replication import node as node_module
from kafkalite.network.replication.connection import (
    ACK,
    COPY,
    DATA,
    FORWARD,
    FULL,
    HEAD,
    HELLO,
    MAGIC,
    MAX_BYTES,
    PING,
    PROGRESS,
    REFUSED,
    STALLED,
    STATUS,
    TAIL,
    Message,
    ReplicationConnection,
    connect,
    json_body,
)
from kafkalite.network.replication.etcd import EtcdUnavailableError, VersionedValue
from kafkalite.network.replication.host import _brokers
from kafkalite.network.replication.leader import Leader
from kafkalite.network.replication.member import ClusterMember, parse_peers
from kafkalite.network.replication.node import ReplicationNode
from kafkalite.network.replication.record import LeadershipRecord
from kafkalite.network.replication.versions import own_versions
from kafkalite.network.replication.watchdog import Watchdog
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.replica.follower import FollowerJournal
from kafkalite.system import clock
from tests.kit.manual_clock import ManualClock, until

pytestmark = pytest.mark.store("directory")

NOTHING = VersionedValue(None, 0)
HOUR = 3600.0


@pytest.fixture
def etcd() -> Mock:
    """An etcd that writes what it is told, and cannot be read."""
    etcd = Mock()
    etcd.get.side_effect = EtcdUnavailableError("no etcd here")
    etcd.replace.side_effect = lambda _name, current, value: (True, VersionedValue(value, current.revision + 1))
    return etcd


@pytest.fixture
def listening() -> Mock:
    """A port at which the first call of `accept` fails."""
    real = socket.create_server(("127.0.0.1", 0))
    listening = Mock(wraps=real)
    errors = [OSError(errno.EMFILE, "too many open files")]
    listening.accept = lambda: _raise(errors.pop()) if errors else real.accept()
    return listening


def _raise(error: Exception) -> None:
    raise error


@pytest.fixture
def node(store: Store, etcd: Mock, listening: Mock, monkeypatch: pytest.MonkeyPatch) -> Iterator[ReplicationNode]:
    monkeypatch.setattr(node_module, "ISOLATION_SECONDS", HOUR)  # its threads move the manual clock
    members = parse_peers("a=127.0.0.1:1,b=127.0.0.1:5,c=127.0.0.1:9")
    node = ReplicationNode(engine_of(store), "a", members, etcd, listening)
    yield node
    node.close()


@pytest.fixture
def peer(node: ReplicationNode, listening: Mock) -> Iterator[ReplicationConnection]:
    """A connection from another host, or from anybody."""
    with contextlib.closing(connect(listening.getsockname(), 3)) as peer:
        yield peer


def take_over(node: ReplicationNode) -> None:
    record = LeadershipRecord(1, "b:1", [node.replica_id, "b:1", "c:1"], "", node.engine.journal.store_id.hex())
    node._take_over(record, VersionedValue(record._asdict(), 1), NOTHING)


def lead(node: ReplicationNode) -> None:
    """Take over, and wait for no other host."""
    take_over(node)
    assert node.leader is not None
    node.leader.rules.waits_for = {node.replica_id}


def test_a_host_that_ends_does_not_take_over_any_more(node: ReplicationNode, etcd: Mock) -> None:
    """Its store may be closed by then, and the descriptor may belong to another file."""
    node.close()
    take_over(node)
    assert not etcd.replace.called
    assert node.leader is None


def test_a_replica_may_lead_although_the_cleaner_freed_the_recorded_position(
    node: ReplicationNode, store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The note is old if etcd was away. All copies have removed it, so nobody could lead any more."""
    monkeypatch.setattr(leader_module, "REPLICA_TIMEOUT", 3600.0)  # the other hosts are not there
    lead(node)
    until(lambda: node.is_leading)
    topic = store.topic("t")
    topic.append(random.randbytes(segment.FIRST_SIZE))  # begins a segment
    noted = engine_of(store).index.positions()
    topic.append(b"removed")
    topic.append(random.randbytes(2 * segment.FIRST_SIZE))  # begins another one
    topic.delete_records({0: 3})
    assert node.leader is not None
    node.leader.stop("test")
    until(lambda: node.leader is None)
    record = LeadershipRecord(
        node.epoch, "b:1", [node.replica_id, "b:1", "c:1"], "", node.engine.journal.store_id.hex()
    )
    node._take_over(record, VersionedValue(record._asdict(), 1), VersionedValue([noted.tail, noted.chain], 1))
    assert node.leader is not None


def test_a_host_that_ended_uses_etcd_no_more(node: ReplicationNode, etcd: Mock) -> None:
    """Its successor has the same client, which is for one thread."""
    is_asking = threading.Event()
    askers: list[threading.Thread] = []

    def get(*_: str) -> None:
        askers.append(threading.current_thread())
        is_asking.set()
        node.ended.wait(60)
        is_asking.clear()
        raise EtcdUnavailableError("no etcd here")

    etcd.get.side_effect = get
    assert is_asking.wait(60)
    node.close()
    assert not is_asking.is_set()
    assert not any(thread.is_alive() for thread in askers)


def test_a_leader_that_fails_to_step_down_keeps_its_commits(
    node: ReplicationNode, store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the tail from before its epoch it would cut them off when it takes over again."""
    monkeypatch.setattr(leader_module, "REPLICA_TIMEOUT", 3600.0)  # the other hosts are not there
    lead(node)
    until(lambda: node.is_leading)
    store.topic("t").append(b"acknowledged")
    monkeypatch.setattr(
        node_module, "FollowerJournal", Mock(side_effect=[OSError("the disk failed"), FollowerJournal(node.engine)])
    )
    assert node.leader is not None
    node.leader.stop("test")
    until(lambda: node.leader is None)
    assert node._follower.published.position == engine_of(store).index.positions().tail


def test_a_leader_that_cannot_begin_leaves_the_lead_to_others(
    node: ReplicationNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(FollowerJournal, "publish", Mock(side_effect=StoreFullError("the disk is full")))
    lead(node)
    until(lambda: node.leader is None)


def test_a_cluster_begins_with_a_higher_epoch_than_its_store_had(node: ReplicationNode) -> None:
    """Clients of the store would ignore a leader of a lower one."""
    node._follower.begin(5)
    node._initialize_cluster(NOTHING)
    assert node.leader is not None
    assert node.leader.record.epoch == 6


def test_a_leader_that_is_not_open_yet_says_that_it_has_just_taken_over(
    node: ReplicationNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Leader, "_is_silent", Mock(return_value=False))  # the other hosts are not there
    take_over(node)
    assert node.leader is not None

    with pytest.raises(NotEnoughReplicasError, match="just taken over"):
        node.leader.check()


def test_a_leader_names_the_in_sync_replica_that_it_cannot_reach(
    node: ReplicationNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Leader, "_is_silent", lambda _, name: name == "c:1")
    take_over(node)
    assert node.leader is not None

    with pytest.raises(NotEnoughReplicasError, match=r"cannot reach c:1: .* 2 replicas"):
        node.leader.check()


def test_a_host_continues_after_it_had_no_free_descriptor(peer: ReplicationConnection) -> None:
    peer.send(Message(STATUS))
    assert peer.receive().json["role"] == "follower"


def test_a_host_continues_after_it_could_start_no_thread(
    node: ReplicationNode, listening: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A limit of the system, which anybody may reach who can connect."""
    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
        with contextlib.closing(connect(listening.getsockname(), 60)) as refused, pytest.raises(ConnectionError):
            refused.receive()
    with contextlib.closing(connect(listening.getsockname(), 60)) as peer:
        peer.send(Message(STATUS))
        assert peer.receive().json["role"] == "follower"


def test_an_oversized_first_message_is_refused(peer: ReplicationConnection) -> None:
    """Memory for it would be taken at once."""
    peer.socket.sendall(HEAD.pack(MAGIC, HELLO, 1, 0, 0, MAX_BYTES))
    with pytest.raises(ConnectionError):
        peer.receive()


def test_the_leader_of_another_store_is_sent_no_epoch(node: ReplicationNode, peer: ReplicationConnection) -> None:
    """It would end its own."""
    node._raise_epoch(5)
    peer.send(Message(HELLO, 1, body=json_body(versions=own_versions(), leader="b:1", store="another")))
    with pytest.raises(ConnectionError):
        peer.receive()


def test_no_greeting_raises_the_epoch_beyond_what_etcd_has(
    node: ReplicationNode, peer: ReplicationConnection, listening: Mock
) -> None:
    """After the highest possible one, nobody could lead any more."""
    store = node.engine.journal.store_id.hex()
    node.record = LeadershipRecord(7, "b:1", ["b:1", "c:1"], "", store)
    peer.send(Message(HELLO, (1 << 64) - 1, body=json_body(versions=own_versions(), leader="b:1", store=store)))
    with pytest.raises(ConnectionError):
        peer.receive()
    assert node.epoch == 0
    with contextlib.closing(connect(listening.getsockname(), 3)) as leader:
        leader.send(Message(HELLO, 7, body=json_body(versions=own_versions(), leader="nobody", store=store)))
        assert leader.receive().kind == TAIL
    assert node.epoch == 7


REFUSALS = [ConnectionRefusedError()] * 3


@pytest.mark.parametrize(
    ("answers", "is_dead"),
    [
        pytest.param(REFUSALS, True, id="refused"),
        pytest.param([*REFUSALS[1:], Mock()] * 3, False, id="refused-twice-in-a-row"),
        pytest.param([ConnectionResetError(), *REFUSALS], True, id="reset-by-a-closing-port"),
        pytest.param([TimeoutError(), *REFUSALS], True, id="timed-out"),
        pytest.param([*[Mock()] * 30, *REFUSALS], True, id="dies-before-it-reconnects"),
    ],
)
def test_a_disconnected_leader_is_probed_until_it_reconnects_or_is_dead(
    node: ReplicationNode, monkeypatch: pytest.MonkeyPatch, answers: list[object], *, is_dead: bool
) -> None:
    def reconnect_afterward() -> Iterator[object]:
        yield from answers
        node._session = Mock()
        yield Mock()
        pytest.fail("the leader has reconnected, and is still probed")

    monkeypatch.setattr(node_module, "LEADER_TIMEOUT", HOUR)
    monkeypatch.setattr(node_module, "MANAGE_SECONDS", 0.001)
    monkeypatch.setattr(node_module, "connect", Mock(side_effect=reconnect_afterward()))
    node._session = Mock()
    node._check_leader_process("b", 4)
    assert node._leader_watch.dead_epoch == (4 if is_dead else 0)


def test_a_slow_follower_step_does_not_count_toward_the_leader_timeout(
    node: ReplicationNode, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    node._session = leader = Mock()
    leader.receive.side_effect = [Message(PING, 1), ConnectionError()]
    monkeypatch.setattr(FollowerJournal, "publish", lambda *_: manual_clock.jump(HOUR))
    with pytest.raises(ConnectionError):
        node._follow(leader, 1)
    assert not node._leader_watch.is_silent(clock.monotonic(), node_module.LEADER_TIMEOUT)


def test_a_refused_backup_shows_in_the_status_and_fails_no_health_check(node: ReplicationNode) -> None:
    node.backup_problem = lambda: "refused"
    assert node.status()["problem"] == "refused"
    assert node.failure() == ""


def test_a_deposed_leader_does_not_replace_a_copy(node: ReplicationNode) -> None:
    deposed = Mock()
    deposed.receive.return_value = Message(COPY, 1)
    node._session = Mock()
    node._follow(deposed, 1)
    assert not node.needs_copy


def test_an_idle_leader_that_reaches_nobody_steps_down(node: ReplicationNode, manual_clock: ManualClock) -> None:
    lead(node)
    until(lambda: node.is_leading)
    assert _brokers(node).leader == 1
    manual_clock.jump(HOUR)
    until(lambda: node.leader is None)
    assert _brokers(node).leader == -1
    assert _brokers(node).is_isolated is True


def test_a_leader_that_reaches_a_follower_is_not_isolated(node: ReplicationNode, manual_clock: ManualClock) -> None:
    lead(node)
    until(lambda: node.is_leading and node._etcd_error)
    assert node.leader is not None
    node.leader.follower_contact_at += 2 * HOUR
    manual_clock.jump(2 * HOUR)
    assert not node.is_isolated


def test_a_follower_without_etcd_names_the_leader_that_it_follows(
    node: ReplicationNode, peer: ReplicationConnection
) -> None:
    store = node.engine.journal.store_id.hex()
    node.record = LeadershipRecord(1, "b:1", ["a:1", "b:1"], "", store)
    peer.send(Message(HELLO, 2, body=json_body(versions=own_versions(), leader="c:1", store=store)))
    assert peer.receive().kind == TAIL
    assert _brokers(node).leader == 3
    assert _brokers(node).epoch == 2


def test_damaged_bytes_from_the_leader_do_not_cost_the_follower_its_copy(
    node: ReplicationNode, listening: Mock
) -> None:
    hello = Message(
        HELLO, 1, body=json_body(versions=own_versions(), leader="nobody", store=node.engine.journal.store_id.hex())
    )
    for got_damage in (False, True):
        with contextlib.closing(connect(listening.getsockname(), 60)) as leader:
            leader.send(hello)
            tail = leader.receive().json
            assert tail["got_damage"] == got_damage
            leader.send(Message(DATA, 1, position=tail["boundaries"][-1][0], body=b"no frame"))
            with pytest.raises(ConnectionError):
                leader.receive()
    assert not node.ended.is_set()


def test_only_followers_may_forward_requests(node: ReplicationNode, peer: ReplicationConnection) -> None:
    """Without a secret any local process reaches the port, and could name any user."""
    lead(node)
    node.forwarded_handler = Mock()
    peer.send(Message(FORWARD, body=json_body(token="guessed")))
    with pytest.raises(ConnectionError):
        peer.receive()


def test_a_leader_distinguishes_an_old_replica_from_one_that_is_ahead(
    node: ReplicationNode, store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_module, "REPLICA_TIMEOUT", 3600.0)  # the other hosts are not there
    lead(node)
    until(lambda: node.is_leading)
    assert node.leader is not None
    leader = node.leader

    # Each append goes to a segment of its own.
    ends = []
    for number, name in enumerate(("freed", "kept", "freed", "kept"), 1):
        store.topic(name, max_message_bytes=1 << 24).append(random.randbytes(segment.FIRST_SIZE * 2**number // 3))
        ends.append(leader.rules.end)
    assert len({segment.number_of(end.position) for end in ends}) == 4
    store.topic("freed").delete_records({0: 2})

    peer = leader.peers[0]
    era = leader.record.epoch
    cases = [
        (JournalEnd(segment.position_of(1, segment.HEADER_SIZE), 1), 0, False),
        (JournalEnd(ends[2].position - 64, 1), era, False),
        (JournalEnd(ends[2].position - 64, 1), era - 1, True),
        (JournalEnd(ends[2].position + 4096, 1), era, True),
        (JournalEnd(ends[3].position, 1), era, True),
        (JournalEnd(ends[3].position + 64, 1), era, True),
    ]

    assert [peer._lacks(end, of_era, leader.rules.end) for end, of_era, _ in cases] == [lacks for *_, lacks in cases]


def test_an_incompatible_leader_is_refused_before_its_epoch_is_promised(
    node: ReplicationNode, peer: ReplicationConnection, caplog: pytest.LogCaptureFixture
) -> None:
    store = node.engine.journal.store_id.hex()
    versions = own_versions() | {"format": 3}
    peer.send(Message(HELLO, 1, body=json_body(leader="b:1", store=store, versions=versions)))
    answer = peer.receive()
    assert answer.kind == REFUSED
    assert answer.epoch == 0
    assert answer.json == {"versions": own_versions()}
    assert node.epoch == 0
    until(lambda: "upgrade host a" in caplog.text)


def test_a_leader_sends_nothing_to_an_incompatible_follower(
    node: ReplicationNode, caplog: pytest.LogCaptureFixture
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as port:
        node.members = {**node.members, "b": ClusterMember("b", "127.0.0.1", port.getsockname()[1] - 1)}
        take_over(node)
        with contextlib.closing(ReplicationConnection(port.accept()[0], 60)) as follower:
            assert follower.receive().json["versions"] == own_versions()
            versions = own_versions() | {"protocol": 0}
            follower.send(Message(TAIL, 2, body=json_body(copy="", boundaries=[], published_era=0, versions=versions)))
            with pytest.raises(ConnectionError, match="closed"):
                follower.receive()
    assert "upgrade host b" in caplog.text


def test_a_leader_of_the_previous_epoch_is_refused(node: ReplicationNode, peer: ReplicationConnection) -> None:
    node._raise_epoch(5)
    peer.send(
        Message(
            HELLO, 4, body=json_body(versions=own_versions(), leader="b:1", store=node.engine.journal.store_id.hex())
        )
    )
    assert peer.receive()[:2] == (REFUSED, 5)


def test_a_replica_that_is_not_in_sync_does_not_take_over(node: ReplicationNode, etcd: Mock) -> None:
    record = LeadershipRecord(1, "b:1", ["b:1", "c:1"], "", node.engine.journal.store_id.hex())
    node._take_over(record, VersionedValue(record._asdict(), 1), NOTHING)
    assert not etcd.replace.called


@pytest.fixture
def followers(node: ReplicationNode, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[ReplicationConnection]]:
    """The connections of `b` and `c` to this leader. They have its journal, and it is open."""
    monkeypatch.setattr(leader_module, "REPLICA_TIMEOUT", HOUR)
    monkeypatch.setattr(leader_module, "IDLE_TIMEOUT", HOUR)

    with contextlib.ExitStack() as stack:
        ports = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in "bc"}
        moved = {name: ClusterMember(name, "127.0.0.1", port.getsockname()[1] - 1) for name, port in ports.items()}
        node.members = {**node.members, **moved}
        connections = []

        take_over(node)
        assert node.leader is not None
        for name, port in ports.items():
            connection = stack.enter_context(contextlib.closing(ReplicationConnection(port.accept()[0], 60)))
            connections.append(connection)
            connection.receive()
            connection.send(
                Message(
                    TAIL,
                    2,
                    body=json_body(versions=own_versions(), copy=f"{name}:1", boundaries=[node.leader.rules.end]),
                )
            )
            acknowledge(node, connection)

        until(lambda: node.is_leading)
        yield connections


def acknowledge(node: ReplicationNode, follower: ReplicationConnection, body: bytes = b"") -> None:
    assert node.leader is not None
    answer = Message(ACK, 2, position=node.leader.rules.end.position, body=body)
    follower.receive()
    follower.send(answer)


def test_a_read_waits_for_answers_to_later_messages(
    node: ReplicationNode, followers: list[ReplicationConnection], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first answers may have waited in the network while this leader was paused, and another took over."""
    monkeypatch.setattr(leader_module, "ISOLATION_SECONDS", 60)
    leader = node.leader
    assert leader is not None
    for follower in followers:
        follower.socket.recv(1, socket.MSG_PEEK)
    with ThreadPoolExecutor() as pool:
        proof = pool.submit(leader.verify_leadership)
        until(lambda: leader.rules.round)
        for is_leadership_verified in (False, True):
            for follower in followers:
                acknowledge(node, follower)
                follower.socket.recv(1, socket.MSG_PEEK)  # the leader has taken the answer
            assert leader.rules.is_leadership_verified(1) == is_leadership_verified
        proof.result()


@pytest.mark.usefixtures("followers")
def test_without_its_followers_a_leader_asks_etcd(
    node: ReplicationNode, etcd: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_module, "ISOLATION_SECONDS", 60)
    leader = node.leader
    assert leader is not None
    record = leader.record._asdict()
    etcd.get.side_effect = lambda *names: [VersionedValue(dict(record), 2), NOTHING][: len(names)]
    leader.verify_leadership()
    record.update(epoch=3, leader="b:1", term="another")
    with pytest.raises(NotLeaderError, match="another leader"):
        leader.verify_leadership()


def test_a_segment_is_as_large_as_a_follower_has_room_for(
    node: ReplicationNode, followers: list[ReplicationConnection]
) -> None:
    leader = node.leader
    assert leader is not None

    def follow(follower: ReplicationConnection, room: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                state = FULL if follower.receive().position > room else b""
                follower.send(Message(ACK, 2, position=leader.rules.end.position, body=state))

    with ThreadPoolExecutor() as pool:
        pool.map(follow, followers, (10, 20))
        try:
            assert leader.request_segment([30, 20, 10]) == 20
            assert not leader.request_segment([30])
        finally:
            leader.stop("test")


def test_a_leader_that_cannot_write_hands_over_only_to_replicas_that_can(
    node: ReplicationNode, followers: list[ReplicationConnection], monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = node.leader
    (first, _) = followers
    assert leader is not None
    acknowledge(node, first, STALLED)
    first.socket.recv(1, socket.MSG_PEEK)
    monkeypatch.setattr(Watchdog, "problem", "its disk is full")
    assert not leader.reason_to_hand_over()
    assert node.is_leading
    assert node.failure() == node.status()["problem"] == "its disk is full"
    acknowledge(node, first)
    until(lambda: node.leader is None)
    assert leader.ended == "its disk is full"


@pytest.mark.usefixtures("store")
def test_an_outage_of_etcd_logs_one_line(
    request: pytest.FixtureRequest, etcd: Mock, caplog: pytest.LogCaptureFixture
) -> None:
    # The node starts only now, because pytest captures no log record between a test's setup and its call.
    node = request.getfixturevalue("node")
    until(lambda: node._etcd_error)
    reasons = [EtcdUnavailableError(reason) for reason in ("timed out", "refused", "no leader")]
    etcd.get.side_effect = lambda *_: _raise(reasons.pop() if reasons else EtcdUnavailableError())
    until(lambda: not reasons)
    records = [
        record for when in ("setup", "call") for record in caplog.get_records(when) if record.levelno >= logging.INFO
    ]
    assert [(record.levelname, record.exc_info) for record in records] == [("WARNING", None)]


def report_progress(leader: Leader, number: int, follower: ReplicationConnection) -> None:
    """Return when the leader has taken it. `until` would run the cleaner, which waits for the commit."""
    peer = leader.peers[number]
    is_heard = threading.Event()
    assert peer.connection is not None
    peer.connection.on_progress = lambda: (peer._record_progress(), is_heard.set())  # type: ignore[func-returns-value]
    follower.send(Message(PROGRESS))
    assert is_heard.wait(60)


@pytest.mark.parametrize("trickles", [False, True])
def test_a_commit_waits_while_followers_make_progress_but_not_for_one_that_trickles(
    node: ReplicationNode, store: Store, followers: list[ReplicationConnection], manual_clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch, *, trickles: bool,
) -> None:  # fmt: skip
    monkeypatch.setattr(leader_module, "CONFIRM_TIMEOUT", HOUR)
    monkeypatch.setattr(node_module, "ISOLATION_SECONDS", 100 * HOUR)
    leader = node.leader
    first, second = followers
    assert leader is not None
    until(lambda: len(leader.record.in_sync) == 3)
    before = leader.rules.end.position

    with ThreadPoolExecutor() as pool:
        commit = pool.submit(store.topic, "t")
        for follower in followers:
            while follower.receive().kind != DATA:
                follower.send(Message(ACK, 2, position=before))
        done = Message(ACK, 2, position=leader.rules.end.position)

        if trickles:
            first.send(done)
            report_progress(leader, 0, first)
        for _ in range(3):
            manual_clock.jump(HOUR / 2)
            for number, follower in enumerate(followers):
                report_progress(leader, number, follower)
        if not trickles:
            assert not commit.done()
            first.send(done)
            second.send(done)
        commit.result(60)

    assert sorted(leader.record.in_sync) == ([node.replica_id, "b:1"] if trickles else [node.replica_id, "b:1", "c:1"])
    assert not leader.ended


@pytest.mark.parametrize("is_cleaning", [False, True])
def test_a_leader_waits_for_a_follower_that_makes_room_and_begins_no_segment_without_an_answer(
    node: ReplicationNode, followers: list[ReplicationConnection], manual_clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch, *, is_cleaning: bool,
) -> None:  # fmt: skip
    monkeypatch.setattr(node_module, "ISOLATION_SECONDS", 100 * HOUR)
    leader = node.leader
    (_, follower) = followers
    assert leader is not None
    with ThreadPoolExecutor() as pool:
        requesting = pool.submit(leader.request_segment, [30])
        try:
            while follower.receive().position != 30:
                follower.send(Message(ACK, 2, position=leader.rules.end.position))
            for _ in range(3):
                manual_clock.jump(HOUR / 2)
                if is_cleaning:
                    report_progress(leader, 1, follower)
            if is_cleaning:
                follower.send(Message(ACK, 2, position=leader.rules.end.position, body=FULL))
            with contextlib.nullcontext() if is_cleaning else pytest.raises(NotEnoughReplicasError):
                assert requesting.result(60) == 0
        finally:
            leader.stop("test")
