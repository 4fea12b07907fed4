"""asyncio on all platforms. The default event loop of Windows cannot watch a descriptor."""

import asyncio
import functools
import socket
import sys
from collections.abc import Callable
from typing import cast

from kafkalite.system import descriptors
from kafkalite.system.platform import Receiver
from kafkalite.system.wakeup import RECEIVE_BYTES


def when_readable(
    loop: asyncio.AbstractEventLoop, receiver: Receiver, call: Callable[[bytes], None]
) -> Callable[[], object]:
    """Call a function after each wake-up that a receiver gets. Return a function that stops this.

    The function gets the bytes that had to be read to notice the wake-up, if any.
    """

    async def receive() -> None:
        while message := await loop.sock_recv(cast("socket.socket", receiver), RECEIVE_BYTES):
            call(message)

    try:
        loop.add_reader(receiver.fileno(), call, b"")
    except NotImplementedError:
        # This is the default loop of Windows. The receiver is a socket there, so a task can read from it instead.
        task = loop.create_task(receive(), name="kafkalite-wake-ups")
        return task.cancel
    return functools.partial(loop.remove_reader, receiver.fileno())


def for_server() -> asyncio.AbstractEventLoop:
    """Return a new event loop that can watch sockets."""
    descriptors.fill_standard()
    return asyncio.SelectorEventLoop() if sys.platform == "win32" else asyncio.new_event_loop()
