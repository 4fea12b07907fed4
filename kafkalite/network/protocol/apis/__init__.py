"""The requests and responses of the Kafka protocol, one module per API.

Each module ends with the API's row, which has the module's name in capitals.
"""

from collections.abc import Mapping
from importlib import import_module
from pkgutil import iter_modules
from typing import Final

from kafkalite.network.protocol.api import Api

_ROWS: Final[list[Api]] = [
    getattr(import_module(f"{__name__}.{module.name}"), module.name.upper()) for module in iter_modules(__path__)
]
APIS: Final[Mapping[int, Api]] = {api.key: api for api in sorted(_ROWS, key=lambda api: api.key)}
"""All APIs, by key."""
assert len(APIS) == len(_ROWS), "two APIs have the same key"
