"""The registry as an HTTP server, in threads beside any program.

Other machines may reach it under the rules of `kafkalite.serve`: with users and TLS, or with `insecure=True`. Logins
and the limits for a peer are those of `server.http_server`.

The store's ACLs for the topic `_schemas` count: READ is the right to all requests, and those that change something need
WRITE as well. A client that registers a schema which is there already changes nothing.
"""

import json
import logging
import os
from typing import Any, Final, Literal, Self
from urllib.parse import parse_qsl, urlsplit

from kafkalite import KafkaliteError, RecordTooLargeError, Store
from kafkalite.registry.api import Answer, Request, route
from kafkalite.registry.api_error import NO_RIGHT, SCHEMA_TOO_LARGE, STORE_FAILED, ApiError
from kafkalite.registry.schema import parse_json
from kafkalite.registry.schema_log import TOPIC, SchemaLog
from kafkalite.registry.subjects import Subjects
from kafkalite.server.authorizer import Client
from kafkalite.server.http_server import Access, Handler, HttpError, HttpServer, Response
from kafkalite.server.tls import server_context

PORT: Final = 8081
"""Confluent's."""
CONTENT_TYPE: Final = "application/vnd.schemaregistry.v1+json"


class Registry:
    """A running schema registry on a store; a context manager.

    `tls_cert`, `tls_key`, `insecure` and `super_users` are those of `kafkalite.serve`. With `port=0` the system
    chooses a free port. Any number of registries may run on one store. Raises `ConfigError`, `OSError` if the address
    is in use, and `TopicSettingsError` if the store has a topic `_schemas` that is not compacted, or has several
    partitions.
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
        tls = None if tls_cert is None else server_context(tls_cert, tls_key)
        schemas = SchemaLog(store)
        self._server = _Server(store, (host, port), _Handler, Access(tls, insecure, super_users))
        self._server.schemas = schemas
        self.host, self.port = self._server.host, self._server.port
        self._server.start()

    def __repr__(self) -> str:
        return f"<Registry at {self.url}>"

    @property
    def url(self) -> str:
        """The address for clients: their `url`."""
        return self._server.url

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the address and all connections; idempotent. The store stays open."""
        self._server.close()


class _Server(HttpServer):
    schemas: SchemaLog


class _Handler(Handler):
    """A connection."""

    server: _Server
    log = logging.getLogger("kafkalite.registry")

    def answer(self, client: Client, body: bytes) -> Response:
        """Answer a request."""
        try:
            return _response(200, self._answer(client, body))
        except ApiError as error:
            return _error(error.status, error.code, error)
        except RecordTooLargeError as error:
            return _error(422, SCHEMA_TOO_LARGE, error)
        except (KafkaliteError, OSError) as error:
            self.log.warning("a request failed", exc_info=True)
            return _error(500, STORE_FAILED, error)

    def refusal(self, error: HttpError) -> Response:
        """An error in Confluent's form."""
        return _error(error.status, error.status, error)

    def _answer(self, client: Client, body: bytes) -> Any:
        self._check_right(client, "READ")
        address = urlsplit(self.path)
        handler, path = route(self.command, address.path)
        request = Request(path, dict(parse_qsl(address.query)), _json(body))

        def decide(subjects: Subjects) -> Answer:
            answer, changes = handler(subjects, request)
            if changes:
                self._check_right(client, "WRITE")
            return answer, changes

        return self.server.schemas.run(decide)

    def _check_right(self, client: Client, operation: Literal["READ", "WRITE"]) -> None:
        if message := self.missing_right(client, operation, "TOPIC", TOPIC):
            raise ApiError(NO_RIGHT, message)


def _response(status: int, answer: Any) -> Response:
    return Response(status, CONTENT_TYPE, json.dumps(answer).encode())


def _error(status: int, code: int, error: Exception) -> Response:
    return _response(status, {"error_code": code, "message": str(error)})


def _json(body: bytes) -> Any:
    try:
        return parse_json(body) if body else None
    except ValueError as error:
        raise ApiError(400, f"the body is not JSON: {error}") from None
