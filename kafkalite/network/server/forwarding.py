"""Forwarding: a follower relays to the leader the changes that clients may send to any broker (KIP-590).

The leader handles the request as if the client had sent it there, with that client's permissions.
"""

import asyncio
from typing import Any, NamedTuple, cast

from kafkalite.errors import NotLeaderError
from kafkalite.formats.codec.message import decode, encode
from kafkalite.network.protocol.api import Api
from kafkalite.network.server.broker import Broker
from kafkalite.network.server.call import Call
from kafkalite.network.server.cluster_metadata import ForwardedRequest
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.security.authorizer import ClientIdentity


class _Login(NamedTuple):
    """Replaces an `Authentication`, because the follower has already checked the client's credentials."""

    client: ClientIdentity


async def forward(api: Api, request: Any, call: Call) -> Any:
    """Return the leader's response, or None if this broker is the leader or the leader does not respond."""
    cluster = call.broker.cluster
    if cluster is None or cluster.is_leading:
        return None

    is_flexible = call.version >= api.flexible
    body = b"".join(encode(request, call.version, is_flexible=is_flexible))
    envelope = ForwardedRequest(api.key, call.version, call.client_id, call.client.principal, call.client.host, body)
    response = await asyncio.to_thread(cluster.forward, envelope)  # a slow leader must not occupy the broker's threads
    if response is None:
        return None
    message, _ = decode(api.response, response, 0, call.version, is_flexible=is_flexible)
    return message


async def handle(endpoint: Endpoint, request: Any, call: Call) -> Any:
    """Run a request's handler, on the leader if the API is forwarded.

    If the leader does not respond, this raises `NotLeaderError`: the client is disconnected and tries another broker.
    """
    if not endpoint.is_forwarded or call.broker.is_coordinator:
        return await endpoint.run(request, call)
    response = await forward(endpoint.api, request, call)
    if response is None:
        raise NotLeaderError(f"{endpoint.api.request.__name__} could not be forwarded to the leader")
    return response


async def handle_forwarded(broker: Broker, endpoint: Endpoint, envelope: ForwardedRequest) -> bytes:
    """Handle a forwarded request on the leader, and return the response body. `Call.stream` is unavailable."""
    api = endpoint.api
    version = envelope.version
    login = _Login(ClientIdentity(envelope.principal, envelope.host))
    call = Call(broker, cast("Any", login), version, envelope.client_id, endpoint.permissions)
    response = await handle(endpoint, api.decode_request(envelope.body, 0, version), call)
    return b"".join(encode(response, version, is_flexible=version >= api.flexible))
