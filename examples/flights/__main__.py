"""The demo's command line: `python -m examples.flights`, from the root of a checkout.

The exit status is 0 if all checks pass, 1 for a failed check or bad input, 2 for a usage error and 130 after Ctrl-C.
"""

import argparse
import os
import sys
from pathlib import Path

from rich.console import Console

import kafkalite
from examples.flights import DemoFailedError
from examples.flights.report import Report
from examples.flights.tour import Options, run

DATA_VARIABLE = "KAFKALITE_FLIGHTS"


def positive(text: str) -> int:
    """Parse a positive integer."""
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"{number} is too small; use at least 1")
    return number


def file(text: str) -> Path:
    """Parse the path of an existing file."""
    path = Path(text)
    if not path.is_file():
        raise argparse.ArgumentTypeError(f"{text} is not a file")
    return path


def parse(arguments: list[str]) -> Options:
    """Parse the command line, and exit with status 2 if it is invalid."""
    parser = argparse.ArgumentParser(
        prog="python -m examples.flights",
        description="Run real flights through a group, events, tasks, a live stream, SQL, windows and a Kafka client.",
    )

    parser.add_argument(
        "--data",
        type=file,
        default=os.environ.get(DATA_VARIABLE) or None,  # argparse applies `type` to a string default
        help="a CSV file of flights, plain, gzip, zip or Zstandard; the default is January 2013 "
        f"(environment: {DATA_VARIABLE})",
    )
    parser.add_argument("--limit", type=positive, metavar="N", help="read only the first N lines")
    parser.add_argument("--store", type=Path, help="create and keep the store at this new path")
    parser.add_argument("--keep", action="store_true", help="keep the temporary store")

    namespace = parser.parse_args(arguments)
    return Options(**vars(namespace))


def main(arguments: list[str]) -> int:
    """Run the demo and return the exit status."""
    try:
        report = Report(Console(highlight=False))
        run(report, parse(arguments))
    except KeyboardInterrupt:
        return 130
    except (DemoFailedError, kafkalite.KafkaliteError, OSError) as error:
        single_line = " ".join(str(error).split())
        sys.stderr.write(f"flights: {single_line}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
