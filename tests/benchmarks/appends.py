"""The single append beside SQLite, as a web request makes it: `python -m tests.benchmarks.appends`, about 30 s."""

import argparse
import dataclasses
import os
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tests.benchmarks import experiments, report
from tests.benchmarks.experiments import PROJECT, QUICK, Effort, Experiment, Row, in_turns
from tests.benchmarks.peers import Kafkalite, Peer, Sqlite

PROCESSES = 16
PEERS = (Kafkalite, Sqlite)
FIRST_APPEND = {
    Kafkalite: "kafkalite.connect(sys.argv[1] + '/store.klite').topic('records').append(b'x')",
    Sqlite: f"""connection = sqlite3.connect(sys.argv[1] + '/peer.db', isolation_level=None)
connection.execute('pragma synchronous=full')
connection.execute({Sqlite.insert!r}, (0, b'x'))""",
}
START = """
import sys, time
begin = time.perf_counter()
import {module}
imported = time.perf_counter()
{append}
print(imported - begin, time.perf_counter() - begin)
"""


def first_append(peer: type[Peer], directory: Path, _effort: Effort) -> Sequence[float]:
    """Milliseconds in a new interpreter until the import ends, and until an existing store has one more record."""
    with peer.opened(directory, durable=True) as log:
        experiments.warm_up(log)
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    code = START.format(module=peer.module, append=FIRST_APPEND[peer])
    done = subprocess.run(
        [sys.executable, "-c", code, str(directory)], cwd=PROJECT, env=environment, check=True, capture_output=True
    )
    return [float(seconds) * 1e3 for seconds in done.stdout.split()]


EXPERIMENTS = (
    *(one for one in experiments.EXPERIMENTS if one.name in ("quick", "durable")),
    Experiment(
        "processes",
        (Row(f"{PROCESSES} processes append at once, on disk", "records/s", is_cost=False),),
        PEERS,
        in_turns(partial(experiments.append_from_processes, processes=PROCESSES)),
    ),
    Experiment("start", (Row("import", "ms"), Row("import, connect and append", "ms")), PEERS, in_turns(first_append)),
)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.appends", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one very short round: shows that it works")
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="default: %(default)s")
    parser.add_argument("--directory", type=Path, metavar="PATH", help="where stores are created: the disk to measure")
    options = parser.parse_args(arguments)
    effort = QUICK if options.quick else dataclasses.replace(Effort(), rounds=options.rounds)
    outcome = report.Outcome(effort, PEERS)
    for experiment in EXPERIMENTS:
        for _ in range(effort.rounds):
            for peer, measured in experiment.measure(PEERS, options.directory, effort).items():
                outcome.add(peer, experiment.rows, measured)
    report.show(outcome)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
