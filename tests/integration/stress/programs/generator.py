"""Generates the source of short programs that write, look up, consume and commit, in and around transactions.

A program follows the guides, except for the mistakes that it encloses in `with model.refused():`. Those write the value
0, which the model never expects. It calls `point()` wherever it may fail. Its lines are written for asyncio, and the
blocking version drops `async` and `await`.

Outputs have keys that nothing deletes.
"""

import random
import re
from dataclasses import dataclass
from typing import Final

from tests.integration.stress.programs.model import AUTOCOMMIT_KEY

Lines = list[str]

KEYS: Final = ("'a'", "'a'", "'a'", "'b'")
"""One key is the most frequent, so that steps often meet."""
AN_HOUR_MS: Final = 3_600_000
POINT: Final = "point()"
COMMIT: Final = "await group.commit()"

# In these templates, the ways to write have the names that the model gives them.
WRITES: Final = (
    "await out.append({direct}, key={key})",
    "await out.append_many([{direct}], keys=[{key}])",
)
BLOCKING_SENDS: Final = (
    "producer.send(out, {buffered}, key={key})",
    "producer.send(out, {direct}, key={key}).result()",
    "producer.send_many(out, [{buffered}], keys=[{key}])",
    "producer.send_many(out, iter([{buffered}]), keys=iter([{key}]))",
)
ASYNCIO_SENDS: Final = (
    "await producer.send(out, {direct}, key={key})",
    "await producer.send_many(out, [{direct}], keys=[{key}])",
    "producer.send(out, {buffered}, key={key})",
    "tasks.append(asyncio.create_task(producer.send(out, {buffered}, key={key})))",
)
TRANSACTION_SENDS: Final = (
    "await tx.send(out, {transaction}, key={key})",
    "await tx.send_many(out, [{transaction}], keys=[{key}])",
    "tx.send(out, {transaction}, key={key})",
)
ASYNCIO_TRANSACTION_SEND: Final = "tasks.append(asyncio.create_task(tx.send(out, {transaction}, key={key})))"
LOOKUPS: Final = (
    "model.check_get({key}, await out.get({key}))",
    "model.check_history({key}, [found.value async for found in out.read(key={key})])",
)
TRANSACTION_LOOKUP: Final = "model.check_get({key}, await tx.get(out, {key}))"

RECORDS_LOOP: Final = "async for record in group.records(until='end')"
GROUPBY_LOOP: Final = "for _, run in groupby(batch, lambda record: record.key)"
LOOPS_OVER_A_BATCH: Final = (
    ("for record in batch",),
    ("for _, record in enumerate(batch)",),
    ("for record, _ in zip(batch, range(len(batch)))",),
    ("for record in reversed(batch)",),
    ("next(iter(batch))", "for record in batch"),
    ("rest = iter(batch)", "for record in chain([next(rest)], rest)"),
)


@dataclass(frozen=True)
class Program:
    source: str
    """It defines the function `main`."""
    group_kind: str | None
    """The method of the store that creates the program's group, if it has one."""
    is_exactly_once: bool


def block(header: str, *body: str) -> Lines:
    return [f"{header}:", *(f"    {line}" for line in body)]


def refused(*mistake: str) -> Lines:
    return block("with model.refused()", *mistake)


