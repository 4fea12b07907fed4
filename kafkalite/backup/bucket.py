"""Bucket: numbered objects under a URL. The only module that uses obstore, and the only one that sees credentials.

obstore's errors quote requests and responses, which can contain a signature or a token. So they are never chained, and
only a sanitized summary is passed on.
"""

import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit
from urllib.request import url2pathname

from kafkalite.config import GIB, MIB
from kafkalite.errors import AuthenticationError, BackupError, ConfigError, CorruptRecordError
from kafkalite.runtime import interrupts
from kafkalite.runtime.extras import Extra
from kafkalite.system import disk, permissions
from kafkalite.system.access import FileAccess

with Extra("Continuous backup", "backup", error=ModuleNotFoundError):
    import obstore
    from obstore import exceptions
    from obstore.store import LocalStore, from_url

T = TypeVar("T")

PROVIDERS: Final = {"s3": "AWS", "gs": "GOOGLE", "az": "AZURE", "abfs": "AZURE", "abfss": "AZURE"}
"""For each scheme, the prefix of its environment variables."""
CLIENT_OPTIONS: Final = ("allow_http", "timeout", "connect_timeout", "proxy_url", "proxy_excludes")
RETRIES: Final = 2
"""Retries of one request. The uploader retries for as long as it runs."""
REQUEST_TIMEOUT: Final = timedelta(seconds=120)
BATCH: Final = 1000
"""Objects that one request lists or deletes."""
MAX_OBJECT_BYTES: Final = GIB + 64 * MIB
"""Compressed or not: the largest commit, after the journal bytes of an ordinary object."""
MAX_NUMBER: Final = 9 * 10**15
"""Names with higher numbers are foreign."""
CONDITIONAL: Final = "conditional"
_SECRET_VARIABLE: Final = re.compile(
    r"(AWS|AZURE|GOOGLE|IDENTITY)_.*(KEY|SECRET|TOKEN|PASSWORD|HEADER).*", re.IGNORECASE
)
_CAUSE: Final = re.compile(r"(ConnectionRefused|ConnectionReset|TimedOut|InvalidCertificate|dns error)")
_DENIED: Final = re.compile(r"status code: 40[13]\b")


def name_of(directory: str, number: int) -> str:
    """Return an object's name. Names sort like their numbers."""
    return f"{directory}/{number:016d}"


def is_number(part: str) -> bool:
    """Return whether a part of a name is a number as `name_of` writes it."""
    return re.fullmatch(r"[0-9]{16}", part) is not None and int(part) <= MAX_NUMBER


class Bucket:
    """The objects under one URL. Requests raise `BackupError` or `AuthenticationError`."""

    def __init__(self, url: str, store_access: Callable[[], FileAccess] | None = None) -> None:
        """New `file://` objects get the permissions of `store_access`, or else those that an uploader has given."""
        _check_url(url)
        self._store_access = store_access
        self.url = url.rstrip("/")
        self._is_local = url.startswith("file:")
        self._opened: Any = None
        """obstore's store. For `file://` it is opened on first use, because the directory may not exist yet."""
        self._is_checked = False
        if self._is_local:
            return

        _check_environment(PROVIDERS[url.partition(":")[0]])
        try:
            retry: Any = {"max_retries": RETRIES, "retry_timeout": REQUEST_TIMEOUT}
            self._opened = from_url(self.url, client_options=_client_options(url), retry_config=retry)
        except (exceptions.BaseError, ValueError) as error:
            problem = sanitized(str(error))
        else:
            return
        # This is raised outside the `except` block, so that obstore's error does not become its context.
        raise ConfigError(
            f"cannot use {self.url}: {problem}: check the URL and the storage provider's environment variables"
        )

    def _store(self, *, create: bool = False) -> Any:
        if self._opened is None:
            root = Path(url2pathname(urlsplit(self.url).path)).resolve()
            if create:
                disk.make_directory(root.resolve(), 0o700)
                disk.flush_directory(root.parent)
            self._opened = LocalStore(root, automatic_cleanup=True)
        return self._opened

    def _refuse_links(self, name: str) -> None:
        """Refuse symbolic links inside a `file://` directory, which obstore would follow. The root may be a link."""
        if self._is_local:
            root = Path(url2pathname(urlsplit(self.url).path))
            disk.refuse_links(root / name, *(root / directory for directory in Path(name).parents[:-1]))

    def _request(self, what: str, call: Callable[[], T]) -> T:
        """Return the result of a call of obstore, and translate its errors. `what` names the action, as in `get NAME`.

        A fault point is a place at which tests can inject a failure.
        """
        disk.fault_point(f"bucket {what}")
        try:
            result = call()
        except (exceptions.BaseError, OSError, ValueError) as error:
            interrupts.reraise()
            has_denial_type = isinstance(error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError)
            is_denied = has_denial_type or _DENIED.search(str(error)) is not None
            problem = sanitized(str(error))
        except BaseException as error:
            # A panic of obstore's Rust code is recognized by name, because its class cannot be imported.
            if type(error).__name__ != "PanicException":
                raise
            raise ConfigError(
                f"{self.url} cannot be used to {what}: check the storage provider's environment variables"
            ) from None
        else:
            disk.fault_point(f"bucket answered {what}")
            return result

        # These are raised outside the `except` block, so that obstore's error does not become their context.
        if is_denied:
            raise AuthenticationError(
                f"{self.url} refused to {what}: {problem}: check the credentials in the environment, and that they may "
                "list, read, write and delete objects"
            )
        raise BackupError(f"{self.url} failed to {what}: {problem}: check that the bucket exists and is reachable")

    def create(self, name: str, data: bytes) -> bool:
        """Store an object durably, unless its name is taken; return whether it was stored."""

        def put() -> bool:
            try:
                obstore.put(self._store(), name, data, mode="create", use_multipart=False)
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
        is_stored = self._request(f"put {name}", put_file if self._is_local else put)
        if self._is_local:
            _flush(Path(self._store().prefix), name)
        return is_stored

    def _file_access(self, root: Path) -> FileAccess:
        if self._store_access is not None:
            return self._store_access()
        # A restore has no store to ask. Every uploader writes this object first.
        first_object = root / CONDITIONAL
        return disk.access_of(first_object if first_object.exists() else root)

    def check_conditional_writes(self) -> None:
        """Raise `ConfigError` if the server overwrites an object that `create` must keep. One success is enough."""
        if self._is_checked:
            return
        if self.create(CONDITIONAL, b"first") and self.create(CONDITIONAL, b"second"):
            raise ConfigError(
                f"{self.url} ignores conditional writes (If-None-Match), so uploaders could overwrite each other's "
                "objects: upgrade its server, or use another one"
            )
        self._is_checked = True

    def get(self, name: str) -> bytes | None:
        """Return an object's bytes; None if there is no such object. Raises `CorruptRecordError` if it is huge."""

        def get() -> bytes | None:
            with suppress(FileNotFoundError, exceptions.NotFoundError):
                response = obstore.get(self._store(), name)
                size = response.meta["size"]
                if size > MAX_OBJECT_BYTES:
                    raise CorruptRecordError(f"{self.url}/{name} has {size} bytes, more than an uploader writes")
                return response.bytes().to_bytes()
            return None

        self._refuse_links(name)
        return self._request(f"get {name}", get)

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
        stream = obstore.list(self._store(), directory, offset=after, chunk_size=page_size)
        while page := self._request(f"list {directory}", lambda: next(stream, None)):
            yield sorted((metadata["path"], metadata["size"]) for metadata in page)
            if len(page) < page_size:
                return

    def _exists(self) -> bool:
        with interrupts.suppress(exceptions.BaseError, OSError):
            self._store()
        return self._opened is not None

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects, if they exist."""

        def delete() -> None:
            with suppress(FileNotFoundError, exceptions.NotFoundError):
                obstore.delete(self._store(), names)

        for name in names:
            self._refuse_links(name)
        self._request(f"delete {names[0]}", delete)


def _check_environment(provider: str) -> None:
    """Refuse the values at which obstore panics. They are not quoted, because they may be secrets."""
    for name, value in os.environ.items():
        if not name.startswith(f"{provider}_") or not value:
            continue
        if re.search(r"_ENDPOINT(_URL(_S3)?)?$", name) and not re.fullmatch(r"https?://\S+", value):
            raise ConfigError(f"{name} is not a URL: it must begin with https:// or http://, and have no spaces")
        if re.search(r"_(KEY_ID|ACCESS_KEY|TOKEN|REGION|ACCOUNT_NAME)$", name) and not value.isprintable():
            raise ConfigError(f"{name} contains a line break or another control character: remove it")


def _client_options(url: str) -> Any:
    """Return the HTTP options: once it is given any, obstore ignores variables such as AWS_ALLOW_HTTP."""
    prefix = PROVIDERS[url.partition(":")[0]]
    options: dict[str, Any] = {"timeout": REQUEST_TIMEOUT}
    for name in CLIENT_OPTIONS:
        if value := os.environ.get(f"{prefix}_{name.upper()}"):
            options[name] = value
    return options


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


def sanitized(text: str) -> str:
    """Return the summary of an obstore error, without the response's body, parameters of URLs, and known secrets."""
    for name, value in os.environ.items():
        if len(value) > 3 and _SECRET_VARIABLE.fullmatch(name):
            text = text.replace(value, "***")
    code = re.search(r"<Code>(\w+)</Code>", text) or _CAUSE.search(text)
    summary = re.split(r"\n|<|\{", text, maxsplit=1)[0]
    summary = re.sub(r"\?\S*|(?<=://)[^/\s]*@", "", summary).strip(" :\ufeff")
    if summary.endswith("builder error"):
        summary += " (an http:// endpoint needs AWS_ALLOW_HTTP=true)"
    return f"{summary} ({code[1]})" if code else summary
