"""The routes of the console: the page and its API.

Each operation is a method, and is called as `POST /api/NAME` with its arguments as a JSON object. The arguments are
validated against the method's signature. It runs in a thread, and returns JSON or bytes. An error is `{"error": …}`
with the status 400. Only `sql` streams its response, as one JSON value per line.
"""

import contextlib
import inspect
import json
from collections.abc import AsyncIterator, Callable
from functools import partial
from importlib import resources
from mimetypes import guess_type
from typing import Any, Final

import msgspec
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

import kafkalite
from kafkalite.console.access import AccessMiddleware
from kafkalite.console.groups import GroupOperations
from kafkalite.console.live import Live
from kafkalite.console.query import READ_ONLY, Config, PersistentQueries, Queries
from kafkalite.console.records import RecordOperations
from kafkalite.console.schemas import SchemaOperations
from kafkalite.console.tasks import TaskOperations
from kafkalite.console.topics import TopicOperations
from kafkalite.runtime.noop import do_nothing

STATIC: Final = resources.files("kafkalite.console") / "static"

Operation = Callable[..., Any]


def app(store: kafkalite.Store, target: str, token: str, *, write: bool, config: Config | None = None) -> Starlette:
    """Create the console's application. `target` and `config` are what `store` was opened with."""
    live = Live(store)
    queries = Queries(target, write=write, config=config)
    topics = TopicOperations(store, live)
    records = RecordOperations(store)
    groups = GroupOperations(store, live)
    subjects = SchemaOperations(store)
    persistent = PersistentQueries(store)
    tasks = TaskOperations(store)

    def about() -> dict[str, Any]:
        return {"store": target, "write": write, "is_remote": target.startswith("kafka://")}

    async def prepare_sql() -> None:
        queries.prepare()

    async def sql(query: str, *, is_confirmed: bool = False) -> Response:
        return StreamingResponse(_lines(queries, query, is_confirmed=is_confirmed), media_type="application/x-ndjson")

    @contextlib.asynccontextmanager
    async def lifespan(_: Starlette) -> AsyncIterator[None]:
        with live:
            yield
            await queries.close()

    reads: list[Operation] = [
        about,
        live.status,
        live.overview,
        live.brokers,
        prepare_sql,
        sql,
        persistent.queries,
        subjects.subjects,
        subjects.subject,
        topics.topics,
        topics.topic,
        topics.partitions,
        topics.settings,
        topics.scheduled,
        records.search,
        records.record,
        records.content,
        records.dead_letters,
        groups.groups,
        groups.group,
        groups.members,
        groups.offsets,
        groups.preview_reset,
        tasks.tasks,
        tasks.task,
    ]
    writes: list[Operation] = [
        topics.create_topic,
        topics.alter_topic,
        topics.add_partitions,
        topics.delete_topic,
        topics.clean,
        topics.cancel_scheduled,
        tasks.change_tasks,
        records.append,
        records.resend,
        groups.reset_offsets,
        groups.delete_group,
        persistent.drop_query,
    ]

    routes = [Route("/", partial(_static, "index.html"))]
    routes += [Route(f"/static/{file.name}", partial(_static, file.name)) for file in STATIC.iterdir()]
    routes += [_route(operation, do_nothing) for operation in reads]
    if write:
        routes += [_route(operation, live.refresh) for operation in writes]
    else:
        routes += [_refusing_route(operation) for operation in writes]
    return Starlette(routes=routes, middleware=[Middleware(AccessMiddleware, token=token)], lifespan=lifespan)


def _static(name: str, _request: Request) -> Response:
    return Response((STATIC / name).read_bytes(), media_type=guess_type(name)[0])


def _route(operation: Operation, on_done: Callable[[], None]) -> Route:
    """Return the route that calls an operation. `on_done` is called after each request, even one that failed."""
    fields: list[Any] = []
    for name, parameter in inspect.signature(operation).parameters.items():
        if parameter.default is parameter.empty:
            fields.append((name, parameter.annotation))
        else:
            fields.append((name, parameter.annotation, parameter.default))
    decoder = msgspec.json.Decoder(msgspec.defstruct("Arguments", fields, kw_only=True, forbid_unknown_fields=True))
    is_async = inspect.iscoroutinefunction(operation)

    async def endpoint(request: Request) -> Response:
        try:
            arguments = msgspec.structs.asdict(decoder.decode(await request.body()))
            if is_async:
                result = await operation(**arguments)
            else:
                result = await run_in_threadpool(operation, **arguments)
            return _response(result)
        except (kafkalite.KafkaliteError, msgspec.DecodeError, ValueError, OSError) as error:
            return _response({"error": str(error)}, 400)
        finally:
            on_done()

    return Route(f"/api/{operation.__name__}", endpoint, methods=["POST"])


def _refusing_route(operation: Operation) -> Route:
    return Route(f"/api/{operation.__name__}", lambda _: _response({"error": READ_ONLY}, 403), methods=["POST"])


def _response(result: object, status: int = 200) -> Response:
    """JSON is ASCII-only, since record text may contain characters that UTF-8 cannot encode."""
    if isinstance(result, Response):
        return result
    if isinstance(result, bytes):
        return Response(result, media_type="application/octet-stream")
    return Response(json.dumps(result), status, media_type="application/json")


async def _lines(queries: Queries, query: str, *, is_confirmed: bool) -> AsyncIterator[str]:
    async with contextlib.aclosing(queries.run(query, is_confirmed=is_confirmed)) as lines:
        async for line in lines:
            yield line + "\n"