class Generator:
    """Generates one program. Arguments such as `key` and `group` are source text."""

    def __init__(self, rng: random.Random, *, is_asyncio: bool) -> None:
        self._rng = rng
        self._is_asyncio = is_asyncio
        self._writes = WRITES + (ASYNCIO_SENDS if is_asyncio else BLOCKING_SENDS)
        self._buffered_sends = tuple(template for template in self._writes if "{buffered}" in template)
        self._group_kind: str | None = None
        self._is_exactly_once = False

    def program(self) -> Program:
        stages = [self._steps, self._automatic_stage, self._manual_stage, self._exactly_once_stage, self._share_stage]
        if not self._is_asyncio:
            stages.append(self._streaming_stage)
        stage = self._rng.choice(stages)
        body = [
            "source = await store.topic(name + '-in', key=str, value=int)",
            "out = await store.topic(name + '-out', key=str, value=int)",
            *self._steps(),
            *stage(),
            *self._steps(),
        ]

        source = "\n".join(block("async def main()", *self._connected(body)))
        if not self._is_asyncio:
            source = re.sub(r"\b(async|await) ", "", source)
        return Program(source, self._group_kind, self._is_exactly_once)

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def _sometimes(self, *lines: str) -> Lines:
        return list(lines) if self._chance(0.3) else []

    def _connected(self, body: Lines) -> Lines:
        # Awaiting a send does not cut its linger time short.
        long_linger_ms = 10 if self._is_asyncio else AN_HOUR_MS
        linger_ms = long_linger_ms if self._chance(0.8) else 0
        producer = f"store.producer(linger_ms={linger_ms})"

        if self._is_asyncio:
            body = [*body, "await asyncio.gather(*tasks)"]
        elif self._chance(0.3):
            # This program leaves the closing to the exit of its process.
            return ["global store, producer", "store = connect(target)", f"producer = {producer}", *body]
        return block(f"async with connect(target) as store, {producer} as producer", *body)

    # Steps

    def _write(self, templates: tuple[str, ...], key: str, *, is_output: bool = False) -> str:
        record = ", record" if is_output else ""
        values = {way: f"model.write({key}, {way!r}{record})" for way in ("direct", "buffered", "transaction")}
        return self._rng.choice(templates).format(key=key, **values)

    def _steps(self) -> Lines:
        lines = []
        for _ in range(self._rng.randint(1, 3)):
            key = self._rng.choice(KEYS)
            # A buffered send gives the step something to overtake.
            lines += self._sometimes(self._write(self._buffered_sends, key))
            lines += self._step(key)
        return [*lines, POINT]

    def _step(self, key: str) -> Lines:
        if self._chance(0.25):
            return self._transaction("", self._transaction_steps())
        return self._plain_step(key)

    def _plain_step(self, key: str) -> Lines:
        if self._chance(0.6):
            return [self._write(self._writes, key)]
        steps = [[lookup.format(key=key)] for lookup in LOOKUPS]
        steps.append([f"await out.delete_key(model.delete({key}))"])
        steps.append(["await producer.flush()", "model.flushed()"])
        return self._rng.choice(steps)

    def _transaction(self, group: str, body: Lines) -> Lines:
        if not group:
            body = body + self._sometimes("await tx.abort()", "model.aborted()")
        lines = block("with model.transaction()", *block(f"async with store.transaction({group}) as tx", *body))
        if self._chance(0.3):
            return block("with suppress(InjectedError)", *lines)
        return lines

    def _transaction_send(self, key: str, *, is_output: bool = False) -> str:
        templates: tuple[str, ...] = TRANSACTION_SENDS
        if self._is_asyncio:
            templates += (ASYNCIO_TRANSACTION_SEND,)
        return self._write(templates, key, is_output=is_output)

    def _transaction_steps(self) -> Lines:
        lines = []
        for _ in range(self._rng.randint(1, 4)):
            key = self._rng.choice(KEYS)
            match self._rng.choice(["send", "send", "lookup", "lookup", "autocommit", "mistake"]):
                case "send":
                    lines.append(self._transaction_send(key))
                case "lookup":
                    lines.append(self._rng.choice([*LOOKUPS, TRANSACTION_LOOKUP]).format(key=key))
                case "autocommit":
                    statement = self._rng.choice(["with", "async with"])
                    lines += block(f"{statement} store.autocommit()", *self._plain_step(repr(AUTOCOMMIT_KEY)))
                case "mistake":
                    lines += refused(*self._bypassing_write(key))
        return [*lines, POINT]

    def _bypassing_write(self, key: str) -> Lines:
        templates = list(self._writes)
        if self._is_asyncio:
            # A send raises its errors only where it is awaited.
            templates = [template for template in templates if template.startswith("await")]
            templates.append("await asyncio.create_task(producer.send(out, 0, key={key}))")
        mistakes = [[template.format(key=key, direct=0, buffered=0)] for template in templates]
        mistakes.append([f"await out.delete_key({key})"])
        mistakes.append(block("async with store.transaction() as inner", f"await inner.send(out, 0, key={key})"))
        return self._rng.choice(mistakes)

    # Stages, which read all input with a group, and write one output for each record

    def _group(self, kind: str, body: Lines, *, is_manual: bool = False) -> Lines:
        self._group_kind = kind
        mistakes = [[COMMIT]]
        if not is_manual:
            mistakes += [["await group.poll()"], block(RECORDS_LOOP, "pass")]
        mistake = block("async with store.transaction()", *refused(*self._rng.choice(mistakes)))

        settings = ", enable_auto_commit=False" if is_manual else ""
        return block(f"async with store.{kind}(name, source{settings}) as group", *self._sometimes(*mistake), *body)

    def _handler(self) -> Lines:
        templates = self._rng.choice([self._writes, self._buffered_sends])
        output = [self._write(templates, "record.key", is_output=True)]
        if self._chance(0.15):
            send = self._transaction_send("record.key", is_output=True)
            output = block("with model.transaction()", *block("async with store.transaction() as tx", send, POINT))
        return [POINT, *output, *self._sometimes(*self._steps())]

    def _each_poll(self, *body: str) -> Lines:
        size = self._rng.choice([1, 3, 500])
        return block(f"while batch := await group.poll(model.poll_timeout(), max_records={size})", *body)

    def _each_batch(self, *body: str) -> Lines:
        if self._chance(0.5):
            return self._each_poll(*body)
        size = self._rng.choice([1, 3, None])
        return block(f"async for batch in group.batches(until='end', max_records={size})", *body)

    def _each_record_of_batch(self, *body: str) -> Lines:
        if self._chance(0.2):
            return block(GROUPBY_LOOP, *block("for record in run", *body))
        *preparation, header = self._rng.choice(LOOPS_OVER_A_BATCH)
        return [*preparation, *block(header, *body)]

    def _automatic_stage(self) -> Lines:
        handler = self._handler() + self._sometimes(COMMIT)
        loops = [block(RECORDS_LOOP, *handler), self._each_batch(*self._each_record_of_batch(*handler))]
        return self._group("consumer_group", self._rng.choice(loops))

    def _manual_stage(self) -> Lines:
        handler = self._handler()
        # A commit at the last record covers the whole batch, even if `groupby` has only read ahead to that record.
        # The guide warns of this, so these programs leave out that one commit.
        commit_run = block("if [record] != batch[-2:-1]", COMMIT)
        loops = [
            block(RECORDS_LOOP, *handler, COMMIT),
            self._each_batch(*self._each_record_of_batch(*handler), COMMIT),
            self._each_batch(*self._each_record_of_batch(*handler, COMMIT)),
            self._each_batch(*block(GROUPBY_LOOP, *block("for record in run", *handler), *commit_run)),
        ]
        return self._group("consumer_group", self._rng.choice(loops), is_manual=True)

    def _exactly_once_stage(self) -> Lines:
        self._is_exactly_once = True
        handler = [self._transaction_send("record.key", is_output=True), *self._transaction_steps()]
        early_transaction = block("async with store.transaction(group) as tx", "await tx.send(out, 0, key=record.key)")
        mistake = self._each_record_of_batch(*refused(*early_transaction))
        batch_transaction = self._transaction("group", self._each_record_of_batch(*handler))
        loops = [
            block(RECORDS_LOOP, *self._transaction("group", handler)),
            self._each_batch(*batch_transaction),
            self._each_batch(*mistake, *batch_transaction),
        ]
        return self._group("consumer_group", self._rng.choice(loops), is_manual=True)

    def _share_stage(self) -> Lines:
        handler = self._handler() + self._sometimes("group.accept(record)") + self._sometimes(COMMIT)
        loops = [block(RECORDS_LOOP, *handler), self._each_poll(*self._each_record_of_batch(*handler))]
        return self._group("share_group", self._rng.choice(loops))

    def _streaming_stage(self) -> Lines:
        """The group's loop is the iterable of `send_many`. With asyncio, an iterable cannot await a group."""
        handler = [POINT, "yield model.write('stream', 'streamed', record)", *self._sometimes(COMMIT)]
        loops = [block(RECORDS_LOOP, *handler), self._each_poll(*self._each_record_of_batch(*handler))]
        body = [
            *block("def outputs()", *self._rng.choice(loops)),
            "producer.send_many(out, outputs(), keys=['stream'] * INPUT_COUNT)",
            "model.end_stream()",
        ]
        return self._group(self._rng.choice(["consumer_group", "share_group"]), body)
