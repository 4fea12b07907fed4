"""Forwards the frames of TAP devices after a delay, because not every kernel has the `netem` queue.

`network` runs this with the argument SECONDS, and then two file descriptors for each link: one for each of its ends.
"""

import contextlib
import os
import select
import sys
import time
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

MAX_FRAME_BYTES = 65536


class Frame(NamedTuple):
    """An Ethernet frame on its way to the descriptor `destination`."""

    due: float
    destination: int
    content: bytes


def forward(delay_s: float, descriptors: Sequence[int]) -> None:
    """Forward frames in both directions of each link, until the process is killed."""
    other_end = {}
    for first, second in zip(descriptors[::2], descriptors[1::2], strict=True):
        other_end[first] = second
        other_end[second] = first

    # All frames have the same delay, so the oldest one is due first.
    frames = deque[Frame]()
    while True:
        timeout = max(0.0, frames[0].due - time.monotonic()) if frames else None
        readable, _, _ = select.select(descriptors, [], [], timeout)
        for descriptor in readable:
            content = os.read(descriptor, MAX_FRAME_BYTES)
            frames.append(Frame(time.monotonic() + delay_s, other_end[descriptor], content))

        while frames and frames[0].due <= time.monotonic():
            frame = frames.popleft()
            with contextlib.suppress(OSError):  # A device that is down drops the frame.
                os.write(frame.destination, frame.content)


if __name__ == "__main__":
    forward(float(sys.argv[1]), [int(argument) for argument in sys.argv[2:]])
