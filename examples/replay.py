"""Replay: read records again from an offset, a timestamp or a relative time.

    python examples/replay.py

Reading does not delete records, and a reader can start at any offset or timestamp.
"""

import tempfile
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import kafkalite


@dataclass
class Temperature:
    """One measurement."""

    celsius: float


def main() -> None:
    """Write two days of hourly measurements, and replay parts of them."""
    current_hour = datetime.now(UTC).replace(minute=0, second=0, microsecond=0)
    hours = [current_hour - timedelta(hours=age) for age in reversed(range(48))]

    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(Path(directory) / "measurements.klite") as store,
    ):
        measurements = store.topic("temperature", value=Temperature)
        measurements.append_many(
            [Temperature(20.0 + hour.hour / 10) for hour in hours],
            timestamps_ms=[round(hour.timestamp() * 1000) for hour in hours],
        )

        records = list(measurements.read())
        print("everything:", len(records))

        # Each partition has its own offsets.
        records = list(measurements.read(partition=0, start=40))
        print("from offset 40:", len(records))

        # A `datetime` must have a time zone.
        records = list(measurements.read(start=hours[24]))
        print("from a time:", len(records), "starting at offset", records[0].offset)

        # `until` is exclusive.
        records = list(measurements.read(start=hours[10], until=hours[20]))
        print("between two times:", len(records))

        # A `timedelta` counts back from now.
        records = list(measurements.read(start=timedelta(hours=6)))
        print("the last six hours:", len(records))

        print("the last three:", [record.value.celsius for record in measurements.tail(3)])


if __name__ == "__main__":
    main()
