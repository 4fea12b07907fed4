"""A migration copies the start offsets of share groups, and reports what it does not copy."""

import contextlib
import re
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner

import kafkalite
from kafkalite import Acl, Store, TopicPartition
from kafkalite.api.admin import Admin
from kafkalite.cli import cli
from kafkalite.errors import ConfigError, GroupNotEmptyError, StorePermissionError, UnsupportedError
from kafkalite.mirror import Mirror, Status
from kafkalite.tasks import Tasks
from tests.conftest import OpenStore

MAILS = TopicPartition("mails", 0)
HOUR = timedelta(hours=1)


@pytest.fixture
def old(open_store: OpenStore, tmp_path: Path) -> Store:
    """A store whose share group has finished the jobs 0 to 99, and not 100 to 104."""
    store = open_store(tmp_path / "old.klite")
    mails = store.topic("mails", value=int)
    mails.append_many(range(100))
    work(store)
    mails.append_many(range(100, 105))
    return store


@pytest.fixture
def new(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "new.klite")


def work(store: Store) -> list[int]:
    with store.share_group("senders", store.topic("mails", value=int)) as group:
        return sorted(job.value for job in group.records(until="end"))


def migrate(source: Path | str, target: Path | str) -> list[str]:
    mirror = Mirror(source, target)
    mirror.run(until="end")
    return mirror.not_copied


@contextlib.contextmanager
def address(store: Store, *, is_served: bool) -> Iterator[Path | str]:
    if not is_served:
        yield store.path
        return
    with kafkalite.serve(store, port=0) as server:
        yield f"kafka://{server.bootstrap}"


@pytest.mark.parametrize("served", ["neither", "source", "target"])
def test_a_share_group_continues_at_its_first_unfinished_job(old: Store, new: Store, served: str) -> None:
    old.topic("mails").delete_records({0: 40})  # so that the copy has other offsets

    with address(old, is_served=served == "source") as source, address(new, is_served=served == "target") as target:
        assert migrate(source, target) == []

    assert [group.type for group in new.admin.groups()] == ["Share"]
    assert work(new) == [100, 101, 102, 103, 104]


def test_a_share_group_only_moves_forward(old: Store, new: Store) -> None:
    migrate(old.path, new.path)
    work(new)

    migrate(old.path, new.path)

    assert work(new) == []


def test_a_job_that_waits_for_a_retry_is_not_skipped(old: Store, new: Store) -> None:
    with old.share_group("senders", old.topic("mails", value=int)) as group:
        for job in group.records(max_records=5):
            if job.value == 103:
                group.release(job, delay=HOUR)

    migrate(old.path, new.path)

    assert work(new) == [103, 104]


@pytest.mark.parametrize("error", [UnsupportedError, StorePermissionError])
def test_a_share_group_that_the_target_refuses_is_reported(
    old: Store, new: Store, error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise error("refused")

    monkeypatch.setattr(Admin, "alter_share_group_offsets", refuse)

    (description,) = migrate(old.path, new.path)

    assert re.search(r"share group 'senders'.*delivered again.*refused", description)


def test_groups_of_another_type_or_with_members_are_reported_and_left_alone(old: Store, new: Store) -> None:
    migrate(old.path, new.path)
    old.admin.alter_offsets("consumer here", {MAILS: 50})
    new.admin.alter_share_group_offsets("consumer here", {MAILS: 1})
    old.admin.alter_share_group_offsets("share here", {MAILS: 50})
    new.admin.alter_offsets("share here", {MAILS: 1})
    work(old)

    with new.share_group("senders", "mails"):
        not_copied = migrate(old.path, new.path)

    consumer_conflict, active_group, share_conflict = not_copied
    assert re.search(r"consumer group 'consumer here'.*another type", consumer_conflict)
    assert re.search(r"share group 'senders'.*members.*target", active_group)
    assert re.search(r"share group 'share here'.*another type", share_conflict)
    assert [group.partitions[0].committed for group in new.admin.groups()] == [1, 100, 1]


def test_start_offsets_are_set_only_for_a_share_group_without_members(old: Store) -> None:
    old.admin.alter_offsets("billing", {MAILS: 1})
    with pytest.raises(ConfigError, match="consumer group"):
        old.admin.alter_share_group_offsets("billing", {MAILS: 2})
    with old.share_group("senders", "mails"), pytest.raises(GroupNotEmptyError):
        old.admin.alter_share_group_offsets("senders", {MAILS: 2})


def test_group_settings_are_reported(old: Store, new: Store) -> None:
    (group,) = old.admin.groups()
    old.admin.alter_group(group.group_id, config={"share.delivery.count.limit": 9})

    (description,) = migrate(old.path, new.path)

    assert description.startswith("group settings (1): ")


def test_scheduled_records_users_and_acls_are_reported_until_they_are_dealt_with(
    old: Store, new: Store, caplog: pytest.LogCaptureFixture
) -> None:
    acl = Acl("User:alice", "READ", "TOPIC", "mails")
    old.topic("mails", value=int).append(105, delay=HOUR)
    old.admin.add_user("alice", "a long password")
    old.admin.add_acls(acl)

    not_copied = migrate(old.path, new.path)

    users, acls, scheduled = not_copied
    assert users.startswith("users (1)")
    assert acls.startswith("ACLs (1)")
    assert re.match(r"scheduled records.*\(1 in topic 'mails'\)", scheduled)
    assert [line for line in caplog.messages if "not copied" in line] == [f"not copied: {line}" for line in not_copied]

    (scheduled,) = old.topic("mails").scheduled()
    old.topic("mails").cancel(scheduled.schedule_id)
    new.admin.add_user("alice", "a long password")
    new.admin.add_acls(acl)

    assert migrate(old.path, new.path) == []


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_record_that_is_scheduled_just_before_the_stop_is_reported(
    old: Store, new: Store, *, is_interrupted: bool
) -> None:
    def schedule_and_stop(_: Status) -> None:
        old.topic("mails", value=int).append(105, delay=HOUR)
        if is_interrupted:
            raise KeyboardInterrupt
        mirror.stop()

    mirror = Mirror(old.path, new.path, progress=schedule_and_stop)
    with contextlib.suppress(KeyboardInterrupt):
        mirror.run()

    (description,) = mirror.not_copied
    assert description.startswith("scheduled records")


def remind(user: str) -> str:
    return user


def test_the_command_reports_a_delayed_task(tmp_path: Path) -> None:
    with contextlib.closing(Tasks(tmp_path / "tasks.klite")) as app:
        app.task(name="remind")(remind).using(run_after=HOUR).enqueue("alice")

    result = CliRunner().invoke(cli, ["mirror", str(tmp_path / "tasks.klite"), str(tmp_path / "new.klite"), "--once"])

    assert result.exit_code == 0
    assert re.match(r"not copied: scheduled records.* \(1 in topic", result.stderr.splitlines()[-1])
