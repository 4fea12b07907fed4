"""The optional C module, which handles the common case of a few frequent calls (PEP 399).

Python is the reference, and is complete without it. A function of `c` either does what its Python counterpart would, or
declines. It writes no error message, and links no library. `_c.pyi` describes the functions.

`KAFKALITE_PURE_PYTHON=1` turns the module off.

Modules:

    accelerator.h     what all files share
    format.h          the offsets, sizes and flags that C shares with Python
    python_objects.h  the attributes and tuples that C relies on
    slots.h           direct access to attributes in `__slots__`
    msgpack.h         reads MessagePack
    module.c          the module, its counters, and checksums

    serializers.c     serializes usual values
    builder.c         adds a plain record to an open batch
    packer.c          packs such a batch

    commit.h          what commits and flushes share
    record.c          `Topic.append` after the serdes
    operations.c      unpacks Python's operations
    commit.c          appends them
    rows.c            the rows that a commit reads and writes
    positions.c       the tail, and the durable and published positions
    tables.c          connects the tables of readers
    flush.c           flushes and publishes
    locks.c           takes and releases a lock
    linux.c           the system calls of every commit
    objects.c         accesses Python's objects

    reads.h           what reads share
    index_reader.c    finds batches in the index
    frame_reader.c    copies and verifies frames
    decoder.c         decodes native batches
    key_reader.c      reads the records of a key
    kafka_v2.c        checks a batch in Kafka's format

Terms:

    *decline*  To leave a call to the Python version, before anything has changed.

All other terms are those of the Python code that a file names: position, run and seal from `formats`, WRITE and the
shared page from `system`, operation from `backend`, frame, chain, row and published from `storage`, key page from
`local`, and plain record from `api`.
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
