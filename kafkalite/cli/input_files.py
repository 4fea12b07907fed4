"""Opens the files that commands read: unpacks them by their suffix, and decodes them.

Nothing is guessed. A file that is evidently something else, such as a workbook, is refused by what it is. Data is
passed on as it arrives, so the lines of a pipe are not delayed.
"""

import codecs
import gzip
import io
import re
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain
from pathlib import Path
from typing import IO, Any, BinaryIO, Final

import rich_click as click
import zstandard

from kafkalite.cli.app import CommandFailedError

STANDARD_INPUT: Final = "-"
CHUNK_BYTES: Final = 1 << 18
ZSTD_CHUNK_BYTES: Final = 1 << 9
"""How much is decompressed at once. It expands to at most 16 MiB."""

_WORKBOOK: Final = "a spreadsheet workbook: save the sheet as CSV in UTF-8"
_ARCHIVE: Final = "an archive that cannot be read: unpack it first"
_REFUSED_SUFFIXES: Final = {
    **dict.fromkeys(("xlsx", "xlsm", "xlsb", "ods", "numbers"), _WORKBOOK),
    **dict.fromkeys(("tar", "tgz", "tbz2", "txz", "xz", "lz4", "7z", "rar"), _ARCHIVE),
}
_SIGNATURES: Final = {
    b"PK\x03\x04": "a zip archive or a workbook: pass an archive as a file named *.zip, and save a sheet as CSV",
    b"\xd0\xcf\x11\xe0": _WORKBOOK,
    b"\x1f\x8b\x08": "compressed with gzip: unpack it, or pass it as a file named *.gz",
    b"BZh91AY&SY": "compressed with bzip2: unpack it, or pass it as a file named *.bz2",
    b"\x28\xb5\x2f\xfd": "compressed with Zstandard: unpack it, or pass it as a file named *.zst",
    b"\xfd7zXZ\0": _ARCHIVE,
    b"PAR1\x15": "a Parquet file: read it with `kafkalite produce --table parquet`",
}
_MARKS: Final = {  # The mark of UTF-32 comes first, because it begins with that of UTF-16.
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
    codecs.BOM_UTF8: "utf-8",
}


class InputError(CommandFailedError):
    """A file cannot be read. The message has its name, the cause and the remedy."""


