"""Answers to habits from confluent-kafka, kafka-python, aiokafka, sqlite3 and Celery: errors that name what to use.

No foreign name exists for `hasattr`, tab completion or a type checker. Each is a descriptor that raises, because a
`__getattr__` would turn off CPython's specialized attribute lookups for the whole class, and slow down `send`.
"""

import functools
import sys
from collections.abc import Callable
from typing import Any, Final, NoReturn

FACTORIES: Final = {
    "Topic": "store.topic(name)",
    "Producer": "store.producer()",
    "ConsumerGroup": "store.consumer_group(group_id, topics)",
    "ShareGroup": "store.share_group(group_id, topics)",
}
"""The call that creates an instance, by the name of the class."""

POOLS_ARE_BLOCKING: Final = (
    "only the blocking API starts worker pools, so open the store with the blocking connect(); "
    "the handler may still be `async def`"
)
OFFSETS_IN_TRANSACTIONS: Final = (
    "pass the group to producer.transaction(group) or store.transaction(group), which also commits its offsets"
)

ADVICE: Final[dict[str, dict[tuple[str, ...], str]]] = {
    "module": {
        ("Consumer", "KafkaConsumer"): f"call connect(), and then {FACTORIES['ConsumerGroup']}",
        ("KafkaProducer",): f"call connect(), and then {FACTORIES['Producer']}",
        ("AIOKafkaConsumer",): f"call kafkalite.aio.connect(), and then {FACTORIES['ConsumerGroup']}",
        ("AIOKafkaProducer",): f"call kafkalite.aio.connect(), and then {FACTORIES['Producer']}",
        ("AdminClient", "KafkaAdminClient"): "call connect(), and then store.topic(name) or store.admin",
        ("KafkaException", "KafkaError", "Error"): "catch kafkalite.KafkaliteError, or a class of kafkalite.errors",
        ("Tasks", "Celery"): "use `from kafkalite.tasks import Tasks`",
    },
    "Store": {
        ("execute", "cursor"): "use store.sql(query) to query, and topic.append(value) to write",
        ("commit", "rollback"): "each append commits by itself; use store.transaction() to commit several, or none",
        ("create_topic", "create_topics"): "use store.topic(name), which creates a missing topic",
        ("list_topics",): "use store.topics()",
        ("consumer",): f"use {FACTORIES['ConsumerGroup']}",
        ("vacuum",): "use store.compact(), or close the store and call kafkalite.vacuum(path)",
        ("task", "tasks"): "use `from kafkalite.tasks import Tasks`, and then Tasks(path)",
    },
    "Admin": {
        ("create_topics",): "use store.topic(name), which creates a missing topic",
        ("list_topics",): "use store.topics()",
    },
    "Topic": {
        ("send", "produce"): "use topic.append(value), or producer.send(topic, value)",
        ("insert",): "use topic.append(value)",
        ("last",): "use topic.tail(1), or topic.get(key) for the latest record of a key",
        ("delete",): "use topic.delete_key(key), topic.delete_records(before), or store.delete_topic(name)",
        ("to_arrow",): "only the blocking API has it; with asyncio, query the topic with store.sql(query)",
    },
    "Producer": {
        ("produce",): "use producer.send(topic, value, key=key)",
        ("send_and_wait",): "use topic.append(value, key=key), which waits until the record is stored",
        ("poll",): "records are delivered in the background; use producer.flush() to wait for them",
        ("init_transactions", "begin_transaction"): "use producer.transaction() as a context manager",
        ("commit_transaction", "abort_transaction"): (
            "use producer.transaction() as a context manager, which commits at its end, and aborts on an exception"
        ),
        ("send_offsets_to_transaction",): OFFSETS_IN_TRANSACTIONS,
    },
    "Transaction": {
        ("produce", "append", "execute"): "use transaction.send(topic, value, key=key)",
        ("commit_transaction",): "it commits at the end of its block, or earlier with transaction.commit()",
        ("abort_transaction", "rollback"): "use transaction.abort(), or raise an exception in its block",
        ("send_offsets_to_transaction",): OFFSETS_IN_TRANSACTIONS,
    },
    "Delivery": {
        ("get",): "use delivery.result(timeout)",
    },
    "ConsumerGroup": {
        ("subscribe",): f"pass the topics to {FACTORIES['ConsumerGroup']}",
        ("assign",): "use topic.read(partition, start=offset), which needs no group",
        ("consume", "getmany"): "use group.poll(), or iterate over the group",
        ("consumer_group_metadata",): OFFSETS_IN_TRANSACTIONS,
        ("store_offsets",): "to choose what is committed, pass enable_auto_commit=False, and use group.commit(offsets)",
        ("seek_to_beginning",): 'use group.seek(partition, "earliest") for each partition in group.assignment',
        ("seek_to_end",): 'use group.seek(partition, "latest") for each partition in group.assignment',
        ("run", "run_batches"): POOLS_ARE_BLOCKING,
    },
    "PolledRecords": {
        ("error", "key", "value"): (
            "group.poll() returns a list of records, which may be empty, and raises its errors; "
            "loop over the list, and read record.key and record.value"
        ),
    },
    "ShareGroup": {
        ("subscribe",): f"pass the topics to {FACTORIES['ShareGroup']}",
        ("consume", "getmany"): "use group.poll(), or iterate over the group",
        ("run",): POOLS_ARE_BLOCKING,
    },
    "Tasks": {
        ("AsyncResult",): "use app.get_result(task_id)",
    },
    "Task": {
        ("delay",): "use task.enqueue(*args, **kwargs)",
        ("apply_async",): "use task.enqueue(*args, **kwargs), or task.using(run_after=timedelta(...)).enqueue(...)",
        ("retry",): "raise kafkalite.RetryAfter(seconds) in the task, or declare it with @app.task(retries=3)",
        ("s",): "there are no signatures or chains; use task.enqueue(*args, **kwargs), which a task may also call",
    },
    "TaskResult": {
        ("ready",): 'use result.status in ("SUCCESSFUL", "FAILED")',
        ("successful",): 'use result.status == "SUCCESSFUL"',
        ("result", "wait"): "use result.get(timeout), which waits for the task and returns its value",
    },
}
"""What to do instead, by our class and the names that other libraries have. It serves the blocking and asyncio APIs.

A class keeps a name that it defines itself. So the advice for `run` and `to_arrow` applies only to the asyncio classes.
"""

