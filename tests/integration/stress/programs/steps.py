"""Generates *steps*: writes, reads and transactions on the topic `out`, which may stand anywhere in a program."""

from typing import Final

from tests.integration.stress.programs.draft import (
    AN_HOUR_MS,
    POINT,
    Draft,
    Feature,
    Lines,
    block,
    refused,
    transaction,
)
from tests.integration.stress.programs.model import AUTOCOMMIT_KEY

KEYS: Final = ("'a'", "'a'", "'a'", "'b'")
"""One key is the most frequent, so that steps often meet."""

# In these templates, the ways to write have the names that the model gives them.
WRITES: Final = (
    "await out.append({direct}, key={key})",
    "await out.append_many([{direct}], keys=[{key}])",
)
BLOCKING_SENDS: Final = (
    "{producer}.send(out, {buffered}, key={key})",
    "{producer}.send(out, {direct}, key={key}).result()",
    "{producer}.send_many(out, [{buffered}], keys=[{key}])",
    "{producer}.send_many(out, iter([{buffered}]), keys=iter([{key}]))",
)
ASYNCIO_SENDS: Final = (
    "await {producer}.send(out, {direct}, key={key})",
    "await {producer}.send_many(out, [{direct}], keys=[{key}])",
    "{producer}.send(out, {buffered}, key={key})",
    "tasks.append(asyncio.create_task({producer}.send(out, {buffered}, key={key})))",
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
    "model.check_history({key}, [found.value async for found in out.tail(1000, key={key})])",
)
TRANSACTION_LOOKUP: Final = "model.check_get({key}, await tx.get(out, {key}))"
SCANS: Final = {
    "out.read()": "model.check_scan([found async for found in {scan}])",
    "out.tail(1000)": "model.check_scan([found async for found in {scan}])",
    "out.batches()": "model.check_scan([found async for part in {scan} for found in part])",
    "out.items()": "model.check_table([found async for found in {scan}])",
}
"""Each call that returns an iterator over the topic, with the line that consumes it."""

FAILING_SEND: Final = (
    "doomed = await store.topic(model.new_name(name), value=int)",
    "delivery = unlucky.send(doomed, 0)",
    "await store.delete_topic(doomed.name)",
)
"""The topic is deleted while the record is buffered, so the producer `unlucky` must have a long linger time."""


