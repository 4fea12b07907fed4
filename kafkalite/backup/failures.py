"""What a failed request to a bucket means: which error to raise, and whether to try again.

obstore has few error types, so the HTTP status and the server's error code are taken from the text. That text quotes
requests and responses, which can contain a signature or a token. So only a sanitized summary is passed on.
"""

import os
import re
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final, Self

from kafkalite.errors import AuthenticationError, BackupError, StoreLocationError, StorePermissionError, UsageError

_SECRET_VARIABLE: Final = re.compile(
    r"(AWS|AZURE|GOOGLE|IDENTITY)_.*(KEY|SECRET|TOKEN|PASSWORD|HEADER).*", re.IGNORECASE
)
_STATUS: Final = re.compile(r"status code: (\d{3})\b")
_CODE: Final = re.compile(r"<Code>(\w+)</Code>")
_CAUSE: Final = re.compile(r"(ConnectionRefused|ConnectionReset|TimedOut|InvalidCertificate|dns error)")

# S3 sends these codes with the status 400.
_BAD_TOKEN_CODES: Final = ("ExpiredToken", "InvalidToken", "TokenRefreshRequired")
_WRONG_REGION_CODES: Final = ("AuthorizationHeaderMalformed", "IllegalLocationConstraintException", "InvalidRegion")
_INTERRUPTED_CODES: Final = ("RequestTimeout", "IncompleteBody")

_MISSING_BUCKET_CODES: Final = ("NoSuchBucket", "ContainerNotFound")
_BUSY_STATUSES: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.CONFLICT, HTTPStatus.TOO_MANY_REQUESTS)
_UNUSABLE: Final = re.compile(
    r"builder error|InvalidCertificate"
    r"|Permission denied|Operation not (permitted|supported)|Read-only file system|Not a directory"
)
"""Problems of the endpoint, or of a `file://` directory, that waiting does not solve."""


class RejectedError(BackupError):
    """The request cannot succeed until the URL, the environment or the bucket is changed."""


class UnsupportedRequestError(RejectedError):
    """The server, or obstore with its current settings, does not implement the request."""


@dataclass(frozen=True)
class Failure:
    """A failed request, without its secrets."""

    summary: str
    status: int | None
    """The HTTP status, if the server has sent one."""
    code: str
    """The server's error code, such as "NoSuchBucket", or empty."""
    is_unusable: bool
    """Whether the endpoint or the directory cannot be used at all."""

    @classmethod
    def of(cls, error: Exception) -> Self:
        """Describe an error of obstore."""
        text = str(error)
        code = match[1] if (match := _CODE.search(text)) else ""
        status = int(match[1]) if (match := _STATUS.search(text)) else None
        if isinstance(error, NotImplementedError):
            status = HTTPStatus.NOT_IMPLEMENTED
        elif "redirect without LOCATION" in text:
            status = HTTPStatus.MOVED_PERMANENTLY

        summary = sanitized(text)
        is_bad_directory = isinstance(error, StoreLocationError | StorePermissionError | UsageError)
        return cls(summary, status, code, is_bad_directory or _UNUSABLE.search(summary) is not None)

    @property
    def is_missing_bucket(self) -> bool:
        """Whether the bucket does not exist, as opposed to an object in it."""
        return self.code in _MISSING_BUCKET_CODES

    @property
    def is_permanent(self) -> bool:
        """Whether the same request would fail again."""
        if self.status is None:
            return self.is_unusable
        if self.status in _BUSY_STATUSES or self.code in _INTERRUPTED_CODES:
            return False
        return self.status < HTTPStatus.INTERNAL_SERVER_ERROR or self.status == HTTPStatus.NOT_IMPLEMENTED

    def error(self, url: str, what: str) -> AuthenticationError | BackupError:
        """Return the error for the user. `what` names the request, as in `get NAME`."""
        refused = f"{url} refused to {what}: {self.summary}"
        failed = f"{url} failed to {what}: {self.summary}"
        if self.code in _BAD_TOKEN_CODES:
            return AuthenticationError(f"{refused}: renew the session token and the credentials in the environment")
        if self.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            return AuthenticationError(
                f"{refused}: check the credentials in the environment, and that they may list, read, write and delete "
                "objects"
            )

        if self.is_missing_bucket:
            return RejectedError(f"{failed}: the bucket does not exist: create it, or correct the URL")
        if self.status == HTTPStatus.MOVED_PERMANENTLY or self.code in _WRONG_REGION_CODES:
            return RejectedError(f"{failed}: set AWS_REGION to the region of the bucket")
        if self.status == HTTPStatus.NOT_IMPLEMENTED or self.code == "NotImplemented":
            return UnsupportedRequestError(f"{failed}: upgrade its server, or use another one")
        if self.is_permanent:
            return RejectedError(f"{failed}: check the URL, and the settings of the bucket and in the environment")
        return BackupError(f"{failed}: check that the bucket exists and is reachable")


def sanitized(text: str) -> str:
    """Return the summary of an obstore error, without the response's body, parameters of URLs, and known secrets."""
    for name, value in os.environ.items():
        if len(value) > 3 and _SECRET_VARIABLE.fullmatch(name):
            text = text.replace(value, "***")
    code = _CODE.search(text) or _CAUSE.search(text)
    summary = re.split(r"\n|<|\{", text, maxsplit=1)[0]
    summary = re.sub(r"\?\S*|(?<=://)[^/\s]*@", "", summary).strip(" :\ufeff")
    if summary.endswith("builder error"):
        summary += " (an http:// endpoint needs AWS_ALLOW_HTTP=true)"
    return f"{summary} ({code[1]})" if code else summary