class InputFile:
    """An open file or pipe. Each method reads it from its start; only a rereadable one can be read again.

    Reading raises `InputError`.
    """

    def __init__(self, name: str, raw: BinaryIO, encoding: str | None = None, *, has_option: bool = True) -> None:
        """`has_option` says whether the command has an `--encoding` for this file, which errors then advise."""
        self.name = "standard input" if name == STANDARD_INPUT else name
        self.encoding = encoding
        self.is_terminal = raw.isatty()
        self.size: int | None = None
        """The size in bytes before unpacking. None for a pipe."""
        self._raw = raw
        self._has_option = has_option
        self._unpack = _UNPACKERS.get(_suffix(name), _read_chunks)
        self._start = 0
        self._piped_bytes = 0

        if raw.seekable() and not self.is_terminal:
            self._start = raw.tell()  # A shell script may have read a part of standard input.
            self.size = raw.seek(0, io.SEEK_END) - self._start
            raw.seek(self._start)

    @property
    def position(self) -> int:
        """How many bytes of `size` the current pass has read."""
        return self._piped_bytes if self.size is None else self._raw.tell() - self._start

    def chunks(self) -> Iterator[bytes]:
        """Yield the unpacked bytes, whatever they are."""
        if self.size is not None:
            self._raw.seek(self._start)
        try:
            for chunk in self._unpack(self._raw):
                self._piped_bytes += len(chunk)
                yield chunk
        except _UNPACKING_ERRORS as error:
            raise _unreadable(self.name, error) from error

    def text_chunks(self) -> Iterator[bytes]:
        """Yield the bytes of a text in any encoding that extends ASCII, without a byte order mark."""
        chunks = self.chunks()
        head = _head(chunks)
        self._check_head(head)
        return chain([head.removeprefix(codecs.BOM_UTF8)], chunks)

    def utf8_chunks(self) -> Iterator[bytes]:
        """Yield the text as valid UTF-8, without a byte order mark."""
        decoder = codecs.getincrementaldecoder(self.encoding or "utf-8")()
        line = 1
        is_start = True
        try:
            for chunk in self.text_chunks():
                text = decoder.decode(chunk)
                if is_start and text:
                    text = text.removeprefix("\ufeff")  # A codec such as utf-16-le keeps the mark.
                    is_start = False
                line += text.count("\n")
                yield text.encode()
            yield decoder.decode(b"", final=True).encode()
        except UnicodeError as error:
            if isinstance(error, UnicodeDecodeError):
                line += error.object[: error.start].count(b"\n")
            remedy = self._encoding_remedy("with the file's encoding, such as cp1252")
            raise InputError(f"{self.name}, line {line}: it is not {self.encoding or 'UTF-8'}: {remedy}") from None

    def utf8(self) -> io.BufferedReader[Any]:
        """Return `utf8_chunks` as a stream."""
        return io.BufferedReader(_ChunkStream(self.utf8_chunks()), CHUNK_BYTES)

    def text(self, newline: str | None = None) -> io.TextIOWrapper[Any]:
        """Return the text as a stream. `newline` is that of `open`."""
        return io.TextIOWrapper(self.utf8(), "utf-8", newline=newline)

    @contextmanager
    def seekable(self) -> Iterator[IO[bytes]]:
        """Yield the unpacked bytes for random access, from a temporary file if necessary."""
        if self._unpack is _read_chunks and self.size is not None and self._start == 0:
            self._raw.seek(0)
            yield self._raw
            return
        with tempfile.TemporaryFile() as copy:
            copy.writelines(self.chunks())
            copy.seek(0)
            yield copy

    def _check_head(self, head: bytes) -> None:
        """Refuse a file whose first bytes show that it is not text, or not in the expected encoding."""
        for signature, description in _SIGNATURES.items():
            if head.startswith(signature):
                raise InputError(f"{self.name} is {description}")

        evident = _evident_encoding(head)
        expected = codecs.lookup(self.encoding or "utf-8").name
        if evident and not expected.startswith(evident.removesuffix("-le").removesuffix("-be")):
            raise InputError(f"{self.name} is in {evident.upper()}: {self._encoding_remedy(evident)}")

    def _encoding_remedy(self, argument: str) -> str:
        return f"pass --encoding {argument}" if self._has_option else "save it as UTF-8"


@contextmanager
def open_input(name: str, encoding: str | None = None, *, rereadable: bool = False) -> Iterator[InputFile]:
    """Open a file, or standard input for "-". To be `rereadable`, a pipe is first copied to a temporary file."""
    format_suffix(name)  # This refuses workbooks and archives.
    with ExitStack() as stack:
        raw: Any = stack.enter_context(click.open_file(name, "rb"))
        if rereadable and (not raw.seekable() or raw.isatty()):
            copy = stack.enter_context(tempfile.TemporaryFile())
            copy.writelines(_read_chunks(raw))
            copy.seek(0)
            raw = copy
        yield InputFile(name, raw, encoding)


def format_suffix(name: str) -> str:
    """Return the suffix of the unpacked file, such as "csv" for A.CSV.GZ. Raises `InputError` if it is unreadable."""
    unpacked_name = Path(name).stem if _suffix(name) in _UNPACKERS else name
    if _suffix(name) == "zip":
        try:
            with zipfile.ZipFile(name) as archive:
                member_name = _only_member(archive).filename
        except _UNPACKING_ERRORS as error:
            raise _unreadable(name, error) from error
        if _suffix(member_name):
            unpacked_name = member_name

    suffix = _suffix(unpacked_name)
    if suffix in _REFUSED_SUFFIXES:
        raise InputError(f"{name} is {_REFUSED_SUFFIXES[suffix]}")
    return suffix


