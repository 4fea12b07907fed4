"""Tools for testing kafkalite: golden scripts, real processes, faults. Only tests import it, and it may look into
everything.
"""


def do_nothing(*_: object) -> None:
    """A callback without an effect."""