COLLECTION_ADVICE: Final = {
    "Store": "use store.topics() for the names of its topics, and store.topic(name) for a topic",
    "Topic": "iterate over topic.read() (in asyncio, with `async for`), or use topic.get(key) for a key's last record",
}
"""What to use instead of `for`, `in` and `[]`, by the name of the class."""

PICKLING_ADVICE: Final = {
    "Producer": f"pass the store, and call {FACTORIES['Producer']} in the other process",
    "ConsumerGroup": f"pass the store, and call {FACTORIES['ConsumerGroup']} in the other process",
    "ShareGroup": f"pass the store, and call {FACTORIES['ShareGroup']} in the other process",
    "Transaction": "pass the store, and call store.transaction() in the other process",
    "Delivery": "wait for it with delivery.result(), and pass what that returns",
    "reader": "pass the topic, and read it in the other process, or pass a list of the records",
    "QueryResult": "pass a list of its rows, or pass the store, and call store.sql(query) in the other process",
    "Tasks": "import it from its module in the other process",
    "Task": "import it from its module in the other process, or run it in a worker with task.enqueue(...)",
    "TaskResult": "pass result.id, and call app.get_result(task_id) in the other process",
}
"""What to pass to another process instead, by the name of the class. "reader" stands for the iterators of a topic.

A store, its topics and its `Admin` can be pickled.
"""


