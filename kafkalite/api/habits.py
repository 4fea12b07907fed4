"""Answers to habits from confluent-kafka, kafka-python, aiokafka and sqlite3: errors that name what to use here.

None of these names exists for `hasattr`, tab completion or a type checker. Each is a descriptor that raises, because a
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

ADVICE: Final[dict[str, dict[tuple[str, ...], str]]] = {
    "module": {
        ("Consumer", "KafkaConsumer", "AIOKafkaConsumer"): f"call connect(), and then {FACTORIES['ConsumerGroup']}",
        ("KafkaProducer", "AIOKafkaProducer"): f"call connect(), and then {FACTORIES['Producer']}",
        ("AdminClient", "KafkaAdminClient"): "call connect(), and then store.topic(name) or store.admin",
    },
    "Store": {
        ("execute", "cursor"): "use store.sql(query) to query, and topic.append(value) to write",
        ("commit", "rollback"): "each append commits by itself; use store.transaction() to commit several, or none",
        ("create_topic", "create_topics"): "use store.topic(name), which creates a missing topic",
        ("list_topics",): "use store.topics()",
        ("consumer",): f"use {FACTORIES['ConsumerGroup']}",
    },
    "Topic": {
        ("send", "produce"): "use topic.append(value), or producer.send(topic, value)",
        ("to_arrow",): "only the blocking API has it; with asyncio, query the topic with store.sql(query)",
    },
    "Producer": {
        ("produce",): "use producer.send(topic, value, key=key)",
        ("send_and_wait",): "use topic.append(value, key=key), which waits until the record is stored",
        ("poll",): "records are delivered in the background; use producer.flush() to wait for them",
        ("init_transactions", "begin_transaction"): "use producer.transaction() as a context manager",
    },
    "Delivery": {
        ("get",): "use delivery.result(timeout)",
    },
    "ConsumerGroup": {
        ("subscribe",): f"pass the topics to {FACTORIES['ConsumerGroup']}",
        ("assign",): "use topic.read(partition, start=offset), which needs no group",
        ("consume", "getmany"): "use group.poll(), or iterate over the group",
        ("run", "run_batches"): POOLS_ARE_BLOCKING,
    },
    "ShareGroup": {
        ("subscribe",): f"pass the topics to {FACTORIES['ShareGroup']}",
        ("consume", "getmany"): "use group.poll(), or iterate over the group",
        ("run",): POOLS_ARE_BLOCKING,
    },
}
"""What to do instead, by our class and the names that other libraries have. It serves the blocking and asyncio APIs.

A class keeps a name that it defines itself. So the advice for `run` and `to_arrow` applies only to the asyncio classes.
"""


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
