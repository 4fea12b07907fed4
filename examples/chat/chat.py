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

tasks, web = Tasks("chat.klite"), FastAPI()
User = Annotated[str, Depends(current_user)]


@dataclass
class Event:
    type: Literal["reset", "token", "end"]
    text: str = ""


async def open_streams() -> aio.Topic[str, Event]:
    return await tasks.astore.topic("streams", key=str, value=Event, key_index=True, retention_ms=86_400_000)


@tasks.task(takes_context=True, retries=2, timeout=600)
async def answer(context: TaskContext, user: str, prompt: str) -> None:
    streams, key = await open_streams(), f"{user}/{context.id}"
    if not (latest := await streams.get(key)):
        raise DoNotRetry("the stream was deleted")
    if latest.value.type == "end":
        return
    try:
        sent = await streams.append(Event("reset"), key=key, expected_key_offset=latest.offset)
        async for token in generate(prompt):
            sent = await streams.append(Event("token", token), key=key, expected_key_offset=sent.offset)
    except OffsetConflictError:  # stopped, or replaced by another attempt
        raise Defer(0) from None
    topic = tasks.store.topic("streams", key=str, value=Event)
    context.transaction.send(topic, Event("end", "done"), key=key, expected_key_offset=sent.offset)


@web.post("/chats")
async def start(user: User, prompt: Annotated[str, Body(embed=True, max_length=100_000)]) -> str:
    async with tasks.astore.transaction() as tx:
        result = await answer.using(transaction=tx).aenqueue(user, prompt)
        await tx.send(await open_streams(), Event("reset"), key=f"{user}/{result.id}")
    return result.id


async def own_stream(user: User, chat_id: Annotated[str, Path(max_length=32)]) -> Record[str, Event]:
    if latest := await (await open_streams()).get(f"{user}/{chat_id}"):
        return latest
    raise HTTPException(404)


Latest = Annotated[Record[str, Event], Depends(own_stream)]


@web.post("/chats/{chat_id}/stop")
async def stop(latest: Latest) -> None:
    if latest.value.type != "end":
        await (await open_streams()).append(Event("end", "stopped"), key=latest.key)


@web.get("/chats/{chat_id}", response_class=EventSourceResponse)
async def follow(
    chat_id: str, latest: Latest, last_event_id: Annotated[int, Header()] = -1
) -> AsyncIterator[ServerSentEvent]:
    streams = await open_streams()
    last_id = latest.offset - (latest.value.type == "end")  # the end marker has no ID
    resumes = (await streams.beginning_offsets())[0] <= last_event_id <= last_id
    if not resumes:  # "…" stays if the stream's beginning has expired
        yield ServerSentEvent(data=Event("reset", "…"), id="-1", retry=500)
    assert latest.key is not None  # it was looked up by its key
    records = streams.read(key=latest.key, start=last_event_id + 1 if resumes else "earliest", until=None, timeout=2)
    try:
        while True:
            async for record in records:
                if record.value.type == "end":
                    yield ServerSentEvent(data=record.value)
                    return
                yield ServerSentEvent(data=record.value, id=str(record.offset))
            with suppress(TimeoutError):  # the stream is silent: check its task
                await answer.get_result(chat_id).aget(timeout=0)
    except (errors.TaskFailedError, errors.TaskNotFoundError):
        yield ServerSentEvent(data=Event("end", "failed"))
