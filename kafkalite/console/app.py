"""The routes of the console: the page and its API.

Responses are JSON. Streams are server-sent events: metrics, new records, and query rows. Handlers that are not `async`
run in threads, because they read the store. An error is `{"error": …}` with the exception's message.
"""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import FileResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

import kafkalite
from kafkalite.console import messages
from kafkalite.console.access import Access
from kafkalite.console.display import render
from kafkalite.console.live import Live
from kafkalite.console.query import Config, Queries
from kafkalite.formats.tables.registered import Schemas

STATIC: Final = Path(__file__).parent / "static"
MAX_RECORDS: Final = 100
"""The maximum number of records in one response."""
FOLLOW_SECONDS: Final = 0.5
"""How often a followed topic is polled."""
MAX_CHARACTERS: Final = 200_000
"""The limit for a value in the detail view. The entire value can be downloaded."""
MAX_TOPICS: Final = 500
CLEANER_SETTINGS: Final = ("cleanup_policy", "retention_ms", "retention_bytes")


def app(store: kafkalite.Store, target: str, token: str, *, write: bool, config: Config | None = None) -> Starlette:
    """Create the console's application. `target` and `config` are what `store` was opened with."""
    console = _Console(store, target, write=write, config=config)
    routes = [
        Route("/", console.page),
        Route("/api/store", console.about),
        Route("/api/metrics", console.metrics),
        Route("/api/cleaning", console.cleaning),
        Route("/api/messages", console.search),
        Route("/api/follow", console.follow),
        Route("/api/record", console.record),
        Route("/api/value", console.value),
        Mount("/static", StaticFiles(directory=STATIC)),
        Route("/api/sql", console.sql),
        Route("/api/sql/prepare", console.prepare),
    ]
    if write:
        routes.append(Route("/api/append", console.append, methods=["POST"]))
        if not console.is_remote:
            routes.append(Route("/api/clean", console.clean, methods=["POST"]))
    return Starlette(
        routes=routes,
        middleware=[Middleware(Access, token=token)],
        exception_handlers={
            kafkalite.KafkaliteError: _error_response,
            ValueError: _error_response,
            KeyError: _error_response,
        },
        lifespan=console.lifespan,
    )


def _error_response(_: Request, error: Exception) -> Response:
    text = f"{error} is missing" if type(error) is KeyError else str(error)
    return _json({"error": text}, 400)


def _json(value: object, status: int = 200) -> Response:
    """Return ASCII-only JSON, since record text may contain characters that UTF-8 cannot encode."""
    return Response(json.dumps(value), status, media_type="application/json")


def _events(lines: AsyncIterator[str]) -> Response:
    """Return a stream of server-sent events, one for each line."""

    async def stream() -> AsyncIterator[str]:
        try:
            async with contextlib.aclosing(lines) as opened:  # type: ignore[type-var]
                async for line in opened:
                    yield f"data: {line}\n\n"
        except kafkalite.KafkaliteError as error:  # such as a topic that was deleted meanwhile
            yield f"data: {json.dumps({'error': str(error)})}\n\n"

    return StreamingResponse(stream(), media_type="text/event-stream")


