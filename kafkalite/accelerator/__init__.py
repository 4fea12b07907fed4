"""The optional C module, which handles the common case of a few frequent calls (PEP 399).

Python is the reference, and is complete without it. A function of `c` either does what its Python counterpart would,
or *declines* before it has changed anything. It writes no error message, and links no library. `_c.pyi` describes the
functions.

To read the C code, start with `accelerator.h`. Two headers list what it assumes about Python's side: `format.h` has the
offsets, sizes and flags, and `python_objects.h` has the attributes and tuples.

`KAFKALITE_PURE_PYTHON=1` turns the module off.
"""

import os

is_enabled = os.environ.get("KAFKALITE_PURE_PYTHON", "0") in ("", "0")
"""Whether `c` may be used. Tests change it before they open a store."""

description: str
"""Which version runs and why, in words for the user."""
if is_enabled:
    try:
        import kafkalite.accelerator._c as c
    except ImportError:
        is_enabled = False
        description = "pure Python: the C accelerator was not built"
    else:
        description = "with the C accelerator"
else:
    description = "pure Python: KAFKALITE_PURE_PYTHON is set"

__all__ = ["c", "description", "is_enabled"]
