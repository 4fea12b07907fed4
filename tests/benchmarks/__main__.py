"""`python -m tests.benchmarks` measures everything and prints one table, in about three minutes."""

import argparse
import dataclasses
import json
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.benchmarks import report
from tests.benchmarks.experiments import EXPERIMENTS, QUICK, Effort


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parser().parse_args(arguments)
    effort = QUICK if options.quick else dataclasses.replace(Effort(), rounds=options.rounds)
    outcome = report.Outcome(effort)
    for experiment in EXPERIMENTS:
        if options.only and experiment.name not in options.only:
            continue
        sys.stderr.write(f"{experiment.name} ...\n")
        peers = [peer for peer in experiment.peers if peer not in outcome.missing]
        for _ in range(1 if experiment.is_exact else effort.rounds):
            for peer, figures in experiment.measure(peers, options.directory, effort).items():
                outcome.add(peer, experiment.rows, figures)
    if options.json:
        sys.stdout.write(json.dumps(outcome.document(), indent=2) + "\n")
    else:
        report.show(outcome)
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one very short round: shows that it works")
    parser.add_argument("--rounds", type=int, default=Effort().rounds, metavar="N", help="default: %(default)s")
    names = [experiment.name for experiment in EXPERIMENTS]
    parser.add_argument("--only", action="append", choices=names, help="only this; may be repeated")
    parser.add_argument("--json", action="store_true", help="one JSON document with all samples instead of the table")
    parser.add_argument(
        "--directory", type=Path, metavar="PATH", help="where stores are made: the disk that is measured"
    )
    return parser


if __name__ == "__main__":
    raise SystemExit(main())
