"""Runs generated programs, each in a process of its own, and compares what they have stored with their models.

The processes are forked from a small driver process, because starting Python would take longer than a program.
"""

import asyncio
import faulthandler
import json
import linecache
import multiprocessing
import os
import pickle
import random
import re
import signal
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

import kafkalite
from tests.integration.stress.programs import runtime
from tests.integration.stress.programs.canaries import CANARIES
from tests.integration.stress.programs.draft import Feature
from tests.integration.stress.programs.generator import generate
from tests.integration.stress.programs.model import InjectedError, Model
from tests.integration.stress.programs.progress import INPUT_COUNT, Input
from tests.kit import procs

FILE_NAME: Final = "program.py"


def seeds_with(features: set[Feature], api: str, first_seed: int) -> Iterator[int]:
    """Yield the seeds of the programs for a file that have all of these features."""
    for seed in count(first_seed):
        program = generate(random.Random(seed), is_asyncio=api == "asyncio", is_served=False)
        if program.features >= features:
            yield seed


def run_programs(folder: Path, backend: str, api: str, seeds: Iterable[int], canary: str | None = None) -> Counter[str]:
    """Run programs on a "file" or a "server", and return how often each kind of event has occurred."""
    seeds = list(seeds)
    with ExitStack() as stack:
        url = None
        if backend == "server":
            store = stack.enter_context(kafkalite.connect(folder / "served.klite"))
            server = stack.enter_context(kafkalite.serve(store, port=0))
            url = f"kafka://{server.bootstrap}"

        with procs.function(f"{__name__}:drive", folder, url, api, canary) as driver:
            # There may be too many seeds for a command line.
            driver.say(json.dumps(seeds))
            # Each program has a time limit of its own.
            (report,) = driver.succeed(timeout=(len(seeds) + 1) * procs.PATIENCE_S)
    return Counter(json.loads(report))


def drive(folder: str, url: str | None, api: str, canary: str | None) -> None:
    """Run the programs whose seeds are on standard input, up to the first failure. A canary waits for its own."""
    if canary is not None:
        CANARIES[canary].disable_rule(pytest.MonkeyPatch())

    counts = Counter[str]()
    for seed in json.loads(input()):
        with TemporaryDirectory(dir=folder) as trial_folder:
            trial = Trial(seed, Path(trial_folder), url, is_asyncio=api == "asyncio")
            try:
                counts += trial.run()
            except Exception as error:
                # A missing rule may also break a program in other ways.
                if canary is not None and not re.search(CANARIES[canary].objection, str(error)):
                    continue
                error.add_note(trial.describe())
                raise
    print(json.dumps(counts))


