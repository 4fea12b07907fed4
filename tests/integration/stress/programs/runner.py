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
import signal
from collections import Counter
from contextlib import ExitStack, suppress
from itertools import chain, groupby
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import kafkalite
from kafkalite import aio
from tests.integration.stress.programs.generator import Generator
from tests.integration.stress.programs.model import INPUT_COUNT, InjectedError, Model
from tests.kit import procs

FILE_NAME: Final = "program.py"


def run_programs(folder: Path, backend: str, api: str, first_seed: int, count: int) -> Counter[str]:
    """Run programs on a "file" or a "server", and return how often each kind of event has occurred."""
    with ExitStack() as stack:
        url = None
        if backend == "server":
            store = stack.enter_context(kafkalite.connect(folder / "served.klite"))
            server = stack.enter_context(kafkalite.serve(store, port=0))
            url = f"kafka://{server.bootstrap}"

        with procs.function(f"{__name__}:drive", folder, url, api, first_seed, count) as driver:
            # Each program has a time limit of its own.
            (report,) = driver.succeed(timeout=(count + 1) * procs.PATIENCE_S)
    return Counter(json.loads(report))


def drive(folder: str, url: str | None, api: str, first_seed: int, count: int) -> None:
    counts = Counter[str]()
    for seed in range(first_seed, first_seed + count):
        with TemporaryDirectory(dir=folder) as trial_folder:
            trial = Trial(seed, Path(trial_folder), url, is_asyncio=api == "asyncio")
            try:
                counts += trial.run()
            except Exception as error:
                error.add_note(trial.describe())
                raise
    print(json.dumps(counts))


class Trial:
    """One program, with its input, and its fault: an "exception" or a "kill" at one of its points, or "none"."""

    def __init__(self, seed: int, folder: Path, url: str | None, *, is_asyncio: bool) -> None:
        rng = random.Random(seed)
        self._program = Generator(rng, is_asyncio=is_asyncio).program()
        self._fault = rng.choice(["none", "exception", "kill", "kill"])
        self._fault_point = rng.randint(1, 9 if self._program.group_kind else 3)
        self._input_keys = rng.choices("xyz", k=INPUT_COUNT)
        self._partitions = rng.randint(1, 2)

        self._name = f"program-{seed}"
        self._is_asyncio = is_asyncio
        self._connect = aio.connect if is_asyncio else kafkalite.connect
        self._is_served = url is not None
        self._target = url or str(folder / "store.klite")
        self._model = Model()
        self._model_path = folder / "model.pickle"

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

        process = multiprocessing.get_context("fork").Process(target=self._run_program)
        process.start()
        process.join()
        assert process.exitcode in (0, -signal.SIGKILL), "the program has failed or hung: see its traceback above"

        self._model = pickle.loads(self._model_path.read_bytes())
        if process.exitcode == 0:
            self._model.flushed()
        with kafkalite.connect(self._target) as store:
            self._check(store)
        return self._model.counts

    # In the program's process

    def _run_program(self) -> None:
        faulthandler.dump_traceback_later(procs.PATIENCE_S, exit=True)
        source = self._program.source
        # This lets a traceback show the program's lines.
        linecache.cache[FILE_NAME] = (len(source), None, source.splitlines(keepends=True), FILE_NAME)
        names: dict[str, Any] = {item.__name__: item for item in (asyncio, chain, groupby, suppress, InjectedError)}
        names.update(connect=self._connect, target=self._target, name=self._name, INPUT_COUNT=INPUT_COUNT)
        names.update(model=self._model, point=self._point, tasks=[])
        exec(compile(source, FILE_NAME, "exec"), names)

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

    def _check(self, store: kafkalite.Store) -> None:
        records = list(store.topic(f"{self._name}-out", key=str, value=int).read())
        self._model.check_stored(records)
        if self._program.group_kind is None:
            return

        remaining = self._remaining_inputs(store, self._program.group_kind)
        counts = self._model.output_counts(records) + Counter(remaining)
        for number in range(INPUT_COUNT):
            assert counts[number] > 0, f"input {number} is lost"
            if self._program.is_exactly_once:
                assert counts[number] == 1, f"input {number} is processed twice"
        if self._model.counts["completed"]:
            assert remaining == [], f"a clean stop repeats the inputs {remaining}"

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
