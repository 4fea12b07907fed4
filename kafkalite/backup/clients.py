"""obstore's HTTP clients for a remote bucket: their settings from the environment, and their time limits.

obstore's `timeout` covers a whole transfer, so any value of it fails on some link, and it is not used. Its
`read_timeout` limits the silence while a response arrives, but starts with the request, so it covers a whole upload.
Both belong to a client and not to a request. So there is a client for reading, and one for each range of upload sizes.
"""

import os
import re
from datetime import timedelta
from typing import Any, Final

from obstore import exceptions
from obstore.store import from_url

from kafkalite.backup.failures import sanitized
from kafkalite.config import KIB
from kafkalite.errors import ConfigError

PROVIDERS: Final = {"s3": "AWS", "gs": "GOOGLE", "az": "AZURE", "abfs": "AZURE", "abfss": "AZURE"}
"""For each scheme, the prefix of its environment variables."""
SILENCE_SECONDS: Final = 30
MIN_UPLOAD_BYTES_PER_SECOND: Final = 10_000
"""What a link of 100 kbit/s carries, with a fifth left for the overhead of TCP and TLS."""
UPLOAD_SIZES: Final = tuple(320 * KIB << doublings for doublings in range(13))
"""The largest upload of each client. The last one exceeds `bucket.MAX_OBJECT_BYTES`."""
QUICK_RETRIES: Final = 2
"""obstore's own retries of a request, within a second. The uploader and a restore then retry for longer."""
_NO_TIMEOUT: Final = timedelta(days=365)
"""obstore cannot turn its `timeout` off."""

# Of the variables that obstore reads, these make it panic if they are malformed. Other services have similar names.
_ENDPOINTS: Final = {
    "AWS": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
    "AZURE": ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
    "GOOGLE": ("GOOGLE_BASE_URL",),
}
"""The variables with the server's address. The first one that is set counts."""
_CREDENTIAL_ENDPOINT: Final = re.compile(r"AWS_METADATA_ENDPOINT|AZURE_(MSI|IDENTITY)_ENDPOINT")
_HEADER_VALUE: Final = re.compile(
    r"AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|(SESSION_)?TOKEN|(DEFAULT_)?REGION)"
    r"|AZURE_STORAGE_(ACCOUNT_NAME|ACCESS_KEY|(SAS_)?TOKEN)"
    r"|GOOGLE_BEARER_TOKEN"
)
_DURATION: Final = re.compile(r"(\d+(\.\d+)? ?[a-z]+ ?)+")


class Clients:
    """The clients of one URL. Creating them makes no request. Raises `ConfigError`.

    They are all created at once, because obstore reads the environment for each, and it may later name another server.
    """

    def __init__(self, url: str) -> None:
        self._url = url
        self._provider = PROVIDERS[url.partition(":")[0]]
        _check_environment(self._provider)

        self.reading = self._create(0)
        self._uploading = {size: self._create(size) for size in UPLOAD_SIZES}

    def uploading(self, size: int) -> Any:
        """Return the client for a request with a body of `size` bytes."""
        sufficient_sizes = (max_size for max_size in UPLOAD_SIZES if size <= max_size)
        return self._uploading[next(sufficient_sizes, UPLOAD_SIZES[-1])]

    def _create(self, upload_bytes: int) -> Any:
        upload_seconds = upload_bytes // MIN_UPLOAD_BYTES_PER_SECOND
        options = self._options(upload_seconds)
        retry: Any = {
            "max_retries": QUICK_RETRIES,
            "retry_timeout": timedelta(seconds=SILENCE_SECONDS + upload_seconds),
        }
        try:
            return from_url(self._url, config=self._config(), client_options=options, retry_config=retry)
        except (exceptions.BaseError, ValueError) as error:
            problem = sanitized(str(error))
        # This is raised outside the `except` block, so that obstore's error does not become its context.
        raise ConfigError(
            f"cannot use {self._url}: {problem}: check the URL and the storage provider's environment variables"
        )

    def _config(self) -> Any:
        """Choose the endpoint. Of two variables for it, obstore would take whichever is later in the environment."""
        name = _endpoint_variable(self._provider)
        if name is None or self._provider == "GOOGLE":
            return None
        return {"endpoint": os.environ[name]}

    def _options(self, upload_seconds: int) -> Any:
        """Return the HTTP options: once it is given any, obstore ignores variables such as AWS_ALLOW_HTTP."""
        silence = self._duration("READ_TIMEOUT") or self._duration("TIMEOUT") or f"{SILENCE_SECONDS}s"
        options: dict[str, Any] = {
            "timeout": _NO_TIMEOUT,
            "connect_timeout": self._duration("CONNECT_TIMEOUT") or silence,
            "read_timeout": f"{silence} {upload_seconds}s",  # obstore adds up the parts of a duration.
        }
        for name in ("allow_http", "proxy_url", "proxy_excludes"):
            if value := os.environ.get(f"{self._provider}_{name.upper()}"):
                options[name] = value
        return options

    def _duration(self, name: str) -> str | None:
        """Return a variable such as AWS_TIMEOUT. A value without a unit is meant for another program."""
        value = os.environ.get(f"{self._provider}_{name}", "")
        return value if _DURATION.fullmatch(value) else None


def _endpoint_variable(provider: str) -> str | None:
    return next((name for name in _ENDPOINTS[provider] if os.environ.get(name)), None)


def _check_environment(provider: str) -> None:
    """Refuse the values at which obstore panics. They are not quoted, because they may be secrets."""
    endpoint_variable = _endpoint_variable(provider)
    for name, value in os.environ.items():
        if not name.startswith(f"{provider}_") or not value:
            continue
        is_endpoint = name == endpoint_variable or _CREDENTIAL_ENDPOINT.fullmatch(name)
        if is_endpoint and not re.fullmatch(r"https?://\S+", value):
            raise ConfigError(f"{name} is not a URL: it must begin with https:// or http://, and have no spaces")
        if _HEADER_VALUE.fullmatch(name) and not value.isprintable():
            raise ConfigError(f"{name} contains a line break or another control character: remove it")