class _Console:
    """The route handlers and their shared state."""

    def __init__(self, store: kafkalite.Store, target: str, *, write: bool, config: Config | None = None) -> None:
        self._store = store
        self._target = target
        self.is_remote = target.startswith("kafka://")
        self._write = write
        self._live = Live(store)
        self._queries = Queries(target, write=write, config=config)
        self._schemas = Schemas(store)

    @contextlib.asynccontextmanager
    async def lifespan(self, _: Starlette) -> AsyncIterator[None]:
        """Sample the store while the server runs."""
        sampling = asyncio.create_task(self._live.run())
        yield
        sampling.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await sampling
        await self._queries.close()

    def _topic(self, request: Request) -> messages.Raw:
        return self._store.topic(request.query_params["topic"], create=False)

    def _filter(self, request: Request) -> messages.Filter:
        params = request.query_params
        return messages.Filter(params.get("key", ""), params.get("text", ""), params.get("type", "auto"), self._schemas)

    # Overview

    def page(self, _: Request) -> Response:
        """Serve the page."""
        return FileResponse(STATIC / "index.html")

    def about(self, _: Request) -> Response:
        """Return what the page needs at startup."""
        about = {"store": self._target, "write": self._write, "is_remote": self.is_remote}
        return _json(about | {"topics": self._store.topics()[:MAX_TOPICS]})

    def metrics(self, _: Request) -> Response:
        """Stream the store's metrics."""

        async def lines() -> AsyncIterator[str]:
            async for view in self._live.views():
                yield json.dumps(view)

        return _events(lines())

    def cleaning(self, _: Request) -> Response:
        """Return each topic's cleanup policy and retention settings."""
        names = self._store.topics()
        topics = []
        for name in names[:MAX_TOPICS]:
            with contextlib.suppress(kafkalite.UnknownTopicError):  # deleted meanwhile
                settings = self._store.topic(name, create=False).settings
                topics.append({"topic": name} | {setting: settings.get(setting) for setting in CLEANER_SETTINGS})
        return _json({"topics": topics, "topic_count": len(names)})

    # Records

    def search(self, request: Request) -> Response:
        """Search from a start position, or from the cursor of the previous response."""
        topic, params = self._topic(request), request.query_params
        result = messages.search(
            topic, _cursor(topic, request), self._filter(request), MAX_RECORDS, backwards=params.get("from") == "newest"
        )
        return _json(result._asdict())

    def follow(self, request: Request) -> Response:
        """Stream matching records as they are appended."""
        topic, record_filter = self._topic(request), self._filter(request)
        cursor = _cursor(topic, request)

        async def lines() -> AsyncIterator[str]:
            position = cursor
            while True:
                result = await asyncio.to_thread(
                    messages.search, topic, position, record_filter, MAX_RECORDS, backwards=False
                )
                position = result.cursor
                if result.records:
                    yield json.dumps({"records": result.records})
                if result.is_finished:
                    await asyncio.sleep(FOLLOW_SECONDS)

        return _events(lines())

    def record(self, request: Request) -> Response:
        """Return one record with its headers."""
        record, kind = self._record(request), request.query_params.get("type", "auto")
        self._schemas.expire()
        shown = self._filter(request).decode(record)
        return _json(
            {
                "time": record.timestamp_ms,
                "key": render(shown.key, "auto", MAX_CHARACTERS, pretty=True),
                "value": render(shown.value, kind, MAX_CHARACTERS, pretty=True),
                "headers": [[name, render(value, "auto", MAX_CHARACTERS)] for name, value in record.headers],
                "size": len(record.value or b""),
            }
        )

    def value(self, request: Request) -> Response:
        """Return the bytes of a value as a download."""
        record = self._record(request)
        name = f"{record.topic}-{record.partition}-{record.offset}"
        headers = {"content-disposition": f'attachment; filename="{name}"'}
        return Response(record.value or b"", media_type="application/octet-stream", headers=headers)

    def _record(self, request: Request) -> messages.RawRecord:
        partition, offset = (int(request.query_params[name]) for name in ("partition", "offset"))
        records = self._topic(request).read(partition, start=offset, until=offset + 1)
        record = next(iter(records), None)
        if record is None:
            raise ValueError(f"partition {partition} has no record at offset {offset}")
        return record

    # SQL and writes

    def sql(self, request: Request) -> Response:
        """Stream the rows of a query."""
        return _events(self._queries.run(request.query_params["query"]))

    async def prepare(self, _: Request) -> Response:
        """Start a query process in advance."""
        self._queries.prepare()
        return _json({})

    async def append(self, request: Request) -> Response:
        """Append a record."""
        body = await request.json()
        key, value = (None if body.get(name) is None else str(body[name]).encode() for name in ("key", "value"))
        topic = await asyncio.to_thread(self._store.topic, str(body["topic"]), create=False)
        metadata = await asyncio.to_thread(topic.append, value, key=key)
        return _json({"partition": metadata.partition, "offset": metadata.offset})

    def clean(self, _: Request) -> Response:
        """Run the cleaner now."""
        report = self._store.compact()
        return _json({"removed": report.expired + report.superseded, "freed_bytes": report.freed_bytes})


def _cursor(topic: messages.Raw, request: Request) -> messages.Cursor:
    params = request.query_params
    if params.get("cursor"):
        cursor = json.loads(params["cursor"])
        if not isinstance(cursor, dict):
            raise ValueError(f"cursor={cursor!r} is not valid: use {{partition: offset}}")
        return {int(number): int(position) for number, position in cursor.items()}
    partition = int(params["partition"]) if params.get("partition") else None
    return messages.start(topic, params.get("from", "newest"), partition)
