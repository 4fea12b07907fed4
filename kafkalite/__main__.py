"""`kafkalite`, or `python -m kafkalite`: runs the command line, or says how to install it.

The library does not need click and rich; the extra `cli` installs them.
"""

import atexit
import gc
import sys
from importlib.util import find_spec
from typing import Final

from kafkalite.errors import UnsupportedError
from kafkalite.runtime.extras import Extra
from kafkalite.runtime.log import traceback_text
from kafkalite.system import descriptors, init_process, streams

COMMANDS_WITH_USER_CODE: Final = frozenset({"tasks", "work"})


@init_process.terminable()
def main() -> None:
    """Run the command line. Exits 2 if the extra `cli` is missing or too old, 130 on Ctrl-C."""
    if COMMANDS_WITH_USER_CODE.isdisjoint(sys.argv):
        # The collections at exit take a sixth of a short command's time, and only a user's objects may need them.
        atexit.register(gc.freeze)

    try:
        with Extra("the command line", "cli", "click", "rich-click", "rich"):
            from kafkalite.cli import cli  # noqa: PLC0415  (it needs the extra)

            if find_spec("rich") is None:  # It is imported only later, and not at all in a pipe.
                raise ModuleNotFoundError("No module named 'rich'", name="rich")
    except UnsupportedError as error:
        failed_module = str(getattr(error.__cause__, "name", ""))
        if failed_module.startswith("kafkalite."):
            # A part of kafkalite itself cannot be imported. Installing an extra would not fix that.
            raise
        sys.stderr.write(f"kafkalite: {error}\n")
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)

    descriptors.fill_standard()  # A store's file must not take the descriptor of a closed standard stream.
    streams.prepare()  # On Windows, this switches the streams to UTF-8 and line feeds.
    sys.excepthook = _print_traceback
    # On Windows, click would otherwise expand the `*` of a topic pattern to file names.
    cli(prog_name="kafkalite", windows_expand_args=False)


def _print_traceback(_kind: object, error: BaseException, _traceback: object) -> None:
    """Print an uncaught exception with its control characters escaped, because its message may quote a record."""
    sys.stderr.write(traceback_text(error) + "\n")


if __name__ == "__main__":
    main()
