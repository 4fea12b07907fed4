"""A real S3 server: SeaweedFS from conda-forge, with `weed` on the PATH."""

import contextlib
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from kafkalite.backup.bucket import Bucket
from kafkalite.errors import KafkaliteError
from tests.kit.ports import reserve_port

BUCKET = "s3://shop"
STARTUP_S = 120
SERVICES = ("master", "volume", "filer", "s3")


@contextlib.contextmanager
def seaweedfs(directory: Path) -> Iterator[None]:
    """Run a server with an empty `BUCKET`. Its address and credentials are in the environment meanwhile."""
    names = [f"{service}.port{kind}" for service in SERVICES for kind in ("", ".grpc")]
    ports = {name: reserve_port() for name in names}
    variables = {
        "AWS_ACCESS_KEY_ID": "kafkalite-key", "AWS_SECRET_ACCESS_KEY": "kafkalite-secret", "AWS_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{ports['s3.port']}", "AWS_ALLOW_HTTP": "true",
    }  # fmt: skip
    command = [
        "weed", "server", f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", "-s3.port.iceberg=0",
        "-volume.max=200", "-master.volumeSizeLimitMB=1024", "-master.telemetry=false",
        *(f"-{one}={ports[one]}" for one in names),
    ]  # fmt: skip
    directory.mkdir(parents=True, exist_ok=True)
    with (
        mock.patch.dict(os.environ, variables),
        (directory / "log").open("wb") as log,
        subprocess.Popen(command, stdout=log, stderr=log, cwd=directory) as server,
    ):
        try:
            end = time.monotonic() + STARTUP_S
            while not _has_bucket(f"127.0.0.1:{ports['master.port']}.{ports['master.port.grpc']}"):
                assert server.poll() is None, (directory / "log").read_text()[-2000:]
                assert time.monotonic() < end, "SeaweedFS does not start"
                time.sleep(0.5)
            yield
        finally:
            server.kill()


def _has_bucket(master: str) -> bool:
    with contextlib.suppress(subprocess.TimeoutExpired, KafkaliteError):
        script = f"s3.bucket.create -name {BUCKET.removeprefix('s3://')}\n".encode()
        subprocess.run(
            ["weed", "shell", f"-master={master}"], input=script, capture_output=True, timeout=10, check=False
        )
        Bucket(BUCKET).create("ready", b"ready")
        return True
    return False
