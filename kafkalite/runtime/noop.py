"""Functions without an effect, for callbacks and conditions that a caller does not need."""


def do_nothing(*_: object) -> None:
    """Ignore the arguments."""


def never(*_: object) -> bool:
    """Return False, whatever the arguments."""
    return False


def always(*_: object) -> bool:
    """Return True, whatever the arguments."""
    return True
