"""The routes of the console: the page, and what it asks for.

Answers are JSON. Streams are server-sent events: figures, new records, and rows of a query. Functions that are not
`async` run in threads, because they read the store. An error is `{"error": …}` with the message of the exception.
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
from kafkalite.console.live import Live
from kafkalite.console.query import Config, Queries
from kafkalite.console.shown import shown
from kafkalite.formats.tables.registered import Schemas, is_registered

STATIC: Final = Path(__file__).parent / "static"
MOST_RECORDS: Final = 100
"""Records in one answer."""
FOLLOW_SECONDS: Final = 0.5
"""How often a followed topic is looked at."""
MOST_CHARACTERS: Final = 200_000
"""Of a value that is shown as a whole. All of it can be saved to a file."""
MOST_TOPICS: Final = 500
CLEANING: Final = ("cleanup_policy", "retention_ms", "retention_bytes")


def app(store: kafkalite.Store, target: str, token: str, *, write: bool, config: Config | None = None) -> Starlette:
    """The console of an open store. `target` is what `kafkalite.connect` was given."""
    console = _Console(store, target, write=write, config=config)
    routes = [
        Route("/", console.page),
        Route("/api/store", console.about),
        Route("/api/figures", console.figures),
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
    if not console.is_cluster:
        routes.append(Route("/api/cleaning", console.cleaning))
        if write:
            routes.append(Route("/api/clean", console.clean, methods=["POST"]))
    return Starlette(
        routes=routes,
        middleware=[Middleware(Access, token=token)],
        exception_handlers={kafkalite.KafkaliteError: _failed, ValueError: _failed, KeyError: _failed},
        lifespan=console.lifespan,
    )


def _failed(_: Request, error: Exception) -> Response:
    text = f"{error} is missing" if type(error) is KeyError else str(error)
    return _json({"error": text}, 400)


def _json(value: object, status: int = 200) -> Response:
    """JSON in ASCII: texts of records may have characters that UTF-8 does not allow."""
    return Response(json.dumps(value), status, media_type="application/json")


def _events(lines: AsyncIterator[str]) -> Response:
    """A stream of server-sent events, one for each line."""

    async def stream() -> AsyncIterator[str]:
        try:
            async with contextlib.aclosing(lines) as opened:  # type: ignore[type-var]
                async for line in opened:
                    yield f"data: {line}\n\n"
        except kafkalite.KafkaliteError as error:  # such as a topic that was deleted meanwhile
            yield f"data: {json.dumps({'error': str(error)})}\n\n"

    return StreamingResponse(stream(), media_type="text/event-stream")


class _Console:
    """What the routes share."""

    def __init__(self, store: kafkalite.Store, target: str, *, write: bool, config: Config | None = None) -> None:
        self._store = store
        self._target = target
        self.is_cluster = target.startswith("kafka://")
        self._write = write
        self._live = Live(store)
        self._queries = Queries(target, write=write, config=config)
        self._schemas = Schemas(store)

    @contextlib.asynccontextmanager
    async def lifespan(self, _: Starlette) -> AsyncIterator[None]:
        """Look at the store as long as the server runs."""
        looking = asyncio.create_task(self._live.run())
        yield
        looking.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await looking
        await self._queries.close()

    def _topic(self, request: Request) -> messages.Raw:
        return self._store.topic(request.query_params["topic"], create=False)

    def _filter(self, request: Request) -> messages.Filter:
        given = request.query_params
        return messages.Filter(given.get("key", ""), given.get("text", ""), given.get("type", "auto"), self._unpack)

    def _unpack(self, data: bytes | None, kind: str) -> bytes | None:
        """The JSON of a value that names a schema of the registry. Others, and those of a chosen type, as they are."""
        if kind == "auto" and is_registered(data):
            with contextlib.suppress(Exception):  # it only looks like one, or its schema is not here
                return self._schemas.to_json(data)
        return data

    # What there is

    def page(self, _: Request) -> Response:
        """The only page."""
        return FileResponse(STATIC / "index.html")

    def about(self, _: Request) -> Response:
        """What the page has to know before it begins."""
        about = {"store": self._target, "write": self._write, "is_cluster": self.is_cluster}
        return _json(about | {"topics": self._store.topics()[:MOST_TOPICS]})

    def figures(self, _: Request) -> Response:
        """The activity of the store, as it changes."""

        async def lines() -> AsyncIterator[str]:
            async for view in self._live.views():
                yield json.dumps(view)

        return _events(lines())

    def cleaning(self, _: Request) -> Response:
        """What the cleaner removes from each topic."""
        names = self._store.topics()
        found = []
        for name in names[:MOST_TOPICS]:
            with contextlib.suppress(kafkalite.UnknownTopicError):  # deleted meanwhile
                settings = self._store.topic(name, create=False).settings
                found.append({"topic": name} | {each: settings.get(each) for each in CLEANING})
        return _json({"topics": found, "topic_count": len(names)})

    # Records

    def search(self, request: Request) -> Response:
        """Records from a place on, or from where the last answer stopped."""
        topic, given = self._topic(request), request.query_params
        found = messages.search(
            topic, _cursor(topic, request), self._filter(request), MOST_RECORDS, backwards=given.get("from") == "newest"
        )
        return _json(found._asdict())

    def follow(self, request: Request) -> Response:
        """Records that match, as they are appended."""
        topic, wanted = self._topic(request), self._filter(request)
        cursor = _cursor(topic, request)

        async def lines() -> AsyncIterator[str]:
            at = cursor
            while True:
                found = await asyncio.to_thread(messages.search, topic, at, wanted, MOST_RECORDS, backwards=False)
                at = found.cursor
                if found.records:
                    yield json.dumps({"records": found.records})
                if found.is_finished:
                    await asyncio.sleep(FOLLOW_SECONDS)

        return _events(lines())

    def record(self, request: Request) -> Response:
        """One record with its headers."""
        record, kind = self._record(request), request.query_params.get("type", "auto")
        return _json(
            {
                "time": record.timestamp_ms,
                "key": shown(record.key, "auto", MOST_CHARACTERS, pretty=True),
                "value": shown(self._unpack(record.value, kind), kind, MOST_CHARACTERS, pretty=True),
                "headers": [[name, shown(value, "auto", MOST_CHARACTERS)] for name, value in record.headers],
                "size": len(record.value or b""),
            }
        )

    def value(self, request: Request) -> Response:
        """The bytes of a value, to be saved to a file."""
        record = self._record(request)
        name = f"{record.topic}-{record.partition}-{record.offset}"
        headers = {"content-disposition": f'attachment; filename="{name}"'}
        return Response(record.value or b"", media_type="application/octet-stream", headers=headers)

    def _record(self, request: Request) -> messages.RawRecord:
        partition, offset = (int(request.query_params[name]) for name in ("partition", "offset"))
        found = self._topic(request).read(partition, start=offset, until=offset + 1)
        record = next(iter(found), None)
        if record is None:
            raise ValueError(f"partition {partition} has no record at offset {offset}")
        return record

    # SQL, and what changes the store

    def sql(self, request: Request) -> Response:
        """The rows of a query, as they come."""
        return _events(self._queries.run(request.query_params["query"]))

    async def prepare(self, _: Request) -> Response:
        """Get ready for a query, because somebody is about to write one."""
        self._queries.prepare()
        return _json({})

    async def append(self, request: Request) -> Response:
        """Append a record."""
        given = await request.json()
        key, value = (None if given.get(name) is None else str(given[name]).encode() for name in ("key", "value"))
        topic = await asyncio.to_thread(self._store.topic, str(given["topic"]), create=False)
        done = await asyncio.to_thread(topic.append, value, key=key)
        return _json({"partition": done.partition, "offset": done.offset})

    def clean(self, _: Request) -> Response:
        """Clean the store now."""
        report = self._store.compact()
        return _json({"removed": report.expired + report.superseded, "freed_bytes": report.freed_bytes})


def _cursor(topic: messages.Raw, request: Request) -> messages.Cursor:
    given = request.query_params
    if given.get("cursor"):
        cursor = json.loads(given["cursor"])
        if not isinstance(cursor, dict):
            raise ValueError(f"cursor={cursor!r} is not valid: give {{partition: offset}}")
        return {int(number): int(at) for number, at in cursor.items()}
    partition = int(given["partition"]) if given.get("partition") else None
    return messages.start(topic, given.get("from", "newest"), partition)
