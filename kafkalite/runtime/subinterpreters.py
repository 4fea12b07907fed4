"""Importing this module raises `UnsupportedError` if another interpreter of this process has imported kafkalite.

A process must open each index only once, because closing a second descriptor releases LMDB's locks for the first.
Interpreters do not see each other's open stores.

py-lmdb creates its classes once for the whole process, so one of them can hold the mark. Unlike an environment
variable, the mark does not survive an exec.
"""

import sys

import lmdb

from kafkalite.errors import UnsupportedError

_MARK = "_kafkalite_interpreter"

# Each interpreter has its own module `sys`.
if getattr(lmdb.Error, _MARK, sys) is not sys:
    raise UnsupportedError(
        "another interpreter of this process has already imported kafkalite, which supports one for each process. "
        "With mod_wsgi, set `WSGIApplicationGroup %{GLOBAL}`, and give each application its own `WSGIDaemonProcess`. "
        "With uWSGI, set `single-interpreter = true`"
    )
setattr(lmdb.Error, _MARK, sys)
