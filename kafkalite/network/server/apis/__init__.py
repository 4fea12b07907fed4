"""The handlers, one module per API. A handler has its module's name and an `@Endpoint`, and is not listed elsewhere.

To add an API, add its table to `protocol.apis` and a module here. A handler that is a coroutine function runs in the
event loop, and a plain function in the thread pool of its `Endpoint`.
"""

from collections.abc import Mapping
from importlib import import_module
from pkgutil import iter_modules
from typing import Final

from kafkalite.network.server.endpoint import Endpoint

_DECLARED: Final[list[Endpoint]] = [
    getattr(import_module(f"{__name__}.{module.name}"), module.name) for module in iter_modules(__path__)
]
_DECLARED.sort(key=lambda endpoint: endpoint.api.key)
ENDPOINTS: Final[Mapping[int, Endpoint]] = {endpoint.api.key: endpoint for endpoint in _DECLARED}
"""All served APIs, by key."""
assert ENDPOINTS, f"this build lacks the modules of {__name__}: include all submodules of kafkalite"
assert len(ENDPOINTS) == len(_DECLARED), "two modules declare the same API"
