"""Emulates a disk whose flushes take longer, for every system alike. This needs Linux and a C compiler.

A small library, which `LD_PRELOAD` loads into a process and all its children, sleeps after each call of the C library
that waits for the disk. Flushes that overlap sleep at the same time, and reads and buffered writes are not delayed.

All those processes map one *control file* with two native 64-bit integers: the delay in nanoseconds, and the number of
flushes that have been delayed. So the delay can change while a server is running.
"""

import contextlib
import mmap
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

VARIABLE: Final = "KAFKALITE_FLUSH_CONTROL"
"""The environment variable that names the control file."""
CONTROL_BYTES: Final = 16
DELAY_NS: Final = 0
DELAYED_COUNT: Final = 1

SOURCE: Final = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static struct { _Atomic int64_t delay_ns, delayed_count; } *control;

__attribute__((constructor)) static void map_control_file(void) {
    const char *path = getenv(VARIABLE);
    int fd = path ? open(path, O_RDWR) : -1;
    if (fd < 0) abort();  /* Running without the delay would give wrong results. */
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (control == MAP_FAILED) abort();
    close(fd);
}

static void delay(void) {
    int64_t delay_ns = control->delay_ns;
    struct timespec rest = {delay_ns / 1000000000, delay_ns % 1000000000};
    control->delayed_count++;
    while (clock_nanosleep(CLOCK_MONOTONIC, 0, &rest, &rest) == EINTR) {}
}

/* O_SYNC includes the bit of O_DSYNC. */
static int writes_through(int fd) { return fcntl(fd, F_GETFL) & O_DSYNC; }

#define WRAP(type, name, is_flush, arguments, ...)                              \
    type name(__VA_ARGS__) {                                                    \
        static type (*_Atomic real)(__VA_ARGS__);                               \
        if (!real) real = dlsym(RTLD_NEXT, #name);                              \
        type result = real arguments;                                           \
        if (result >= 0 && control && control->delay_ns && (is_flush)) delay(); \
        return result;                                                          \
    }

WRAP(int, fsync, 1, (fd), int fd)
WRAP(int, fdatasync, 1, (fd), int fd)
WRAP(int, syncfs, 1, (fd), int fd)
WRAP(int, msync, flags & MS_SYNC, (start, size, flags), void *start, size_t size, int flags)

#define BUFFER int fd, const void *data, size_t size
#define VECTOR int fd, const struct iovec *data, int size
#define FLAGGED (flags & (RWF_DSYNC | RWF_SYNC) || writes_through(fd))
WRAP(ssize_t, write, writes_through(fd), (fd, data, size), BUFFER)
WRAP(ssize_t, writev, writes_through(fd), (fd, data, size), VECTOR)
WRAP(ssize_t, pwrite, writes_through(fd), (fd, data, size, at), BUFFER, off_t at)
WRAP(ssize_t, pwrite64, writes_through(fd), (fd, data, size, at), BUFFER, off64_t at)
WRAP(ssize_t, pwritev, writes_through(fd), (fd, data, size, at), VECTOR, off_t at)
WRAP(ssize_t, pwritev64, writes_through(fd), (fd, data, size, at), VECTOR, off64_t at)
WRAP(ssize_t, pwritev2, FLAGGED, (fd, data, size, at, flags), VECTOR, off_t at, int flags)
WRAP(ssize_t, pwritev64v2, FLAGGED, (fd, data, size, at, flags), VECTOR, off64_t at, int flags)
"""


def missing() -> str | None:
    """Return why flushes cannot be delayed on this machine, if they cannot."""
    if sys.platform != "linux":
        return "it needs Linux"
    return None if shutil.which("gcc") else "no gcc on the PATH"


def is_loaded() -> bool:
    """Return whether this process was started with `environment`."""
    return VARIABLE in os.environ


@contextlib.contextmanager
def environment() -> Iterator[dict[str, str]]:
    """Compile the library, and yield the environment of a process that loads it. The delay starts at zero."""
    with tempfile.TemporaryDirectory(prefix="kafkalite-flush-delay-") as directory:
        library = Path(directory, "flush_delay.so")
        options = ["-O2", "-shared", "-fPIC", f'-DVARIABLE="{VARIABLE}"', "-o", str(library)]
        subprocess.run(["gcc", *options, "-x", "c", "-", "-ldl"], input=SOURCE, text=True, check=True)

        control_file = Path(directory, "control")
        control_file.write_bytes(bytes(CONTROL_BYTES))

        libraries = f"{library} {os.environ.get('LD_PRELOAD', '')}".strip()
        yield os.environ | {"LD_PRELOAD": libraries, VARIABLE: str(control_file)}


@contextlib.contextmanager
def _control() -> Iterator[memoryview]:
    with (
        Path(os.environ[VARIABLE]).open("r+b") as file,
        mmap.mmap(file.fileno(), CONTROL_BYTES) as mapping,
        memoryview(mapping).cast("q") as integers,
    ):
        yield integers


@contextlib.contextmanager
def delayed(delay_ms: float) -> Iterator[None]:
    """Delay the flushes of all processes that have loaded the library. A delay of zero does not need the library."""
    if not delay_ms:
        yield
        return

    with _control() as control:
        control[DELAY_NS] = round(delay_ms * 1e6)
        try:
            yield
        finally:
            control[DELAY_NS] = 0


def delayed_count() -> int:
    """Return how many flushes have been delayed so far, in all processes."""
    with _control() as control:
        return control[DELAYED_COUNT]
