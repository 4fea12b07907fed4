"""The `_schemas` topic when several processes write to it, or when records are deleted from it."""

import kafkalite
from kafkalite.registry.schema_log import SchemaLog
from kafkalite.registry.subjects import Change, RegistryState, new_version


def version(subject: str, schema_id: int) -> Change:
    return new_version(subject, 1, schema_id, {"schema": '"int"'}).change(is_deleted=False)


def test_a_request_is_retried_after_a_concurrent_append(store: kafkalite.Store) -> None:
    log = SchemaLog(store)
    other = SchemaLog(store)
    ids = []

    def decide(subjects: RegistryState) -> tuple[int, list[Change]]:
        ids.append(subjects.next_id())
        if len(ids) == 1:
            other.run(lambda _: (None, [version("a", 1)]))
        return ids[-1], [version("b", ids[-1])]

    assert log.run(decide) == 2
    assert ids == [1, 2]
    assert other.run(lambda subjects: (subjects.names(), ())) == ["a", "b"]


def test_a_registry_reloads_after_records_were_removed(store: kafkalite.Store) -> None:
    log = SchemaLog(store)
    other = SchemaLog(store)
    other.run(lambda _: (None, [version("a", 1), version("b", 2), version("c", 3)]))
    store.topic("_schemas").delete_records({0: 2})
    assert log.run(lambda subjects: (subjects.names(), ())) == ["c"]


def test_a_registry_reloads_after_its_topic_was_deleted(store: kafkalite.Store) -> None:
    log = SchemaLog(store)
    log.run(lambda _: (None, [version("a", 1)]))
    store.delete_topic("_schemas")
    assert log.run(lambda subjects: (subjects.names(), ())) == []
    log.run(lambda _: (None, [version("b", 1)]))
    assert log.run(lambda subjects: (subjects.names(), ())) == ["b"]