def refuse_pickling(name: str) -> Callable[..., NoReturn]:
    """Return a `__reduce__` method that raises the advice for a name in `PICKLING_ADVICE`. `copy` calls it too."""
    return _refusal(f"a {name} cannot be pickled or copied: {PICKLING_ADVICE[name]}")


def missing_from_package(package: str, name: str) -> AttributeError | ImportError:
    """Return the error for a package's `__getattr__` to raise. Only that function may call this."""
    message = f"module {package!r} has no attribute {name!r}"
    for names, advice in ADVICE["module"].items():
        if name in names:
            # `from kafkalite import Consumer` would discard the text of an AttributeError, but `hasattr` needs one.
            caller_of_getattr = sys._getframe(2).f_code.co_name
            if caller_of_getattr == "_handle_fromlist":  # This function of importlib implements `from … import`.
                return ImportError(f"cannot import name {name!r} from {package!r}: {advice}")
            return AttributeError(f"{message}: {advice}")
    return AttributeError(message)


class AnswersHabits(type):
    """The metaclass of the classes in `ADVICE`. Only a metaclass can hide the foreign names from `help`.

    `Store` and the classes in `FACTORIES` also pass `built_from`: the type of a constructor argument that only their
    factory supplies.
    """

    def __new__(
        cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any], built_from: type | None = None
    ) -> "AnswersHabits":
        """Create the class with its foreign names."""
        for foreign_names, advice in ADVICE.get(name, {}).items():
            for foreign_name in foreign_names:
                error_message = f"{name!r} object has no attribute {foreign_name!r}: {advice}"
                namespace.setdefault(foreign_name, _ForeignName(error_message))
        namespace.setdefault("__dir__", _instance_dir)

        if name in COLLECTION_ADVICE:
            # `for` and `in` fall back on `__getitem__`. An `__iter__` would make the class an `Iterable`, which is how
            # callers tell several topics from one. A `__len__` would be called for every truth test.
            refuse = _refusal(f"a {name} cannot be iterated over or indexed: {COLLECTION_ADVICE[name]}")
            namespace["__getitem__"] = refuse
            namespace["__aiter__"] = refuse
        if name in PICKLING_ADVICE:
            namespace["__reduce__"] = refuse_pickling(name)

        if built_from is not None:
            namespace["__init__"] = _refuse_direct_calls(namespace["__init__"], name, built_from)
        return super().__new__(cls, name, bases, namespace)

    def __dir__(cls) -> list[str]:
        return [name for name in super().__dir__() if hasattr(cls, name)]


def _instance_dir(instance: object) -> set[str]:
    """Replace `object.__dir__`, which would bypass the metaclass, and list the foreign names."""
    return {*dir(type(instance)), *getattr(instance, "__dict__", ())}


class _ForeignName:
    """A descriptor for the name of another library's method. Reading it raises an `AttributeError` with advice."""

    def __init__(self, error_message: str) -> None:
        self._error_message = error_message

    def __get__(self, instance: object, owner: type | None = None) -> NoReturn:
        raise AttributeError(self._error_message)


def _refusal(error_message: str) -> Callable[..., NoReturn]:
    """Return a method that raises a `TypeError`."""

    def refuse(*_arguments: object) -> NoReturn:
        raise TypeError(error_message)

    return refuse


def _refuse_direct_calls(initialize: Callable[..., None], class_name: str, built_from: type) -> Callable[..., None]:
    """Wrap an `__init__`, so that it raises `TypeError` with advice unless an argument has the type `built_from`."""
    if class_name in FACTORIES:
        advice = f"call connect(), and then {FACTORIES[class_name]}"
    else:
        advice = "call kafkalite.connect(path), or kafkalite.aio.connect(path) for asyncio"

    @functools.wraps(initialize)
    def checked_init(self: object, /, *args: object, **kwargs: object) -> None:
        if not any(isinstance(argument, built_from) for argument in args):
            raise TypeError(f"a {class_name} cannot be created directly: {advice}")
        initialize(self, *args, **kwargs)

    return checked_init
