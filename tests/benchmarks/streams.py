"""Resumable streams: the latency and the CPU time of a token in `examples/chat`, and in the same site on Redis Streams.

    python -m tests.benchmarks.streams [--streams 50] [--seconds 20] [--rounds 3]

Each stream has ten tokens a second, and a page in Chromium. The latency is from the model's `yield` to the page.
The pages draw nothing, because that would take most of two cores. The CPU time is that of the web workers, the task
workers and Redis. Both sites start their producers with `kafkalite.tasks`; only the path of the tokens differs.
"""

import argparse
import contextlib
import io
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.benchmarks.measuring import cpu_ns_in
from tests.benchmarks.peers import Redis
from tests.kit import chat_site

MODEL = """
import random, time
from pathlib import Path

async def generate(prompt):
    while not Path("begin").exists():
        await asyncio.sleep(0.1)
    began = time.time() + random.random() / 10
    for number in range(int(prompt)):
        await asyncio.sleep(began + number / 10 - time.time())
        yield str(time.time() * 1000)
"""
ON_REDIS = """
from typing import Annotated
from fastapi import Body, FastAPI, Header
from fastapi.sse import EventSourceResponse, ServerSentEvent
from placeholders import generate
from redis.asyncio import Redis
from kafkalite.tasks import Tasks

tasks, web = Tasks("chat.klite"), FastAPI()
redis = Redis(unix_socket_path=SOCKET, decode_responses=True, socket_timeout=None, max_connections=10_000)

@tasks.task(takes_context=True)
async def answer(context, prompt: str) -> None:
    await redis.xadd(context.id, {"type": "reset", "text": ""})
    async for token in generate(prompt):
        await redis.xadd(context.id, {"type": "token", "text": token})
    await redis.xadd(context.id, {"type": "end", "text": "done"})

@web.post("/chats")
async def start(prompt: Annotated[str, Body(embed=True)]) -> str:
    return (await answer.aenqueue(prompt)).id

@web.get("/chats/{chat_id}", response_class=EventSourceResponse)
async def follow(chat_id: str, last_event_id: Annotated[str, Header()] = "0"):
    while True:
        for last_event_id, event in (await redis.xread({chat_id: last_event_id}, block=0))[0][1]:
            yield ServerSentEvent(data=event, id=last_event_id)
            if event["type"] == "end":
                return
"""
RECORD_LATENCIES = """() => {
    window.latencies = [];
    document.querySelector("#answer").append = (sent) => latencies.push(Date.now() + 0.5 - sent);
}"""
"""`Date.now` rounds down to milliseconds."""


def measure(pages: list[Any], seconds: int, *, on_redis: bool, is_flushed: bool) -> tuple[float, float, float]:
    """Return the median and the 99th percentile of the latency, and the CPU time per token, in milliseconds."""
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        chat_site.copy_example(directory := Path(name).resolve(), MODEL)
        code = (directory / "chat.py").read_text("utf-8")
        if on_redis:
            stack.enter_context(Redis.running(directory, durable=is_flushed, unflushed="everysec"))
            code = ON_REDIS.replace("SOCKET", repr(str(Redis._socket(directory))))
        elif not is_flushed:
            code = code.replace('"chat.klite"', '"chat.klite", config={"durability": "interval"}')
        (directory / "chat.py").write_text(code, "utf-8")

        stack.enter_context(contextlib.redirect_stderr(io.StringIO()))
        site = stack.enter_context(chat_site.running(directory))
        for page in pages:
            chat_site.ask(page, site.url, str(10 * seconds))
            page.evaluate(RECORD_LATENCIES)

        before = cpu_ns_in(directory)
        (directory / "begin").touch()
        time.sleep(seconds + 1)
        assert {chat_site.ending(page) for page in pages} == {"done"}
        cpu_ms = (cpu_ns_in(directory) - before) / 1e6

    latencies = [latency for page in pages for latency in page.evaluate("latencies")]
    assert len(latencies) == 10 * seconds * len(pages)
    return statistics.median(latencies), statistics.quantiles(latencies, n=100)[-1], cpu_ms / len(latencies)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for option, default in ("--streams", 50), ("--seconds", 20), ("--rounds", 3):
        parser.add_argument(option, type=int, default=default)
    options = parser.parse_args()
    results = {(on_redis, is_flushed): [] for is_flushed in (True, False) for on_redis in (False, True)}
    with chat_site.open_pages(options.streams) as pages:
        for on_redis, is_flushed in [*results] * options.rounds:
            results[on_redis, is_flushed] += [measure(pages, options.seconds, on_redis=on_redis, is_flushed=is_flushed)]
    print("| System | median latency | 99th percentile | CPU time per token |\n|---|--:|--:|--:|")
    for (on_redis, is_flushed), rounds in results.items():
        name = f"{'Redis Streams' if on_redis else 'kafkalite'}, {'flushed' if is_flushed else 'flushed at intervals'}"
        print(f"| {name} |", *(f"{statistics.median(column):.2f} ms |" for column in zip(*rounds, strict=True)))


if __name__ == "__main__":
    main()
