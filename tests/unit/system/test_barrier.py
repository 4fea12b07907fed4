"""Each kind of memory barrier can be called. Its ordering guarantees are explained in its module, not tested here."""

import sys

import pytest

from kafkalite.errors import UnsupportedError
from kafkalite.system import barrier


@pytest.mark.skipif(sys.platform != "linux", reason="a system call of Linux")
def test_the_barriers_for_other_processors_work_on_this_one() -> None:
    barrier._system_barrier()
    wake = barrier._futex_fence()

    assert wake() == 0


def test_an_unknown_processor_is_refused_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(barrier, "_MACHINE", "sparc64")

    with pytest.raises(UnsupportedError, match=r"sparc64.*libatomic"):
        barrier._futex_fence()
