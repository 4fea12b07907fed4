"""A background task writes an answer token by token, and browsers follow it through any web worker."""

from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Literal

from fastapi import Body, Depends, FastAPI, Header, HTTPException, Path
from fastapi.sse import EventSourceResponse, ServerSentEvent
from placeholders import current_user, generate

from kafkalite import Defer, DoNotRetry, OffsetConflictError, Record, aio, errors
from kafkalite.tasks import TaskContext, Tasks

DAY_MS = 86_400_000

tasks = Tasks("chat.klite")
web = FastAPI()
User = Annotated[str, Depends(current_user)]


@dataclass
class Event:
    """The browser replaces its text with that of a "reset", appends a "token", and disconnects at the "end"."""

    type: Literal["reset", "token", "end"]
    text: str = ""


async def open_streams() -> aio.Topic[str, Event]:
    return await tasks.astore.topic("streams", key=str, value=Event, key_index=True, retention_ms=DAY_MS)


@tasks.task(takes_context=True, retries=2, timeout=600)
async def answer(context: TaskContext, user: str, prompt: str) -> None:
    """Append the answer's tokens to its stream. Each attempt starts over, with a "reset"."""
    streams = await open_streams()
    key = f"{user}/{context.id}"
    latest = await streams.get(key)
    if latest is None:
        raise DoNotRetry("the stream was deleted")
    if latest.value.type == "end":
        return

    try:
        sent = await streams.append(Event("reset"), key=key, expected_key_offset=latest.offset)
        async for token in generate(prompt):
            sent = await streams.append(Event("token", token), key=key, expected_key_offset=sent.offset)
    except OffsetConflictError:
        # The user has stopped the stream, or another attempt has replaced this one.
        # Run again without using up a retry, to look at the stream's latest event.
        raise Defer(0) from None

    # The end marker commits with the task's result. That transaction needs a blocking topic.
    topic = tasks.store.topic("streams", key=str, value=Event)
    context.transaction.send(topic, Event("end", "done"), key=key, expected_key_offset=sent.offset)


@web.post("/chats")
async def start(user: User, prompt: Annotated[str, Body(embed=True, max_length=100_000)]) -> str:
    async with tasks.astore.transaction() as tx:
        result = await answer.using(transaction=tx).aenqueue(user, prompt)
        streams = await open_streams()
        # This first event creates the stream, so that a browser can follow it before the task starts.
        await tx.send(streams, Event("reset"), key=f"{user}/{result.id}")
    return result.id


async def own_stream(user: User, chat_id: Annotated[str, Path(max_length=32)]) -> Record[str, Event]:
    """Return the stream's latest event. The key includes the user, so nobody else finds it."""
    streams = await open_streams()
    latest = await streams.get(f"{user}/{chat_id}")
    if latest is None:
        raise HTTPException(404)
    return latest


Latest = Annotated[Record[str, Event], Depends(own_stream)]


@web.post("/chats/{chat_id}/stop")
async def stop(latest: Latest) -> None:
    if latest.value.type != "end":
        streams = await open_streams()
        await streams.append(Event("end", "stopped"), key=latest.key)


@web.get("/chats/{chat_id}", response_class=EventSourceResponse)
async def follow(
    chat_id: str, latest: Latest, last_event_id: Annotated[int, Header()] = -1
) -> AsyncIterator[ServerSentEvent]:
    """Send a stream's events until its end. A browser that reconnects resumes after its `Last-Event-ID`."""
    streams = await open_streams()
    # An event's ID is its offset in partition 0, the topic's only one.
    first_id = (await streams.beginning_offsets())[0]
    last_id = latest.offset
    if latest.value.type == "end":
        last_id -= 1  # Resuming after the end marker would wait forever, so it is sent without an ID.

    position: int | Literal["earliest"] = "earliest"
    if first_id <= last_event_id <= last_id:
        position = last_event_id + 1
    else:
        # The browser is new, or cannot resume, so replace its text. `retry` is its delay before reconnecting, in ms.
        # The stream's own reset replaces the "…", unless its beginning has expired.
        yield ServerSentEvent(data=Event("reset", "…"), id="-1", retry=500)

    assert latest.key is not None  # The record was looked up by its key.
    # This waits for new records, but stops after two seconds without one. Iterating again continues from there.
    records = streams.read(key=latest.key, start=position, until=None, timeout=2)
    try:
        while True:
            async for record in records:
                if record.value.type == "end":
                    yield ServerSentEvent(data=record.value)
                    return
                yield ServerSentEvent(data=record.value, id=str(record.offset))

            # The stream is silent. Asking for the result raises if the task has failed, and times out if it still runs.
            with suppress(TimeoutError):
                await answer.get_result(chat_id).aget(timeout=0)
    except errors.TaskFailedError, errors.TaskNotFoundError:
        yield ServerSentEvent(data=Event("end", "failed"))
