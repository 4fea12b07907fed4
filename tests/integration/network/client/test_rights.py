"""A call without its right raises `StorePermissionError`, on a kafkalite server and on Apache Kafka."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import kafkalite
from kafkalite import Acl, GroupMetadata, Store, TopicPartition
from kafkalite.errors import StorePermissionError, UnsupportedError
from tests.kit.apache_kafka import PASSWORD, SECURED, USERS, apache_kafka, login
from tests.kit.table import check_each

pytestmark = [pytest.mark.full, pytest.mark.xdist_group("secured-kafka")]

KAFKA = pytest.param("kafka", marks=pytest.mark.needs("java", "mvn"))
SEEN = TopicPartition("seen", 0)
RIGHTS = (
    Acl("User:app", "DESCRIBE", "TOPIC", "seen"),
    Acl("User:app", "READ", "TOPIC", "own"),
    Acl("User:app", "DESCRIBE", "GROUP", "seen"),
    Acl("User:app", "ALL", "TRANSACTIONAL_ID", "kafkalite-", pattern_type="PREFIXED"),
)
WRITE_OWN = Acl("User:app", "WRITE", "TOPIC", "own")


@pytest.fixture(scope="module", params=["server", KAFKA])
def url(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if request.param == "kafka":
        with apache_kafka(tmp_path_factory.mktemp("kafka"), 1, *SECURED) as broker:
            yield f"kafka://{broker.bootstrap}"
        return

    with kafkalite.connect(":memory:") as store:
        for user in USERS:
            store.admin.add_user(user, PASSWORD)
        with kafkalite.serve(store, port=0, super_users="User:admin") as server:
            yield f"kafka://{server.bootstrap}"


@pytest.fixture(scope="module")
def root(url: str) -> Iterator[Store]:
    """The connection of a superuser, who has given `RIGHTS` to the user `app`."""
    with kafkalite.connect(url, config=login("admin")) as store:
        for name in ("seen", "own", "hidden"):
            store.topic(name).append(b"x")
        for group_id in ("seen", "hidden"):
            store.admin.alter_offsets(group_id, {SEEN: 0})
        store.admin.add_acls(*RIGHTS)
        yield store


@pytest.fixture
def app(url: str, root: Store) -> Iterator[Store]:
    with kafkalite.connect(url, config=login("app")) as store:
        yield store


@contextmanager
def granted(root: Store, *acls: Acl) -> Iterator[None]:
    root.admin.add_acls(*acls)
    try:
        yield
    finally:
        root.admin.delete_acls(*acls)


def assert_refused(*calls: Callable[[], object], kinds: tuple[type[Exception], ...] = (StorePermissionError,)) -> None:
    def check(call: Callable[[], object]) -> None:
        with pytest.raises(kinds):
            call()

    check_each(calls, check)


def test_admin_calls_are_refused(app: Store) -> None:
    admin = app.admin
    topic = app.topic("seen", create=False)

    assert_refused(
        admin.users,
        lambda: admin.add_user("other", PASSWORD),
        lambda: admin.delete_user("admin"),
        admin.acls,
        lambda: admin.add_acls(WRITE_OWN),
        lambda: admin.delete_acls(*RIGHTS),
        lambda: admin.groups("hidden"),
        lambda: admin.alter_offsets("seen", {SEEN: 1}),
        lambda: admin.alter_offsets("hidden", {SEEN: 1}),
        lambda: admin.group_settings("seen"),
        lambda: admin.alter_group("seen", share_auto_offset_reset="latest"),
        lambda: admin.delete_group("seen"),
        lambda: admin.delete_group("hidden"),
        lambda: admin.partition_stats("hidden"),
        lambda: app.topic("new"),
        lambda: app.delete_topic("seen"),
        lambda: topic.settings,
        topic.describe_settings,
        lambda: topic.alter(retention_ms=5),
        lambda: topic.alter(partitions=2),
        lambda: topic.delete_records({0: 1}),
    )


def test_admin_calls_that_kafka_lacks_are_refused(app: Store) -> None:
    assert_refused(
        app.admin.clear_acls,
        app.admin.disk_usage,
        lambda: app.admin.alter_share_group_offsets("hidden", {SEEN: 0}),
        lambda: app.settings,
        lambda: app.alter(durability="none"),
        app.compact,
        kinds=(StorePermissionError, UnsupportedError),
    )


def test_a_user_with_the_right_gets_all_acls(root: Store, app: Store) -> None:
    extra = [
        Acl("User:app", "DESCRIBE", "CLUSTER", "kafka-cluster"),
        Acl("User:other", "WRITE", "TOPIC", "a", pattern_type="PREFIXED", host="127.0.0.1", permission="DENY"),
    ]
    with granted(root, *extra):
        assert set(app.admin.acls()) == {*RIGHTS, *extra}


def test_only_the_groups_that_a_user_may_describe_are_listed(app: Store) -> None:
    assert [group.group_id for group in app.admin.groups()] == ["seen"]


@pytest.mark.parametrize("url", [KAFKA], indirect=True)
def test_a_group_that_kafka_lists_but_does_not_describe_is_omitted(root: Store, app: Store) -> None:
    with granted(root, Acl("User:app", "DESCRIBE", "CLUSTER", "kafka-cluster")):
        assert [group.group_id for group in app.admin.groups()] == ["seen"]


@pytest.mark.parametrize("url", [KAFKA], indirect=True)
def test_a_user_can_delete_the_own_right_to_change_acls(root: Store, app: Store) -> None:
    """A kafkalite server refuses that change."""
    right = Acl("User:app", "ALTER", "CLUSTER", "kafka-cluster")
    root.admin.add_acls(right)

    app.admin.delete_acls(right)

    assert right not in root.admin.acls()


def write_atomically(store: Store, *names: str) -> None:
    with store.transaction() as transaction:
        for name in names:
            transaction.send_many(store.topic(name, create=False), [b"a", b"b"])


def send_several(store: Store) -> None:
    with store.producer() as producer:
        producer.send_many(store.topic("seen", create=False), [b"a", b"b"]).result()


@pytest.mark.parametrize("may_write_elsewhere", [False, True])
def test_writes_are_refused(root: Store, app: Store, may_write_elsewhere: bool) -> None:
    """Apache Kafka gives no producer id to a user who may write to no topic."""
    topic = app.topic("seen", create=False)

    with granted(root, *[WRITE_OWN] * may_write_elsewhere):
        assert_refused(
            lambda: topic.append(b"a"),
            lambda: topic.append(b"again"),
            lambda: topic.append_many([b"a", b"b"]),
            lambda: send_several(app),
            lambda: write_atomically(app, "seen"),
            lambda: write_atomically(app, "own", "seen"),
            lambda: write_atomically(app, "seen", "own"),
        )

    assert [record.value for record in root.topic("seen").read()] == [b"x"]
    assert [record.value for record in root.topic("own").read()] == [b"x"]


def test_offsets_and_groups_are_refused(app: Store) -> None:
    def commit_offsets() -> None:
        with app.transaction() as transaction:
            transaction.send_offsets({TopicPartition("own", 0): 1}, GroupMetadata("seen"))

    def consume(group_id: str) -> None:
        with app.consumer_group(group_id, "own") as group:
            list(group.records(until="end"))

    assert_refused(commit_offsets, lambda: consume("seen"), lambda: consume("hidden"))


def test_a_mirror_needs_no_right_on_the_cluster(url: str, root: Store, tmp_path: Path) -> None:
    """The mirrors run in processes of their own, because a crash may show only at the exit."""
    (tmp_path / "login").write_text("".join(f"{name}={value}\n" for name, value in login("app").items()))
    root.topic("orders").append_many([b"a", b"b"])
    with kafkalite.connect(tmp_path / "gateway.klite") as gateway:
        gateway.topic("sensors").append_many([b"c", b"d"])
        gateway.admin.add_user("operator", PASSWORD)

    def mirror(*arguments: str) -> str:
        command = [sys.executable, "-m", "kafkalite", "mirror", *arguments, "--once"]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stderr

    with granted(root, Acl("User:app", "ALL", "TOPIC", "*"), Acl("User:app", "ALL", "GROUP", "*")):
        warnings = mirror(url, "copy.klite", "--from-config", "login", "--topic", "orders")
        mirror("gateway.klite", url, "--to-config", "login", "--name", "gateway")

    with kafkalite.connect(tmp_path / "copy.klite") as copy:
        assert [record.value for record in copy.topic("orders").read()] == [b"a", b"b"]
    assert [record.value for record in root.topic("sensors").read()] == [b"c", b"d"]
    assert "not copied: users" in warnings
    assert "not copied: ACLs" in warnings
