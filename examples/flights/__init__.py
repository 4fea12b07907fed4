"""A demo that runs a month of real flights through one store, and verifies each result.

`tour` runs the seven chapters, each of which has its own module: `pipeline`, `events`, `jobs` (with `tasks`), `stream`,
`summary`, `windows` and `client`. They return plain results, and only `report` prints. `flights` reads the data.

The demo uses only the public API, as an application would.
"""

STORE_VARIABLE = "KAFKALITE_FLIGHTS_STORE"
"""The environment variable that passes the store's path to the task workers."""


class DemoFailedError(RuntimeError):
    """One of the demo's checks failed. The message says which."""
