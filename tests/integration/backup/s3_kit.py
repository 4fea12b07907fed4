"""An S3 server in this process, whose errors a test chooses. It has one bucket, and ignores `Range` and signatures."""

import contextlib
import http.server
from collections.abc import Callable
from urllib.parse import parse_qsl, unquote, urlsplit

BUCKET = "backups"
URL = f"s3://{BUCKET}/shop"
PAGE_KEYS = 1000

Refusal = tuple[int, str]
"""An HTTP status and S3's error code."""


class FakeS3(http.server.ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects: dict[str, bytes] = {}
        self.refuse: Callable[[str, str], Refusal | None] = lambda _method, _target: None
        """Called with the method and the decoded path and query of each request."""
        self.ignores_conditions = False

    def respond(self, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        url = urlsplit(target)
        bucket, _, key = unquote(url.path).lstrip("/").partition("/")
        if refusal := self.refuse(method, unquote(target)):
            return _error(*refusal)
        if bucket != BUCKET:
            return _error(404, "NoSuchBucket")

        if method == "PUT":
            if key in self.objects and not self.ignores_conditions:
                return _error(412, "PreconditionFailed")
            self.objects[key] = body
            return 200, b""
        if key:
            return (200, self.objects[key]) if key in self.objects else _error(404, "NoSuchKey")
        return 200, self._listing(dict(parse_qsl(url.query)))

    def _listing(self, query: dict[str, str]) -> bytes:
        after = query.get("continuation-token") or query.get("start-after", "")
        keys = [key for key in sorted(self.objects) if key.startswith(query["prefix"]) and key > after]
        elements = [
            f"<Contents><Key>{key}</Key><Size>{len(self.objects[key])}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for key in keys[:PAGE_KEYS]
        ]
        if len(keys) > PAGE_KEYS:
            elements.append(f"<NextContinuationToken>{keys[PAGE_KEYS - 1]}</NextContinuationToken>")
        return f"<ListBucketResult>{''.join(elements)}</ListBucketResult>".encode()


def _error(status: int, code: str) -> tuple[int, bytes]:
    return status, f"<Error><Code>{code}</Code></Error>".encode()


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: FakeS3

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        size = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(size)
        if len(body) < size:
            raise ConnectionError

        status, content = self.server.respond(self.command, self.path, body)
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        self.end_headers()
        self.wfile.write(content)

    def do_PUT(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass
