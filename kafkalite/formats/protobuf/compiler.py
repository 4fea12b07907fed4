"""Compiles the text of a schema with protoc.

The text comes from a client, and protoc can abort, overflow its stack or run for a long time. It therefore runs in a
child process with limits. Its import path has only the file with that text, and it receives the imports as
descriptors, so no name that a client chose is ever used as a path.
"""

import os
import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.protobuf.message import DecodeError

from kafkalite.runtime.interpreter import helper_command
from kafkalite.system import disk

FILE_NAME: Final = "<schema>"
"""The name of the schema's own file, which differs from those of its imports."""
MAX_CPU_SECONDS: Final = 3
MAX_WAIT_SECONDS: Final = 60
MAX_MEMORY_BYTES: Final = 1 << 30
MAX_ERROR_CHARACTERS: Final = 1000

_OPEN_FILES: Final = Path("/proc/self/fd")
_MAP_ENTRY: Final = re.compile(r'"(?:[^"\\\n]|\\.)*+"?|(\boption\s++map_entry\s*+=\s*+true\b)')
"""Confluent's Java client writes out the entry message of a map. protoc reserves this option for its own use."""
_MARKER: Final = "deprecated_legacy_json_field_conflicts"
"""The option that replaces `map_entry` while protoc runs."""


def compile_text(text: str, imports: Iterable[Any]) -> Any:
    """Return the `FileDescriptorProto` of a schema, given those of the files that it may import.

    Raises:
        ValueError: The schema is invalid, or exceeds a limit.
        OSError: The compiler could not be started.
    """
    marked = _MAP_ENTRY.sub(lambda match: f"option {_MARKER} = true" if match[1] else match[0], text)
    with _temporary_files("source", "imports", "output") as ((source, inputs, output), fds):
        source.write_bytes(marked.encode())
        inputs.write_bytes(FileDescriptorSet(file=imports).SerializeToString())
        _run(
            [f"-I{FILE_NAME}={source.as_posix()}", f"--descriptor_set_in={inputs}", f"-o{output}", FILE_NAME],
            source,
            fds,
        )
        try:
            file = FileDescriptorProto()
            file.CopyFrom(FileDescriptorSet.FromString(output.read_bytes()).file[0])
        except DecodeError as error:
            raise ValueError(f"it is nested too deeply: {error}") from None
    if marked != text:
        _restore_map_entries(file.message_type)
    return file


@contextmanager
def _temporary_files(*names: str) -> Iterator[tuple[list[Path], list[int]]]:
    """Provide a path for each name, and the descriptors that a child must inherit to open them.

    On Linux the files are in memory, because a container may have no writable temporary directory.
    """
    with ExitStack() as stack:
        fds = []
        for _ in names:
            fd = disk.memory_file()
            if fd is not None:
                stack.callback(os.close, fd)
                fds.append(fd)

        if len(fds) == len(names) and disk.is_dir(_OPEN_FILES):
            yield [_OPEN_FILES / str(fd) for fd in fds], fds
        else:
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="kafkalite-protoc-"))
            yield [Path(directory, name) for name in names], []


def _run(arguments: list[str], source: Path, fds: list[int]) -> None:
    """Run protoc, and raise if it fails. It inherits `fds`, and errors name `FILE_NAME` in place of `source`."""
    command = [*helper_command(f"{__package__}.protoc"), str(MAX_CPU_SECONDS), str(MAX_MEMORY_BYTES), *arguments]
    try:
        child = subprocess.run(  # noqa: S603  (no argument comes from a client)
            command, stdin=subprocess.DEVNULL, capture_output=True, check=False, timeout=MAX_WAIT_SECONDS, pass_fds=fds
        )
    except subprocess.TimeoutExpired:
        raise TimeoutError(f"the Protobuf compiler did not finish in {MAX_WAIT_SECONDS} s: try again") from None

    errors = child.stderr.decode(errors="replace").replace(source.as_posix(), FILE_NAME).strip()
    if child.returncode < 0:
        raise ValueError(
            f"the compiler was terminated by signal {-child.returncode}. It may use {MAX_CPU_SECONDS} s of CPU time "
            f"and {MAX_MEMORY_BYTES >> 20} MiB of memory: simplify the schema"
        )
    if errors.startswith("Traceback"):
        raise OSError(f"the Protobuf compiler cannot run: {errors.splitlines()[-1]}")
    if child.returncode:
        raise ValueError(errors[:MAX_ERROR_CHARACTERS].replace("\n", " "))


def _restore_map_entries(messages: Iterable[Any]) -> None:
    for message in messages:
        if getattr(message.options, _MARKER) and message.name.endswith("Entry"):
            message.options.ClearField(_MARKER)
            message.options.map_entry = True
        _restore_map_entries(message.nested_type)
