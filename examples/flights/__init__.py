"""A demo that runs a month of real flight data through an event store, workers and SQL, and verifies the guarantees.

`tour` runs the steps, each of which has its own module: `flights` (the data), `events`, `jobs`, `summary`, `ingest`,
`readers`, `replay`, `crash` and `groups`. The steps return plain results, and only `report` prints. `reader`, `writer`,
`checker` and `member` are programs that `child` runs as subprocesses.

The demo uses only the public API, as an application would.
"""


class DemoFailedError(RuntimeError):
    """One of the demo's checks failed. The message says which."""
