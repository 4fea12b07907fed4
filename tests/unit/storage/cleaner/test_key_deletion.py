"""`delete_key` beyond its own topic: dead letters and scheduled records."""

import random
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import Store, Topic
from kafkalite.storage.cleaner import key_deletion, published
from tests.conftest import OpenStore
from tests.kit.cost import cost_of

pytestmark = pytest.mark.store("file", durability="none")

LETTERS = "senders.dead-letters"


def fail_jobs(store: Store, *topics: Topic[Any, Any], group_id: str = "senders") -> None:
    with store.share_group(group_id, list(topics)) as group:
        for job in group.records(until="end"):
            group.reject(job)


def letter_values(store: Store, name: str = LETTERS) -> list[bytes | None]:
    return [letter.value for letter in store.topic(name, create=False).read()]


def test_a_purge_erases_the_dead_letters_of_a_deleted_key(open_store: OpenStore, tmp_path: Path) -> None:
    photo = random.Random(7).randbytes(2000)  # Compression leaves such bytes as they are.
    store = open_store(tmp_path / "shop.klite")
    mails = store.topic("mails", key=str, key_index=True)
    mails.append_many([photo, b"kept"], keys=["erased", "other"])
    fail_jobs(store, mails)

    deleted_count = mails.delete_key("erased")
    report = store.compact(purge=True)

    assert deleted_count == 2
    assert report.problems == ()
    assert letter_values(store) == [b"kept"]
    assert not any(photo[1000:1032] in path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())


@pytest.mark.parametrize("was_skipped", [False, True])
def test_resend_does_not_bring_back_a_deleted_key(store: Store, was_skipped: bool) -> None:
    mails = store.topic("mails", key_index=True)
    mails.append_many([b"1", b"2", b"3"], keys=[b"erased", b"other", b"erased"])
    fail_jobs(store, mails)
    if was_skipped:
        kafkalite.resend(store, LETTERS, where=lambda _: False)

    mails.delete_key(b"erased")
    kafkalite.resend(store, LETTERS)

    assert [mail.key for mail in mails.read()] == [b"other", b"other"]
    assert list(kafkalite.dead_letters(store, LETTERS)) == []


def test_letters_from_another_topic_stay_although_they_have_the_key(store: Store) -> None:
    mails = store.topic("mails", key_index=True)
    parcels = store.topic("parcels")
    mails.append(b"mail", key=b"7")
    parcels.append(b"parcel", key=b"7")
    fail_jobs(store, mails, parcels)
    store.compact()  # This merges the letters into one batch.

    mails.delete_key(b"7")

    assert letter_values(store) == [b"parcel"]


def test_letters_are_found_without_their_group_and_their_records(store: Store) -> None:
    mails = store.topic("mails", key_index=True)
    mails.append(b"mail", key=b"7")
    fail_jobs(store, mails)
    store.admin.delete_group("senders")
    mails.delete_records({0: 1})

    deleted_count = mails.delete_key(b"7")

    assert deleted_count == 1
    assert letter_values(store) == []


def test_later_letters_and_letters_of_letters_are_found(store: Store) -> None:
    mails = store.topic("mails", key_index=True, cleanup_policy="compact")
    mails.append_many([b"1", b"2"], keys=[b"first", b"other"])
    fail_jobs(store, mails)
    mails.append(b"3", key=b"second")
    mails.delete_key(b"nobody")
    fail_jobs(store, mails)
    fail_jobs(store, store.topic(LETTERS), group_id="auditors")

    mails.delete_key(b"first")
    mails.delete_key(b"second")

    assert letter_values(store) == [b"2"]
    assert letter_values(store, "auditors.dead-letters") == [b"2"]


def test_a_letter_that_is_written_just_before_the_commit_is_deleted(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    mails = store.topic("mails", key_index=True)
    mails.append_many([b"1", b"2"], keys=[b"erased", b"other"])
    copy_new_batches = key_deletion._Deletion._copy_new_batches
    calls = []

    def copy_and_fail_jobs(deletion: key_deletion._Deletion) -> None:
        copy_new_batches(deletion)
        calls.append(deletion)
        if len(calls) == 2:  # The last search outside the write lock.
            fail_jobs(store, mails)

    monkeypatch.setattr(key_deletion._Deletion, "_copy_new_batches", copy_and_fail_jobs)
    mails.delete_key(b"erased")

    assert letter_values(store) == [b"2"]


@pytest.mark.parametrize("cleanup_policy", ["delete", "compact"])
def test_a_job_that_fails_after_its_key_was_deleted_leaves_no_letter(store: Store, cleanup_policy: Any) -> None:
    mails = store.topic("mails", key_index=True, cleanup_policy=cleanup_policy)
    mails.append_many([b"1", b"2"], keys=[b"erased", b"other"])

    with store.share_group("senders", mails) as group:
        jobs = list(group.poll())
        mails.delete_key(b"erased")
        for job in jobs:
            group.reject(job)

    assert len(jobs) == 2
    assert letter_values(store) == [b"2"]


def test_a_job_that_fails_after_compaction_has_replaced_it_leaves_a_letter(store: Store) -> None:
    mails = store.topic("mails", key_index=True, cleanup_policy="compact")
    mails.append(b"old", key=b"7")

    with store.share_group("senders", mails) as group:
        (job,) = group.poll()
        mails.append(b"new", key=b"7")
        store.compact()
        group.reject(job)

    assert letter_values(store) == [b"old"]


def test_a_later_deletion_reads_only_the_batches_with_its_key(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    reminders = store.topic("reminders", key_index=True)
    reminders.append_many([b"sent"] * 20, keys=[b"%d" % number for number in range(20)])
    fail_jobs(store, reminders)
    for number in range(20):
        reminders.append(b"due", key=b"%d" % number, delay=86_400)
    reminders.delete_key(b"nobody")
    read = Mock(wraps=published.read)
    monkeypatch.setattr(published, "read", read)

    deleted_count = reminders.delete_key(b"7")

    assert deleted_count == 3
    assert len({call.args[-1] for call in read.call_args_list}) == 3


def test_scheduled_records_are_found_after_a_purge_has_rewritten_them(store: Store) -> None:
    reminders = store.topic("reminders", key_index=True)
    other = store.topic("other")
    other.append(b"due", key=b"2", delay=86_400)
    reminders.append_many([b"due"] * 3, keys=[b"1", b"2", b"3"], delay=86_400)
    reminders.delete_key(b"1")
    store.compact(purge=True)

    deleted_count = reminders.delete_key(b"2")

    assert deleted_count == 1
    assert [record.key for record in reminders.scheduled()] == [b"3"]
    assert [record.key for record in other.scheduled()] == [b"2"]


def test_a_deletion_decodes_each_batch_once_and_touches_no_other_key(store: Store) -> None:
    topic = store.topic("t", key=str, key_index=True)
    keys = [str(number) for number in range(100)]
    for _ in range(5):
        topic.append_many([b"x"] * len(keys), keys=keys)

    called = cost_of(lambda: topic.delete_key("7")).called

    assert called["stored_columns"] <= 5
    assert called["row_key"] <= 10
    assert [record.key for record in topic.read()] == 5 * [key for key in keys if key != "7"]
