"""Forwarding: a follower passes on to the leader the changes that clients may send to any broker (KIP-590).

The leader handles the request as if the client had sent it there, with that client's rights.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, cast

from kafkalite.errors import NotLeaderError
from kafkalite.formats.schemas.api import Api
from kafkalite.formats.schemas.apis import APIS
from kafkalite.formats.schemas.message import decode, encode
from kafkalite.server.authorizer import Client
from kafkalite.server.broker import Broker
from kafkalite.server.brokers import Envelope
from kafkalite.server.call import Call
from kafkalite.server.rights import RIGHTS

Handler = Callable[[Any, Call], Awaitable[Any]]


class _Login(NamedTuple):
    """In place of an `Authentication`: the follower has checked the client's credentials."""

    client: Client


async def forward(api: Api, request: Any, call: Call) -> Any:
    """The leader's response; None if this broker is the leader, or the leader does not answer."""
    cluster = call.broker.cluster
    if cluster is None or cluster.is_leading:
        return None
    is_flexible = call.version >= api.flexible
    body = b"".join(encode(request, call.version, is_flexible=is_flexible))
    envelope = Envelope(api.key, call.version, call.client_id, call.client.principal, call.client.host, body)
    response = await asyncio.to_thread(cluster.forward, envelope)  # a slow leader must not occupy the broker's threads
    return None if response is None else decode(api.response, response, 0, call.version, is_flexible=is_flexible)[0]


def forwarded(api: Api, handler: Handler) -> Handler:
    """A handler that runs on the leader. If that does not answer, the client is disconnected, and tries elsewhere."""

    async def handle(request: Any, call: Call) -> Any:
        if call.broker.is_coordinator:
            return await handler(request, call)
        response = await forward(api, request, call)
        if response is None:
            raise NotLeaderError(f"{api.request.__name__} could not be forwarded to the cluster's leader")
        return response

    return handle


async def answer(broker: Broker, handler: Handler, envelope: Envelope) -> bytes:
    """On the leader: the body of the response to a forwarded request. Its handler must not use `Call.stream`."""
    api, version = APIS[envelope.api_key], envelope.version
    login = _Login(Client(envelope.principal, envelope.host))
    call = Call(broker, cast("Any", None), cast("Any", login), version, envelope.client_id, RIGHTS[api.key])
    response = await handler(api.decode_request(envelope.body, 0, version), call)
    return b"".join(encode(response, version, is_flexible=version >= api.flexible))
