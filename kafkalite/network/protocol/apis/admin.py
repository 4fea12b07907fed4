"""Admin, an extension: one call for all administration that Kafka's admin APIs cannot express.

It calls a method of the protocols in `backend.py`. `protocol.signatures` defines the arguments and the result.
"""

from typing import Final

from kafkalite.formats.codec.fields import Bytes, Int32, String, Struct
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.extension import FIRST_KEY, ErrorDetails

MAX_ITEMS: Final = 10_000
"""Entries of one argument, such as settings, groups or offsets."""
MAX_ARGUMENT_BYTES: Final = 4 * 2**20
"""Size of all arguments. That is enough for `MAX_ITEMS` of the longest names."""


class AdminRequest(Struct):
    """A method, such as "Topics.get", and its arguments in MessagePack."""

    method: String
    arguments: Bytes


class AdminResponse(Struct):
    """The method's result in MessagePack, or its failure."""

    throttle_time_ms: Int32 = 0
    failure: ErrorDetails | None = None
    result: Bytes = b""


ADMIN = Api(FIRST_KEY + 3, AdminRequest, AdminResponse, first=1, last=1, flexible=0)
