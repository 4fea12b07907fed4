"""Generates *stages*, which read all of the topic `source` with a group, and write one output for each record."""

from typing import Final

from tests.integration.stress.programs import loops
from tests.integration.stress.programs.draft import POINT, Draft, Feature, Lines, block, refused, transaction
from tests.integration.stress.programs.loops import Loop
from tests.integration.stress.programs.progress import INPUT_COUNT
from tests.integration.stress.programs.steps import Steps

COMMIT: Final = "await group.commit()"
RECORDS_LOOP: Final = "async for record in group.records(until='end')"
WHILE_INPUT_IS_LEFT: Final = "while progress.has_input_left()"
CATCH: Final = "with suppress(TemporaryError)"
EXTRA_TRANSACTION: Final = block("async with store.transaction(group) as tx", "await tx.send(out, 0, key='x')")
GROUP_KINDS: Final = ("consumer_group", "share_group")
MAX_EARLY_EXITS: Final = 2
"""With a poll that no loop follows, and a kill, a job still has one of its five deliveries left."""


class Stages:
    def __init__(self, draft: Draft, steps: Steps) -> None:
        self._draft = draft
        self._steps = steps

    def one(self) -> Lines:
        stages = [self._automatic, self._manual, self._exactly_once, self._job_queue]
        stages += [self._retrying, self._retrying, self._script, self._peeking]
        if not self._draft.is_asyncio:
            stages.append(self._streaming)
        return self._draft.choose(stages)()

    # The parts of a stage

    def _group(self, kind: str, body: Lines, *, is_manual: bool = False) -> Lines:
        self._draft.group_kind = kind
        if kind == "share_group":
            self._draft.features.add(Feature.JOB_QUEUE)

        mistakes = [[COMMIT]]
        if not is_manual:
            mistakes += [["await group.poll()"], block(RECORDS_LOOP, "pass")]
        mistake = block("async with store.transaction()", *refused(*self._draft.choose(mistakes)))

        settings = ", enable_auto_commit=False" if is_manual else ""
        header = f"async with store.{kind}(name, source{settings}) as group"
        return block(header, *self._draft.sometimes(*mistake), *body)

    def _handler(self) -> Lines:
        lines = [POINT, *self._delay(), *self._steps.output()]
        if self._draft.chance(0.3):
            lines += self._steps.some()
        return lines

    def _delay(self) -> Lines:
        """One record, or all of them together, may take longer than Kafka's limits of 30 s and 300 s."""
        # The manual clock reaches neither a server's process nor librdkafka.
        if self._draft.is_served or not self._draft.chance(0.2):
            return []
        self._draft.features.add(Feature.SLOW_RECORD)
        if self._draft.chance(0.3):
            return ["await spend(seconds=55)"]
        return block(f"if record.value == {self._draft.rng.randrange(INPUT_COUNT)}", "await spend(seconds=330)")

    def _poll(self) -> str:
        return f"await group.poll(progress.poll_timeout(), max_records={self._draft.choose([1, 3, 500])})"

    def _batches(self, kind: str = "consumer_group") -> tuple[str, Loop]:
        """Return the header of a loop that sets `batch`, and a visible loop over that."""
        if kind == "share_group" or self._draft.chance(0.4):
            return f"while batch := {self._poll()}", self._draft.choose(loops.VISIBLE)

        self._draft.features.add(Feature.BATCHES)
        header = f"async for batch in group.batches(until='end', max_records={self._draft.choose([1, 3, None])})"
        if self._draft.chance(0.5):
            return header, self._draft.choose(loops.VISIBLE)
        self._draft.features.add(Feature.COLUMNS)
        return header, self._draft.choose(loops.OVER_COLUMNS)

    def _each_record(self, kind: str, *body: str) -> Lines:
        """Return loops in which the body may commit."""
        if self._draft.chance(0.35):
            return block(RECORDS_LOOP, *body)
        header, loop = self._batches(kind)
        return block(header, *loop.around(*body))

    def _each_whole_batch(self, kind: str, *ending: str) -> Lines:
        header, _ = self._batches(kind)
        return block(header, *self._draft.choose(loops.WHOLE).around(*self._handler()), *ending)

    def _early_exit(self, *, can_break: bool) -> Lines:
        """Return lines that leave the loop at a few records, which then succeed."""
        numbers = self._draft.rng.choices(range(INPUT_COUNT), k=self._draft.rng.randint(1, MAX_EARLY_EXITS))
        condition = f"if progress.leaves_loop(record, at={numbers})"
        if can_break and self._draft.chance(0.5):
            self._draft.features.add(Feature.BREAK)
            return block(condition, "break")
        self._draft.features.add(Feature.CAUGHT_EXCEPTION)
        return block(condition, "raise TemporaryError")

    def _interrupted(self, loop: Loop, *ending: str) -> Lines:
        """Return a loop that is left early, before or after a record's output."""
        if loop.is_backward:
            # An offset cannot confirm the records that such a loop has passed.
            self._draft.repeats_batches = True
        parts = [self._early_exit(can_break=len(loop.headers) == 1), self._handler()]
        self._draft.rng.shuffle(parts)
        return block(CATCH, *loop.around(*parts[0], *parts[1], *ending))

    # Stages whose loops run to their end

    def _automatic(self) -> Lines:
        if self._draft.chance(0.3):
            return self._group("consumer_group", self._each_whole_batch("consumer_group"))
        handler = self._handler() + self._draft.sometimes(COMMIT)
        return self._group("consumer_group", self._each_record("consumer_group", *handler))

    def _manual(self) -> Lines:
        match self._draft.choose(["record", "record", "batch", "whole batch", "run"]):
            case "record":
                body = self._each_record("consumer_group", *self._handler(), COMMIT)
            case "batch":
                header, loop = self._batches()
                body = block(header, *loop.around(*self._handler()), COMMIT)
            case "whole batch":
                body = self._each_whole_batch("consumer_group", COMMIT)
            case _:
                # A commit at the last record covers the whole batch, even if `groupby` has only read ahead to that
                # record. The guide warns of this, so these programs leave out that one commit.
                commit = block("if [record] != batch[-2:-1]", COMMIT)
                each_run = block(loops.GROUPBY_HEADER, *block("for record in run", *self._handler()), *commit)
                body = block(f"while batch := {self._poll()}", *each_run)
        return self._group("consumer_group", body, is_manual=True)

    def _job_queue(self) -> Lines:
        if self._draft.chance(0.2):
            return self._group("share_group", self._each_whole_batch("share_group"))
        handler = self._handler() + self._draft.sometimes("group.accept(record)") + self._draft.sometimes(COMMIT)
        return self._group("share_group", self._each_record("share_group", *handler))

    def _streaming(self) -> Lines:
        """The group's loop is the iterable of `send_many`. With asyncio, an iterable cannot await a group."""
        self._draft.features.add(Feature.STREAM)
        kind = self._draft.choose(GROUP_KINDS)
        output = "yield model.write('stream', 'streamed', record)"
        handler = [POINT, *self._delay(), output, *self._draft.sometimes(COMMIT)]
        body = [
            *block("def outputs()", *self._each_record(kind, *handler)),
            f"producer.send_many(out, outputs(), keys=['stream'] * {INPUT_COUNT})",
            "model.end_stream()",
        ]
        return self._group(kind, body)

    # Stages that may leave their loops early

    def _retrying(self) -> Lines:
        """A service, which asks for more records after it has left a loop."""
        kind = self._draft.choose(["consumer_group", *GROUP_KINDS])
        is_manual = kind == "consumer_group" and self._draft.chance(0.4)
        commit = [COMMIT] if is_manual else self._draft.sometimes(COMMIT)
        if self._draft.chance(0.2):
            body = block(WHILE_INPUT_IS_LEFT, *self._interrupted(Loop((RECORDS_LOOP,)), *commit))
            return self._group(kind, body, is_manual=is_manual)

        header, loop = self._batches(kind)
        # While its iterator exists, a loop seems to be running, and a commit at its last record covers that record.
        if loop.keeps_iterator or self._draft.chance(0.4):
            body = block(header, *self._interrupted(loop, *commit))
        else:
            body = block(header, *self._interrupted(loop), *commit)
        return self._group(kind, body, is_manual=is_manual)

    def _script(self) -> Lines:
        """A script that polls once, and is run again and again, as by cron."""
        self._draft.features.add(Feature.SINGLE_POLL)
        kind = self._draft.choose(GROUP_KINDS)
        loop = self._draft.choose(loops.VISIBLE)
        work = self._interrupted(loop) if self._draft.chance(0.4) else loop.around(*self._handler())
        run = self._group(kind, block(f"if batch := {self._poll()}", *work))

        run_without_loop = self._group(kind, [f"len({self._poll()})"])
        return [*self._draft.sometimes(*run_without_loop), *block(WHILE_INPUT_IS_LEFT, *run)]

    def _peeking(self) -> Lines:
        """The group cannot confirm the batches, so it must end the loop: with an error, or at its delivery limit."""
        self._draft.features.add(Feature.LONE_PEEK)
        self._draft.repeats_batches = True
        kind = self._draft.choose(GROUP_KINDS)
        header, _ = self._batches(kind)
        output = self._steps.output()
        body = block(header, *self._draft.choose(loops.LONE_PEEKS).around(POINT, *output))
        if kind == "consumer_group":
            body = block("with progress.ended_by_the_group()", *body)
        return self._group(kind, [*body, *block(RECORDS_LOOP, *output)])

    def _exactly_once(self) -> Lines:
        self._draft.features.add(Feature.EXACTLY_ONCE)
        handler = [*self._delay(), self._steps.transaction_output(), *self._steps.in_transaction()]
        if self._draft.chance(0.25):
            body = block(RECORDS_LOOP, *self._recovering(transaction(*handler, group="group")))
        else:
            header, loop = self._batches()
            body = block(header, *self._batch_transaction(loop, handler))
        return self._group("consumer_group", body, is_manual=True)

    def _batch_transaction(self, loop: Loop, handler: Lines) -> Lines:
        if self._draft.chance(0.4):
            # A transaction accepts a loop that was left at its last record, so the exit follows the output.
            work = loop.around(*handler, *self._early_exit(can_break=len(loop.headers) == 1))
            return block("with suppress(TemporaryError, TransactionStateError)", *transaction(*work, group="group"))

        lines = transaction(*loop.around(*handler), group="group")
        lines += self._draft.sometimes(*refused(*EXTRA_TRANSACTION))
        return self._draft.sometimes(*loop.around(*refused(*EXTRA_TRANSACTION))) + self._recovering(lines)

    def _recovering(self, lines: Lines) -> Lines:
        return block("with suppress(InjectedError)", *lines) if self._draft.chance(0.3) else lines
