"""Access to a backend's engine, for operations on the files of a store, such as `check` and `backup`.

All other operations go through the protocols of `kafkalite.backend.protocols`.
"""

from kafkalite.backend.protocols import Backend
from kafkalite.errors import UnsupportedError
from kafkalite.storage.engine import Engine


def local_engine(backend: Backend, operation: str) -> Engine:
    """Return the engine of a local store, for an operation on its files. Raises `UnsupportedError` for a connection."""
    if not isinstance(backend.identity, Engine):
        raise UnsupportedError(
            f"{operation} works on the files of a store, and {backend.location} is a network connection: run it on "
            "the server's host, with the store's path"
        )
    return backend.identity
