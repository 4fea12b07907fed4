"""Run the pipeline's stages one after another, or one of them as a service.

python -m examples.pipeline flights.klite
python -m examples.pipeline kafka://localhost:9092 --stage parse --workers 3 --follow
"""

import argparse
import sqlite3
from contextlib import closing

import kafkalite
from examples.flights.flights import read_flights
from examples.pipeline import stages

STAGES = ("ingest", "parse", "enrich", "load", "report")


def ingest(location: str, path: str | None, limit: int | None) -> None:
    """Append the lines of a file of flights. Each call appends them again."""
    with kafkalite.connect(location) as store, store.producer() as producer:
        lines = stages.Topics(store).lines
        for row in read_flights(path, limit=limit).rows:
            aircraft = None if row.key is None else row.key.decode()
            producer.send(lines, row.line.decode(), key=aircraft)


def report(database_path: str) -> None:
    """Print what the database has."""
    with closing(sqlite3.connect(database_path)) as database:
        query = "SELECT count(*), count(DISTINCT aircraft), total(miles) FROM flights"
        flights, aircraft, miles = database.execute(query).fetchone()
    print(f"{database_path} has {flights:,} flights of {aircraft:,} aircraft, with {miles:,.0f} miles")


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("store", help="a store's path, or a kafka:// URL")
    parser.add_argument("--stage", choices=STAGES, help="run only this stage")
    parser.add_argument("--follow", action="store_true", help="with --stage: wait for new records until Ctrl-C")
    parser.add_argument("--workers", type=int, default=1, help="processes for each stage")
    parser.add_argument("--database", default="flights.db", help="the SQLite file (default: %(default)s)")
    parser.add_argument("--flights", help="a CSV file of nycflights13 (default: January, which is included)")
    parser.add_argument("--limit", type=int, help="ingest only this many lines")
    parser.add_argument("--stateless", action="store_true", help="omit enrich, whose tx.get Apache Kafka lacks")

    arguments = parser.parse_args()
    if arguments.follow and arguments.stage is None:
        parser.error("--follow needs --stage: start one command for each stage")
    return arguments


def main() -> None:
    """Run the selected stages."""
    arguments = parse_arguments()
    selected = STAGES if arguments.stage is None else (arguments.stage,)
    options = {"workers": arguments.workers}
    if not arguments.follow:
        options["until"] = "end"

    if "ingest" in selected:
        ingest(arguments.store, arguments.flights, arguments.limit)
    if "parse" in selected:
        stages.run_parse(arguments.store, **options)
    if "enrich" in selected and not arguments.stateless:
        stages.run_enrich(arguments.store, **options)
    if "load" in selected:
        stages.run_load(arguments.store, arguments.database, is_stateless=arguments.stateless, **options)
    if "report" in selected:
        report(arguments.database)


if __name__ == "__main__":
    main()
