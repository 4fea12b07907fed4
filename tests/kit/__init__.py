"""Tools for testing kafkalite: golden scripts, real processes, faults. Only tests import it, and it may look into
everything.
"""

import os
from typing import Final

LONG_SECONDS: Final = float(os.environ.get("KAFKALITE_LONG_SECONDS", "30"))
"""How long a soak test searches for failures at random."""


def do_nothing(*_: object) -> None:
    """A callback without an effect."""
