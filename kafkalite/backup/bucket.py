"""Bucket: numbered objects under a URL.

obstore's errors can contain a signature or a token, so they are never chained. `failures` translates them.
"""

import re
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit
from urllib.request import url2pathname

from kafkalite.backup.failures import Failure, UnsupportedRequestError
from kafkalite.config import GIB, KIB, MIB
from kafkalite.errors import BackupError, ConfigError, CorruptRecordError
from kafkalite.runtime import interrupts
from kafkalite.runtime.extras import Extra
from kafkalite.runtime.log import rarely
from kafkalite.system import disk, permissions
from kafkalite.system.access import FileAccess
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline

with Extra("Continuous backup", "backup", error=ModuleNotFoundError):
    import obstore
    from obstore import exceptions
    from obstore.store import LocalStore

    from kafkalite.backup import forks
    from kafkalite.backup.clients import PROVIDERS, Clients

BACKOFF: Final = Backoff(initial=0.2, factor=2, maximum=5)
CHUNK_BYTES: Final = 16 * KIB
"""A download receives at least this much at a time. It can resume, or stop, after each chunk."""
BATCH: Final = 1000
"""Objects that one request lists or deletes."""
MAX_OBJECT_BYTES: Final = GIB + 64 * MIB
"""Compressed or not: the largest commit, after the journal bytes of an ordinary object."""
MAX_NUMBER: Final = 9 * 10**15
"""Names with higher numbers are foreign."""
CONDITIONAL: Final = "conditional"


def name_of(directory: str, number: int) -> str:
    """Return an object's name. Names sort like their numbers."""
    return f"{directory}/{number:016d}"


def is_number(part: str) -> bool:
    """Return whether a part of a name is a number as `name_of` writes it."""
    return re.fullmatch(r"[0-9]{16}", part) is not None and int(part) <= MAX_NUMBER


class _Download:
    """What has arrived of an object, over all attempts."""

    def __init__(self) -> None:
        self.chunks: list[bytes] = []
        self.size = 0
        self.max_size = 0
        """The most that `size` has been."""

    def add(self, chunk: bytes) -> None:
        self.chunks.append(chunk)
        self.size += len(chunk)
        self.max_size = max(self.max_size, self.size)

    def restart(self) -> None:
        self.chunks.clear()
        self.size = 0


class Bucket:
    """The objects under one URL. Requests raise `BackupError`, `AuthenticationError` or `ForkedError`."""

    def __init__(
        self, url: str, store_access: Callable[[], FileAccess] | None = None, *, retry_seconds: float = 0
    ) -> None:
        """New `file://` objects get the permissions of `store_access`, or else those that an uploader has given.

        A request that fails for a temporary reason is repeated until it has made no progress for `retry_seconds`.
        """
        _check_url(url)
        self._store_access = store_access
        self._retry_seconds = retry_seconds
        self.url = url.rstrip("/")
        self._is_local = url.startswith("file:")
        self._clients = None if self._is_local else Clients(self.url)
        self._directory: Any = None
        """obstore's store for `file://`. It is opened on first use, because the directory may not exist yet."""
        self._is_checked = False
        self._has_answered = False
        self._closed = threading.Event()

    def close(self) -> None:
        """Make the downloads and retries of other threads end soon."""
        self._closed.set()

    def _store(self, *, create: bool = False, upload_bytes: int | None = None) -> Any:
        """Return obstore's store for a request. `upload_bytes` is the size of its body, if it has one."""
        if self._clients is not None:
            return self._clients.reading if upload_bytes is None else self._clients.uploading(upload_bytes)

        if self._directory is None:
            root = Path(url2pathname(urlsplit(self.url).path)).resolve()
            if create:
                disk.make_directory(root.resolve(), 0o700)
                disk.flush_directory(root.parent)
            self._directory = LocalStore(root, automatic_cleanup=True)
        return self._directory

    def _refuse_links(self, name: str) -> None:
        """Refuse symbolic links inside a `file://` directory, which obstore would follow. The root may be a link."""
        if self._is_local:
            root = Path(url2pathname(urlsplit(self.url).path))
            disk.refuse_links(root / name, *(root / directory for directory in Path(name).parents[:-1]))

    def _request[T](self, what: str, call: Callable[[], T], progress: Callable[[], int] = lambda: 0) -> T:
        """Return the result of a call of obstore, after retries. `what` names the action, as in `get NAME`.

        The time for retries restarts whenever the result of `progress` changes.
        """
        last_progress = None
        deadline = Deadline(None)
        attempts = 0
        while isinstance(outcome := self._attempt(what, call), Failure):
            if progress() != last_progress:
                last_progress = progress()
                deadline = Deadline(self._retry_seconds)
                attempts = 0
            attempts += 1

            error = outcome.error(self.url, what)
            if deadline.passed() or not self._may_recover(outcome):
                raise error
            rarely.warning("%s failed to %s, which will be tried again: %s", self.url, what, outcome.summary)
            if self._closed.wait(BACKOFF.delay(attempts)):
                raise error
        return outcome

    def _may_recover(self, failure: Failure) -> bool:
        if self._is_local or failure.is_permanent or self._closed.is_set():
            return False
        # An address that has never answered is more likely a mistake than an outage.
        return self._has_answered

    def _attempt[T](self, what: str, call: Callable[[], T]) -> T | Failure:
        """Call obstore once. A fault point is a place at which tests can inject a failure."""
        forks.check_usable()
        disk.fault_point(f"bucket {what}")
        try:
            result = call()
        except (exceptions.BaseError, OSError, ValueError, NotImplementedError) as error:
            interrupts.reraise()
            failure = Failure.of(error)
            if failure.status is not None:
                self._has_answered = True
            return failure
        except BaseException as error:
            # A panic of obstore's Rust code is recognized by name, because its class cannot be imported.
            if type(error).__name__ != "PanicException":
                raise
            raise ConfigError(
                f"{self.url} cannot be used to {what}: check the storage provider's environment variables"
            ) from None

        self._has_answered = True
        disk.fault_point(f"bucket answered {what}")
        return result

    def create(self, name: str, data: bytes) -> bool:
        """Store an object durably, unless its name is taken; return whether it was stored."""

        def put() -> bool:
            try:
                obstore.put(self._store(upload_bytes=len(data)), name, data, mode="create", use_multipart=False)
                return True  # noqa: TRY300  (the outcome of the call)
            except exceptions.AlreadyExistsError, exceptions.PreconditionError:
                return False

        def put_file() -> bool:
            """Like `put`, for `file://`: also give the object and its directories their permissions."""
            root = Path(self._store(create=True).prefix)
            access = self._file_access(root)
            # obstore creates a file by the umask, so its directories protect it until it has its permissions.
            for directory in reversed(Path(name).parents[:-1]):
                disk.make_directory(root / directory, 0o700)
                permissions.apply_to_directory(root / directory, access)
            is_new = put()
            permissions.apply_access(root / name, access)
            return is_new

        self._refuse_links(name)
        is_stored = self._request(f"put {name}", put_file if self._is_local else lambda: _interruptibly(put))
        if self._is_local:
            _flush(Path(self._store().prefix), name)
        return is_stored

    def _file_access(self, root: Path) -> FileAccess:
        if self._store_access is not None:
            return self._store_access()
        # A restore has no store to ask. Every uploader writes this object first.
        first_object = root / CONDITIONAL
        return disk.access_of(first_object if disk.exists(first_object) else root)

    def check_conditional_writes(self) -> None:
        """Raise `ConfigError` unless the server keeps an object that `create` must keep. One success is enough."""
        if self._is_checked:
            return
        try:
            is_overwritten = self.create(CONDITIONAL, b"first") and self.create(CONDITIONAL, b"second")
        except UnsupportedRequestError as error:
            raise ConfigError(f"a backup needs conditional writes (If-None-Match), but {error}") from None
        if is_overwritten:
            raise ConfigError(
                f"{self.url} ignores conditional writes (If-None-Match), so uploaders could overwrite each other's "
                "objects: upgrade its server, or use another one"
            )
        self._is_checked = True

    def get(self, name: str) -> bytes | None:
        """Return an object's bytes; None if there is no such object. Raises `CorruptRecordError` if it is huge."""
        download = _Download()

        def get() -> bytes | None:
            try:
                return self._receive(name, download)
            except (FileNotFoundError, exceptions.NotFoundError) as error:
                if Failure.of(error).is_missing_bucket:
                    raise
                return None

        self._refuse_links(name)
        return self._request(f"get {name}", get, lambda: download.max_size)

    def _receive(self, name: str, download: _Download) -> bytes:
        """Receive what a download lacks, and return the whole object. Objects never change, so the parts match."""
        options: Any = {"range": {"offset": download.size}} if download.size else None
        try:
            response = obstore.get(self._store(), name, options=options)
        except exceptions.BaseError as error:
            if "non-partial response" in str(error):  # The server ignores ranges.
                download.restart()
            raise

        size = response.meta["size"]
        if size > MAX_OBJECT_BYTES:
            raise CorruptRecordError(f"{self.url}/{name} has {size} bytes, more than an uploader writes")
        if self._is_local:
            return response.bytes().to_bytes()  # obstore streams a file three times slower.

        for chunk in response.stream(CHUNK_BYTES):
            download.add(bytes(chunk))
            if self._closed.is_set():
                raise BackupError("the download was canceled")
        return b"".join(download.chunks)

    def sizes(self, directory: str, first: int = 0) -> dict[int, int]:
        """Return the size of each object in a directory by its number, in order, from number `first` on."""
        after = name_of(directory, first - 1) if first else None
        sizes = {}
        for page in self.pages(directory, after):
            for name, size in page:
                number = name.removeprefix(f"{directory}/")
                if is_number(number):
                    sizes[int(number)] = size
        return dict(sorted(sizes.items()))

    def pages(self, directory: str, after: str | None = None) -> Iterator[list[tuple[str, int]]]:
        """Yield the names and sizes of the objects under a directory, in order, one request at a time."""
        if self._is_local and not self._exists():
            return

        # A file system lists in any order, so all of its names are sorted as one page.
        page_size = 2**31 if self._is_local else BATCH
        stream = None

        def next_page() -> list[tuple[str, int]]:
            nonlocal stream
            # A listing that has failed would seem to be at its end, so it is kept only after a success.
            listing = stream or obstore.list(self._store(), directory, offset=after, chunk_size=page_size)
            stream = None
            objects = next(listing, [])
            stream = listing
            return sorted((metadata["path"], metadata["size"]) for metadata in objects)

        while page := self._request(f"list {directory}", next_page):
            after, _ = page[-1]
            yield page
            if len(page) < page_size:
                return

    def _exists(self) -> bool:
        with interrupts.suppress(exceptions.BaseError, OSError):
            self._store()
        return self._directory is not None

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects, if they exist."""
        request_bytes = sum(len(self.url) + len(name) for name in names)

        def delete() -> None:
            with suppress(FileNotFoundError, exceptions.NotFoundError):
                obstore.delete(self._store(upload_bytes=request_bytes), names)

        for name in names:
            self._refuse_links(name)
        self._request(f"delete {names[0]}", delete)


def _interruptibly[T](call: Callable[[], T]) -> T:
    """Return `call()`, but let Ctrl-C end the wait. Python handles no signal while its main thread is in obstore."""
    if threading.current_thread() is not threading.main_thread():
        return call()

    outcome = Future[T]()

    def run() -> None:
        try:
            outcome.set_result(call())
        except BaseException as error:  # noqa: BLE001  (the caller raises it)
            outcome.set_exception(error)

    threading.Thread(target=run, name="kafkalite-upload", daemon=True).start()
    return outcome.result()


def _flush(root: Path, name: str) -> None:
    """Flush a local object and its directories, which obstore does not do."""
    with disk.opened(root / name, write=True) as fd, disk.translated(f"cannot flush {root / name}"):
        disk.flush(fd)
        for directory in Path(name).parents:
            disk.flush_directory(root / directory)


def _check_url(url: str) -> None:
    """Refuse a URL that is not supported. It is not quoted, because it may contain a secret."""
    scheme, separator, rest = url.partition("://") if isinstance(url, str) else ("", "", "")
    if not separator or scheme not in (*PROVIDERS, "file"):
        raise ConfigError(
            "a backup URL must begin with s3://, gs://, az://, abfs:// or file://, as in 's3://bucket/shop'. Set the "
            "address of an S3-compatible server in AWS_ENDPOINT_URL"
        )

    # In Azure's abfs://CONTAINER@ACCOUNT, the part before the @ is not a login.
    is_container = scheme.startswith("abfs") and ":" not in rest
    has_login = "@" in rest and scheme != "file" and not is_container
    if "?" in rest or "#" in rest or has_login:
        raise ConfigError(
            "a backup URL cannot have credentials or parameters: set them in the environment, such as in "
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )
    if scheme == "file" and (urlsplit(url).netloc or not rest.strip("/")):
        raise ConfigError("a file:// URL needs the absolute path of a directory, as in 'file:///mnt/backups/shop'")