class Steps:
    """Arguments such as `key` are source text."""

    def __init__(self, draft: Draft, producers: list[str]) -> None:
        self._draft = draft
        self._producers = producers
        self._writes = WRITES + (ASYNCIO_SENDS if draft.is_asyncio else BLOCKING_SENDS)
        self._buffered_sends = tuple(template for template in self._writes if "{buffered}" in template)

    def some(self) -> Lines:
        """Return a few steps for a place that no transaction encloses."""
        lines = []
        for _ in range(self._draft.rng.randint(1, 3)):
            key = self._draft.choose(KEYS)
            # A buffered send gives the step something to overtake.
            lines += self._draft.sometimes(self._write(self._buffered_sends, key))
            lines += self._step(key)
        return [*lines, POINT]

    def output(self) -> Lines:
        """Return the write that processes `record`."""
        if self._draft.chance(0.15):
            return transaction(self.transaction_output(), POINT)
        templates = self._draft.choose([self._writes, self._buffered_sends])
        return [self._write(templates, "record.key", is_output=True)]

    def transaction_output(self) -> str:
        return self._transaction_send("record.key", is_output=True)

    def _step(self, key: str) -> Lines:
        if self._draft.chance(0.55):
            return self._plain_step(key)
        if self._draft.chance(0.45):
            return self._transaction()

        steps = [self._read_after_send, self._scanning_transaction, self._failing_flush, self._autocommit_in_generator]
        # A generator moves between threads or tasks, whose sends through different producers have no order.
        if len(self._producers) == 1:
            steps.append(self._transaction_in_generator)
        return self._draft.choose(steps)()

    # Outside transactions

    def _write(self, templates: tuple[str, ...], key: str, *, is_output: bool = False) -> str:
        record = ", record" if is_output else ""
        values = {way: f"model.write({key}, {way!r}{record})" for way in ("direct", "buffered", "transaction")}
        producer = self._draft.choose(self._producers)
        return self._draft.choose(templates).format(producer=producer, key=key, **values)

    def _plain_step(self, key: str) -> Lines:
        if self._draft.chance(0.6):
            return [self._write(self._writes, key)]
        steps = [[lookup.format(key=key)] for lookup in LOOKUPS]
        steps.append([f"await out.delete_key(model.delete({key}))"])
        steps.append([*(f"await {producer}.flush()" for producer in self._producers), "model.flushed()"])
        return self._draft.choose(steps)

    def _scan(self) -> str:
        call = self._draft.choose(list(SCANS))
        return SCANS[call].format(scan=call)

    def _read_after_send(self) -> Lines:
        self._draft.features.add(Feature.READ_AFTER_SEND)
        key = self._draft.choose(KEYS)
        sends = [self._write(self._buffered_sends, key) for _ in range(self._draft.rng.randint(1, 3))]

        lookup = [self._draft.choose(LOOKUPS).format(key=key)]
        scan = [self._scan()]
        new_group = block(
            "async with store.consumer_group(model.new_name(name), out) as reader",
            "model.check_scan([found async for found in reader.records(until='end')])",
        )
        return sends + self._draft.choose([lookup, lookup, scan, scan, new_group])

    def _failing_flush(self) -> Lines:
        self._draft.features.add(Feature.FAILING_FLUSH)
        outcome = "await delivery" if self._draft.is_asyncio else "delivery.result()"
        body = [
            *FAILING_SEND,
            *block("with model.raises(DeliveryError)", "await unlucky.flush()"),
            # No group of the process continues unless the program takes the send's own error.
            *block("with model.raises(UnknownTopicError)", outcome),
        ]
        return block(f"async with store.producer(linger_ms={AN_HOUR_MS}) as unlucky", *body)

    # Transactions

    def _transaction(self) -> Lines:
        body = self.in_transaction() + self._draft.sometimes("await tx.abort()", "model.aborted()")
        if self._draft.chance(0.3):
            return block("with suppress(InjectedError)", *transaction(*body))
        return transaction(*body)

    def _transaction_send(self, key: str, *, is_output: bool = False) -> str:
        templates: tuple[str, ...] = TRANSACTION_SENDS
        if self._draft.is_asyncio:
            templates += (ASYNCIO_TRANSACTION_SEND,)
        return self._write(templates, key, is_output=is_output)

    def in_transaction(self) -> Lines:
        """Return a few steps for the block of the transaction `tx`."""
        lines = []
        for _ in range(self._draft.rng.randint(1, 4)):
            key = self._draft.choose(KEYS)
            match self._draft.choose(["send", "send", "lookup", "lookup", "autocommit", "bypass", "late scan"]):
                case "send":
                    lines.append(self._transaction_send(key))
                case "lookup":
                    lines.append(self._draft.choose([*LOOKUPS, TRANSACTION_LOOKUP]).format(key=key))
                case "autocommit":
                    lines += self._autocommit(*self._log_step())
                case "bypass":
                    lines += refused(*self._bypassing_write(key))
                case "late scan":
                    lines += [self._transaction_send(key), *refused(self._scan())]
        return [*lines, POINT]

    def _autocommit(self, *body: str) -> Lines:
        statement = self._draft.choose(["with", "async with"])
        return block(f"{statement} store.autocommit()", *body)

    def _log_step(self) -> Lines:
        return self._plain_step(repr(AUTOCOMMIT_KEY))

    def _bypassing_write(self, key: str) -> Lines:
        templates = list(self._writes)
        if self._draft.is_asyncio:
            # A send raises its errors only where it is awaited.
            templates = [template for template in templates if template.startswith("await")]
            templates.append("await asyncio.create_task({producer}.send(out, 0, key={key}))")
        mistakes = [[template.format(producer="producer", key=key, direct=0, buffered=0)] for template in templates]
        mistakes.append([f"await out.delete_key({key})"])
        mistakes.append(block("async with store.transaction() as inner", f"await inner.send(out, 0, key={key})"))
        return self._draft.choose(mistakes)

    def _scanning_transaction(self) -> Lines:
        """It has a conflict if another writer changes the topic after the scan, unless it writes nothing itself."""
        call = self._draft.choose(list(SCANS))
        preparation = self._draft.sometimes(f"scan = {call}")
        body = [SCANS[call].format(scan="scan" if preparation else call)]

        has_rival = self._draft.chance(0.7)
        if has_rival:
            body += self._rival_write()
        has_send = self._draft.chance(0.8)
        if has_send:
            body.append(self._transaction_send(self._draft.choose(KEYS)))

        lines = transaction(*body, POINT)
        if has_rival and has_send:
            self._draft.features.add(Feature.CONFLICTING_SCAN)
            lines = block("with model.raises(ConflictError)", *lines)
        return preparation + lines

    def _rival_write(self) -> Lines:
        key = self._draft.choose(KEYS)
        if self._draft.chance(0.5):
            return self._autocommit(self._write(self._writes, key))
        return [f"append_in_another_thread(target, out.name, model.write({key}, 'direct'), {key})"]

    # Generators

    def _transaction_in_generator(self) -> Lines:
        self._draft.features.add(Feature.TRANSACTION_IN_GENERATOR)
        body = [*self._draft.sometimes(*self.in_transaction()), "yield", *self.in_transaction()]
        body += self._draft.sometimes(*self._autocommit("yield", *self._log_step()), *self.in_transaction())
        body += self._draft.sometimes("yield", "await tx.abort()", "model.aborted()")
        # The block ends in another context than it began in, so it aborts.
        resumption = block("with model.raises(TransactionStateError)", "await resume_in_new_contexts(response())")
        return [*block("async def response()", *transaction(*body)), *resumption]

    def _autocommit_in_generator(self) -> Lines:
        self._draft.features.add(Feature.AUTOCOMMIT_IN_GENERATOR)
        generator = block("async def log_twice()", *self._autocommit(*self._log_step(), "yield", *self._log_step()))
        return generator + transaction(*block("async for _ in log_twice()", *self.in_transaction()))
