"""The batching queue that the asyncio API and the server share."""

import asyncio
from collections.abc import Sequence

from kafkalite.system.loop.batching import MAX_BATCH_BYTES, BatchQueue
from kafkalite.system.loop.threads import Threads


def test_batches_are_limited_and_each_item_has_its_own_outcome() -> None:
    batches: list[list[int]] = []
    refused = ValueError("item 1")
    broken = OSError("batch of item 3")

    def process(items: Sequence[int]) -> list[int | BaseException]:
        batches.append(list(items))
        if 3 in items:
            raise broken
        return [refused if item == 1 else 10 * item for item in items]

    async def run() -> list[int | BaseException]:
        queue: BatchQueue[int, int] = BatchQueue(process, threads)
        sizes = [1, MAX_BATCH_BYTES - 1, 2 * MAX_BATCH_BYTES, 1, 1]
        return await asyncio.gather(
            *(queue.submit(*arguments) for arguments in enumerate(sizes)), return_exceptions=True
        )

    threads = Threads()
    assert asyncio.run(run()) == [0, refused, 20, broken, broken]
    threads.close(waits=True)
    assert batches == [[0, 1], [2], [3, 4]]
