"""The registry's HTTP server, which runs in background threads of any application.

Remote clients may connect under the rules of `kafkalite.serve`: with users and TLS, or with `insecure=True`.
`server.http.http_server` handles authentication and per-client limits.

The store's ACLs for the topic `_schemas` apply: every request needs READ, and requests that change something also need
WRITE. Registering a schema that already exists changes nothing.
"""

import contextlib
import json
import os
from typing import Any, Final, Literal, Self
from urllib.parse import parse_qsl, urlsplit

from kafkalite import KafkaliteError, Store
from kafkalite.errors import RecordTooLargeError, UnsupportedError
from kafkalite.network.server.http.gate import gate_of
from kafkalite.network.server.http.http_server import Handler, HttpAccess, HttpError, HttpServer, Response
from kafkalite.network.server.security.authorizer import ClientIdentity
from kafkalite.network.server.security.tls import server_tls
from kafkalite.network.server.server import refuse_private
from kafkalite.registry.api import Outcome, Request, look_up_schema, register, route
from kafkalite.registry.api_error import FORBIDDEN, SCHEMA_TOO_LARGE, STORE_FAILED, ApiError
from kafkalite.registry.schema import parse_json
from kafkalite.registry.schema_log import TOPIC, SchemaLog
from kafkalite.registry.subjects import RegistryState
from kafkalite.runtime.log import RepeatedLog

PORT: Final = 8081
"""The default port of Confluent's registry."""
CONTENT_TYPE: Final = "application/vnd.schemaregistry.v1+json"


class Registry:
    """A running schema registry, usable as a context manager. Any number of them may run on one store.

    Args:
        store: The store whose topic `_schemas` holds the schemas. The topic is created if it is missing. This may
            be a `kafka://` connection to a kafkalite server or a replicated store, whose users and ACLs then apply.
        host: The address to listen on.
        port: The port to listen on. 0 picks a free one.
        tls_cert: The path of a PEM certificate chain, which enables HTTPS.
        tls_key: The path of the certificate's private key.
        insecure: Allow remote clients without users and TLS, or a private store without users, as in `kafkalite.serve`.
        super_users: The users that ACLs do not restrict, as in `kafkalite.serve` (Kafka's `super.users`).

    Attributes:
        host: The address that it listens on.
        port: The port that it listens on, also if 0 was passed.

    Raises:
        ConfigError: The address or the TLS settings are invalid or unsafe, or the store is private and has no users.
        OSError: The address is in use.
        StorePermissionError: The connection's user may not describe the cluster, or use `_schemas`.
        UnsupportedError: The store is an Apache Kafka cluster.
        TopicSettingsError: The topic `_schemas` is not compacted, or has several partitions.
    """

    def __init__(
        self,
        store: Store,
        host: str = "127.0.0.1",
        port: int = PORT,
        *,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        insecure: bool = False,
        super_users: str = "",
    ) -> None:
        tls = None if tls_cert is None else server_tls(tls_cert, tls_key)
        gate = gate_of(store, super_users)
        if gate is None:
            raise UnsupportedError(
                f"the schema registry needs conditional appends, which the Kafka cluster at {store.location} lacks: "
                "use a kafkalite store or server, or that cluster's own registry"
            )

        if not insecure and not gate.requires_login():
            refuse_private(store)

        schemas = SchemaLog(store)
        self._server = _Server((host, port), _Handler, HttpAccess(tls, insecure, gate))
        self._server.schemas = schemas
        self.host = self._server.host
        self.port = self._server.port
        self._server.start()

    def __repr__(self) -> str:
        return f"<Registry at {self.url}>"

    @property
    def url(self) -> str:
        """The URL for clients: their `schema.registry.url`."""
        return self._server.url

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop listening and close all connections. The store stays open. Calling it again does nothing."""
        self._server.close()


class _Server(HttpServer):
    schemas: SchemaLog


class _Handler(Handler):
    """Handles one connection."""

    server: _Server
    log = RepeatedLog("kafkalite.registry")

    def answer(self, client: ClientIdentity, body: bytes) -> Response:
        """Handle a request."""
        try:
            return _response(200, self._dispatch(client, body))
        except ApiError as error:
            return _error(error.status, error.code, error)
        except RecordTooLargeError as error:
            return _error(422, SCHEMA_TOO_LARGE, error)
        except (KafkaliteError, OSError) as error:
            self.log.warning("a request failed: %s", error)
            return _error(500, STORE_FAILED, error)

    def refusal(self, error: HttpError) -> Response:
        """Format an error as Confluent's registry does."""
        return _error(error.status, error.status, error)

    def _dispatch(self, client: ClientIdentity, body: bytes) -> Any:
        """Authorize a request, run its handler against the current state, and return the response's content."""
        self._authorize(client, "READ")
        address = urlsplit(self.path)
        handler, path = route(self.command, address.path)
        if self.command in ("PUT", "DELETE"):
            self._authorize(client, "WRITE")
        request = Request(path, dict(parse_qsl(address.query)), _json(body))
        request.check_query()

        def decide(subjects: RegistryState) -> Outcome:
            if handler is register and self.authorization_error(client, "WRITE", "TOPIC", TOPIC):
                # A client without WRITE may only look up a schema that the subject already has.
                with contextlib.suppress(ApiError):
                    subjects.version(path[0], None)
                    return look_up_schema(subjects, request._replace(query={**request.query, "deleted": "false"}))
                self._authorize(client, "WRITE")
            return handler(subjects, request)

        return self.server.schemas.run(decide)

    def _authorize(self, client: ClientIdentity, operation: Literal["READ", "WRITE"]) -> None:
        if message := self.authorization_error(client, operation, "TOPIC", TOPIC):
            raise ApiError(FORBIDDEN, message)


def _response(status: int, result: Any) -> Response:
    body = result if isinstance(result, bytes) else json.dumps(result).encode()
    return Response(status, CONTENT_TYPE, body)


def _error(status: int, code: int, error: Exception) -> Response:
    return _response(status, {"error_code": code, "message": str(error)})


def _json(body: bytes) -> Any:
    try:
        return parse_json(body) if body else None
    except ValueError as error:
        raise ApiError(400, f"the body is not JSON: {error}") from None