class Trial:
    """One program, with its input, and its fault: an "exception" or a "kill" at one of its points, or "none"."""

    def __init__(self, seed: int, folder: Path, url: str | None, *, is_asyncio: bool) -> None:
        rng = random.Random(seed)
        self._program = generate(rng, is_asyncio=is_asyncio, is_served=url is not None)
        self._fault = rng.choice(["none", "none", "exception", "kill", "kill"])
        self._fault_point = rng.randint(1, 12 if self._program.group_kind else 3)
        self._input_keys = rng.choices("xyz", k=INPUT_COUNT)
        self._partitions = rng.randint(1, 2)

        self._name = f"program-{seed}"
        self._is_asyncio = is_asyncio
        self._is_served = url is not None
        self._target = url or str(folder / "store.klite")
        self._model = Model()
        self._model_path = folder / "model.pickle"
        self._stderr_path = folder / "stderr.txt"

    def describe(self) -> str:
        return (
            f"{self._name}, with the input keys {self._input_keys} in {self._partitions} partitions, and the fault "
            f"{self._fault!r} at call {self._fault_point} of point():\n{self._program.source}"
        )

    def run(self) -> Counter[str]:
        with kafkalite.connect(self._target) as store:
            store.topic(f"{self._name}-out", key=str, value=int, partitions=self._partitions, key_index=True)
            source = store.topic(f"{self._name}-in", key=str, value=int, partitions=self._partitions)
            source.append_many(range(INPUT_COUNT), keys=self._input_keys)

        is_daemon = Feature.DAEMON in self._program.features
        process = multiprocessing.get_context("fork").Process(target=self._run_program, daemon=is_daemon)
        process.start()
        process.join()
        stderr = self._stderr_path.read_text()
        assert self._model_path.exists(), f"the program has failed or hung:\n{stderr}"

        self._model = pickle.loads(self._model_path.read_bytes())
        self._check_exit(process.exitcode, stderr)
        # A daemon may be terminated without notice, so each of its sends is stored before it returns.
        if is_daemon or not self._model.counts["kill"]:
            self._model.flushed()
        with kafkalite.connect(self._target) as store:
            self._check(store)
        return self._model.counts + Counter(self._program.features)

    # In the program's process

    def _run_program(self) -> None:
        with self._stderr_path.open("w") as file:
            os.dup2(file.fileno(), sys.stderr.fileno())
        faulthandler.dump_traceback_later(procs.PATIENCE_S, exit=True)
        source = self._program.source
        # This lets a traceback show the program's lines.
        linecache.cache[FILE_NAME] = (len(source), None, source.splitlines(keepends=True), FILE_NAME)
        inputs = [Input(key, number) for number, key in enumerate(self._input_keys)]
        names = runtime.names(is_asyncio=self._is_asyncio)
        names.update(target=self._target, name=self._name, inputs=inputs, tasks=[])
        names.update(model=self._model, progress=self._model.progress, point=self._point)
        exec(compile(source, FILE_NAME, "exec"), names)
        if Feature.SLOW_RECORD in self._program.features:
            runtime.install_manual_clock()

        with suppress(InjectedError):
            if self._is_asyncio:
                asyncio.run(names["main"]())
            else:
                names["main"]()
            self._model.counts["completed"] += 1
        self._save_model()

    def _point(self) -> None:
        counts = self._model.counts
        counts["points"] += 1
        if counts["points"] != self._fault_point or self._fault == "none":
            return

        counts[self._fault] += 1
        if self._fault == "exception":
            raise InjectedError
        self._save_model()
        os.kill(os.getpid(), signal.SIGKILL)

    def _save_model(self) -> None:
        self._model_path.write_bytes(pickle.dumps(self._model))

    # After the program

    def _check_exit(self, status: int | None, stderr: str) -> None:
        counts = self._model.counts
        if counts["kill"]:
            assert status == -signal.SIGKILL
        elif counts["completed"] and Feature.LOSS_AT_EXIT in self._program.features:
            assert status != 0, "a send is lost at the exit, with the status 0"
        else:
            assert status == 0, f"the program has failed or hung at its exit:\n{stderr}"
            # A job queue warns of the jobs that a lone peek has turned into dead letters.
            if not counts["exception"] and Feature.LONE_PEEK not in self._program.features:
                assert stderr == "", f"a healthy program has printed:\n{stderr}"

    def _check(self, store: kafkalite.Store) -> None:
        records = list(store.topic(f"{self._name}-out", key=str, value=int).read())
        self._model.check_stored(records)
        if self._program.group_kind is None:
            return

        remaining = self._remaining_inputs(store, self._program.group_kind)
        counts = self._model.output_counts(records) + Counter(remaining)
        if Feature.LONE_PEEK in self._program.features and self._model.counts["kill"]:
            # A peek uses up a job's deliveries, and the kill may have taken the buffered output of all of them.
            counts.update(self._dead_inputs(store))
        for number in range(INPUT_COUNT):
            assert counts[number] > 0, f"input {number} is lost"
            if Feature.EXACTLY_ONCE in self._program.features:
                assert counts[number] == 1, f"input {number} is processed twice"
        if self._program.repeats_batches:
            return

        self._model.progress.check_repeats()
        if self._model.counts["completed"]:
            assert remaining == [], f"a clean stop repeats the inputs {remaining}"

    def _dead_inputs(self, store: kafkalite.Store) -> list[int]:
        name = f"{self._name}.dead-letters"
        if name not in store.topics():
            return []
        return [record.value for record in store.topic(name, key=str, value=int).read()]

    def _remaining_inputs(self, store: kafkalite.Store, group_kind: str) -> list[int]:
        """Return the inputs that the group's next member gets."""
        source = store.topic(f"{self._name}-in", key=str, value=int)
        if not self._is_served:
            with getattr(store, group_kind)(self._name, source) as group:
                return [record.value for record in group.records(until="end")]

        # On a server, a new member would have to wait until the session of a killed one has expired.
        committed = Counter[int]()
        with suppress(kafkalite.errors.GroupNotFoundError):
            for info in store.admin.groups(self._name):
                committed.update({row.partition: row.committed or 0 for row in info.partitions})
        return [record.value for record in source.read() if record.offset >= committed[record.partition]]