def _suffix(name: str) -> str:
    return Path(name).suffix[1:].lower()


def _head(chunks: Iterator[bytes]) -> bytes:
    """Return the first chunk, and further ones only while it may be an incomplete signature or byte order mark."""
    head = b""
    for chunk in chunks:
        head += chunk
        if not any(known.startswith(head) and known != head for known in chain(_SIGNATURES, _MARKS)):
            break
    return head


def _evident_encoding(head: bytes) -> str | None:
    """Return the encoding that a byte order mark declares. Without one, UTF-16 shows in its alternating zeros."""
    if re.match(rb"([\t\n\r -~]\0){4}", head):
        return "utf-16-le"
    if re.match(rb"(\0[\t\n\r -~]){4}", head):
        return "utf-16-be"
    return next((encoding for mark, encoding in _MARKS.items() if head.startswith(mark)), None)


class _ChunkStream(io.RawIOBase):
    """A stream that reads from an iterable of bytes."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if not self._rest:
            self._rest = memoryview(next(self._chunks, b""))
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size


# Unpacking


def _read_chunks(stream: Any) -> Iterator[bytes]:
    return iter(partial(stream.read1, CHUNK_BYTES), b"")


def _gzip_chunks(raw: BinaryIO) -> Iterator[bytes]:
    with gzip.open(raw) as stream:
        yield from _read_chunks(stream)


def _bzip2_chunks(raw: BinaryIO) -> Iterator[bytes]:
    import bz2  # noqa: PLC0415  (it is optional in a build of Python)

    with bz2.open(raw) as stream:
        yield from _read_chunks(stream)


def _zstd_chunks(raw: BinaryIO) -> Iterator[bytes]:
    """Decompress frame by frame, because `zstandard.open` takes a truncated file for a complete one."""
    decompressor = zstandard.ZstdDecompressor()
    data = b""
    while data := data or raw.read(ZSTD_CHUNK_BYTES):
        frame = decompressor.decompressobj()
        yield frame.decompress(data)
        while not frame.eof:
            data = raw.read(ZSTD_CHUNK_BYTES)
            if not data:
                raise EOFError("the file ends inside a frame")
            yield frame.decompress(data)
        data = frame.unused_data


def _zip_chunks(raw: BinaryIO) -> Iterator[bytes]:
    with zipfile.ZipFile(raw) as archive, archive.open(_only_member(archive).filename) as stream:
        yield from _read_chunks(stream)


def _only_member(archive: zipfile.ZipFile) -> zipfile.ZipInfo:
    """Return an archive's one file. Directories and the metadata that macOS adds do not count."""
    members = [
        member
        for member in archive.infolist()
        if not member.is_dir() and not Path(member.filename).name.startswith(("._", ".DS_Store"))
    ]
    if len(members) != 1:
        raise InputError(
            f"{archive.filename} is an archive of {len(members)} files, not one: unpack it, and pass the files to read"
        )
    return members[0]


def _unreadable(name: str, error: Exception) -> InputError:
    return InputError(
        f"{name} cannot be read ({error}): check that it is complete, and that its suffix matches its compression"
    )


_UNPACKERS: Final[dict[str, Callable[[BinaryIO], Iterator[bytes]]]] = {
    "gz": _gzip_chunks,
    "bz2": _bzip2_chunks,
    "zst": _zstd_chunks,
    "zip": _zip_chunks,
}
# `zipfile` raises `RuntimeError` for an encrypted file, and for an unknown compression method.
_UNPACKING_ERRORS: Final = (OSError, EOFError, RuntimeError, zlib.error, zipfile.BadZipFile, zstandard.ZstdError)
