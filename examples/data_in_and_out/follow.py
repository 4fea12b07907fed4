"""Append the new lines of `app.log` to the topic `logs`, also if the file was rotated."""

from collections.abc import Iterator
from os.path import getmtime
from pathlib import Path
from tempfile import TemporaryDirectory

import dlt

import kafkalite
from kafkalite.contrib.dlt import destination


def log_files() -> list[Path]:
    """Return the rotated files that are not compressed, oldest first, and then the current file."""
    rotated = sorted(Path().glob("app.log[.-]*[0-9]"), key=getmtime)
    paths = [path for path in rotated if path.suffix not in (".bz2", ".lz4")]
    if Path("app.log").exists():
        paths.append(Path("app.log"))
    return paths


@dlt.resource
def logs() -> Iterator[dict[str, str]]:
    """Yield the lines that no earlier run has loaded."""
    # dlt saves this dictionary with the rows. It maps a file's first line to how far the file was read.
    positions = dlt.current.resource_state()

    for path in log_files():
        with path.open("rb") as file:
            first_line = file.readline().hex()
            end, last_line = positions.get(first_line, (0, b""))

            # Continue after the last line that was loaded, and check that it is still there.
            file.seek(end - len(last_line))
            if file.read(len(last_line)) != last_line:
                raise ValueError(f"{path} was rewritten, but has a known first line")

            for line in file:
                if not line.endswith(b"\n"):
                    break  # This line is still being written, so the next run loads it.
                yield {"line": line.removesuffix(b"\n").decode(errors="backslashreplace")}
                positions[first_line] = (file.tell(), line)


with kafkalite.connect("shop.klite") as store, TemporaryDirectory() as folder:
    pipeline = dlt.pipeline("follow", folder, destination=destination(store))
    pipeline.run(logs)
