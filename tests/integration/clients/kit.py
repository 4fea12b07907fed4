"""How long the tests wait for other Kafka clients."""

import time
from collections.abc import Callable

from kafkalite.system.clock import Deadline
from tests.kit.procs import Child

PATIENCE_S = 120


def wait_until(is_so: Callable[[], bool], *members: Child) -> None:
    """Look again and again; what the members said is in the error."""
    deadline = Deadline(PATIENCE_S)
    while not is_so():
        assert not deadline.passed(), [member.lines + member.complaints for member in members]
        time.sleep(0.1)
