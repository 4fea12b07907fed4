"""The standard streams of the command line, which behave the same on all platforms after `prepare`."""

import errno
import io
import sys
from typing import Final

END_OF_INPUT: Final = "Ctrl-Z and Enter" if sys.platform == "win32" else "Ctrl-D"


def prepare() -> None:
    """Use UTF-8 and line feeds for redirected streams on Windows, instead of the locale's code page."""
    if sys.platform == "win32":
        for stream, newline in ((sys.stdin, None), (sys.stdout, "\n"), (sys.stderr, "\n")):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors=stream.errors, newline=newline)


def is_broken_pipe(error: OSError) -> bool:
    """Return whether the reader of an output has exited. The C runtime of Windows reports that as EINVAL."""
    # An error of the C runtime has a `winerror` of None. On other platforms, the attribute is missing.
    is_from_the_runtime = getattr(error, "winerror", 0) is None and error.filename is None
    return isinstance(error, BrokenPipeError) or (is_from_the_runtime and error.errno == errno.EINVAL)
