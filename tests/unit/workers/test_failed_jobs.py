"""The topic in which a job queue keeps its failed jobs."""

from typing import Any

import pytest

import kafkalite
from kafkalite.api.groups.failed_jobs import dead_letter_topic
from kafkalite.errors import ConfigError
from tests.conftest import OpenStore

BOTH_WAYS_OUT = "dead_letter=TOPIC.*on_error='skip'"


def handle(record: object) -> None:
    """No pool of these tests starts a worker."""


def chosen_topic(queue: kafkalite.ShareGroup[Any, Any], on_error: str | None = None) -> Any:
    return dead_letter_topic(queue._backend, queue._config, on_error, None)


@pytest.mark.parametrize("on_error", [None, "dead_letter"])
def test_the_default_topic_keeps_the_largest_jobs_for_30_days(store: kafkalite.Store, on_error: str | None) -> None:
    sources = [store.topic("small"), store.topic("large", max_message_bytes=3_000_000)]

    topic = chosen_topic(store.share_group("g", sources), on_error)

    assert topic.name == "g.dead-letters"
    assert topic.settings["retention_ms"] == -1
    assert topic.settings["max_message_bytes"] == 3_000_000


def test_an_existing_topic_keeps_its_settings(store: kafkalite.Store) -> None:
    store.topic("g.dead-letters", partitions=3, retention_ms=-1, max_message_bytes=100)

    topic = chosen_topic(store.share_group("g", store.topic("jobs")))

    assert topic.settings["retention_ms"] == -1


def test_another_pool_may_create_the_topic_first(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    queue = store.share_group("g", store.topic("jobs"))
    topics_class = type(store._backend.topics)
    create = topics_class.create

    def create_twice(*arguments: Any) -> object:
        create(*arguments)
        return create(*arguments)

    monkeypatch.setattr(topics_class, "create", create_twice)

    assert chosen_topic(queue).name == "g.dead-letters"


def test_skip_and_a_named_topic_create_nothing(store: kafkalite.Store) -> None:
    jobs = store.topic("jobs")

    assert chosen_topic(store.share_group("g", jobs), "skip") is None
    assert chosen_topic(store.share_group("g", jobs, dead_letter=store.topic("dead"))).name == "dead"
    assert "g.dead-letters" not in store.topics()


@pytest.mark.parametrize("options", [{"on_error": "raise"}, {"on_error": "skip", "dead_letter": "dead"}])
def test_an_impossible_policy_is_refused(store: kafkalite.Store, options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="on_error="):
        store.share_group("g", store.topic("jobs")).run(handle, **options)


@pytest.mark.parametrize("group_id", ["mail senders", "g" * 240, "compacted", "reader"], ids=lambda name: name[:12])
def test_an_unusable_topic_is_reported_at_the_start(store: kafkalite.Store, group_id: str) -> None:
    store.topic("compacted.dead-letters", cleanup_policy="compact")
    queue = store.share_group(group_id, store.topic("reader.dead-letters"))

    with pytest.raises(ConfigError, match=BOTH_WAYS_OUT):
        queue.run(handle)


@pytest.mark.parametrize("granted", [[], ["WRITE"], ["CREATE", "DESCRIBE"]], ids=str)
def test_a_missing_right_is_reported_at_the_start(open_store: OpenStore, granted: list[Any]) -> None:
    served = open_store(":memory:")
    served.topic("jobs")

    def allow(*right: Any) -> None:
        served.admin.add_acls(kafkalite.Acl("User:ANONYMOUS", *right))

    allow("READ", "TOPIC", "jobs")
    allow("READ", "GROUP", "g")
    for operation in granted:
        allow(operation, "TOPIC", "g.dead-letters")

    with kafkalite.serve(served, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as store:
        queue = store.share_group("g", "jobs")
        with pytest.raises(ConfigError, match=BOTH_WAYS_OUT):
            queue.run(handle)

        allow("CREATE", "TOPIC", "g.dead-letters")
        allow("WRITE", "TOPIC", "g.dead-letters")
        assert chosen_topic(queue).name == "g.dead-letters"


def test_a_loop_keeps_a_job_that_has_used_up_its_deliveries(store: kafkalite.Store) -> None:
    jobs = store.topic("jobs", delete_finished=["g"])
    jobs.append(b"invoice")

    with store.share_group("g", jobs) as queue:
        for job in queue.records(until="end"):
            queue.release(job)

    assert [letter.value for letter in store.topic("g.dead-letters").read()] == [b"invoice"]


def test_a_loop_that_may_only_read_warns_and_continues(open_store: OpenStore, caplog: pytest.LogCaptureFixture) -> None:
    served = open_store(":memory:")
    served.topic("jobs").append(b"invoice")
    served.admin.add_acls(kafkalite.Acl("User:ANONYMOUS", "READ", "TOPIC", "jobs"))
    served.admin.add_acls(kafkalite.Acl("User:ANONYMOUS", "READ", "GROUP", "g"))

    with (
        kafkalite.serve(served, port=0) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}") as store,
        store.share_group("g", "jobs") as queue,
    ):
        values = [job.value for job in queue.records(until="end")]

    assert values == [b"invoice"]
    assert "'g.dead-letters'" in caplog.text
