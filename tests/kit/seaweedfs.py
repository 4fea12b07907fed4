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
    ports = {}
    for service in SERVICES:
        ports[f"{service}.port"] = reserve_port()
        ports[f"{service}.port.grpc"] = reserve_port()
    master_address = f"127.0.0.1:{ports['master.port']}.{ports['master.port.grpc']}"

    variables = {
        "AWS_ACCESS_KEY_ID": "kafkalite-key",
        "AWS_SECRET_ACCESS_KEY": "kafkalite-secret",
        "AWS_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{ports['s3.port']}",
        "AWS_ALLOW_HTTP": "true",
    }
    command = [
        "weed",
        "server",
        f"-dir={directory}",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
        "-s3",
        "-s3.port.iceberg=0",
        "-volume.max=200",
        "-master.volumeSizeLimitMB=1024",
        "-master.telemetry=false",
        *(f"-{option}={port}" for option, port in ports.items()),
    ]

    directory.mkdir(parents=True, exist_ok=True)
    with (
        mock.patch.dict(os.environ, variables),
        (directory / "log").open("wb") as log,
        subprocess.Popen(command, stdout=log, stderr=log, cwd=directory) as server,
    ):
        try:
            deadline = time.monotonic() + STARTUP_S
            while not _try_create_bucket(master_address):
                assert server.poll() is None, (directory / "log").read_text()[-2000:]
                assert time.monotonic() < deadline, "SeaweedFS does not start"
                time.sleep(0.5)
            yield
        finally:
            server.kill()


def _try_create_bucket(master_address: str) -> bool:
    """Ask the server to create `BUCKET`, and return whether an object can be written to it."""
    command = ["weed", "shell", f"-master={master_address}"]
    script = f"s3.bucket.create -name {BUCKET.removeprefix('s3://')}\n".encode()
    with contextlib.suppress(subprocess.TimeoutExpired, KafkaliteError):
        subprocess.run(command, input=script, capture_output=True, timeout=10, check=False)
        Bucket(BUCKET).create("ready", b"ready")
        return True
    return False
