"""A FastAPI application that runs the workers of its own tasks."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from kafkalite.tasks import Tasks

tasks = Tasks("jobs.klite")


@tasks.task
def greet(name: str) -> str:
    """Return a greeting. This runs in a worker process."""
    return f"hello, {name}"


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    """Run a pool of workers for as long as the application runs."""
    pool = threading.Thread(target=tasks.run, kwargs={"workers": 2}, daemon=True)
    pool.start()
    yield
    tasks.stop()
    await asyncio.to_thread(pool.join, 20)  # seconds for running tasks to finish


app = FastAPI(lifespan=lifespan)


@app.post("/greetings/{name}")
async def greeting(name: str) -> str:
    """Enqueue a task, and wait for its result."""
    result = await greet.aenqueue(name)
    return await result.aget(timeout=60)
