"""A hook for the moment at which a reader has found no records and waits."""

import contextlib
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kafkalite.system.wakeup import Sleeper


@contextlib.contextmanager
def on_wait(action: Callable[[], object], *, once: bool = True) -> Iterator[None]:
    """Call `action` in the reader's thread when it is about to sleep, or when its Kafka client has fetched nothing.

    Fails if no reader waits in the block.
    """
    has_waited = False
    real_sleep = Sleeper.sleep

    def act() -> None:
        nonlocal has_waited
        if not (once and has_waited):
            has_waited = True
            action()

    def sleep(sleeper: Sleeper, seconds: float) -> None:
        act()
        real_sleep(sleeper, seconds)

    def fetched(*arguments: Any) -> Any:
        messages = real_fetched(*arguments)
        if not messages:
            act()
        return messages

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Sleeper, "sleep", sleep)
        if remote := sys.modules.get("kafkalite.network.client.kafka.reader"):  # importing it requires an extra
            real_fetched = remote.fetched
            patch.setattr(remote, "fetched", fetched)
        yield
    assert has_waited, "no reader waited"
