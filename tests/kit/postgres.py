"""PostgreSQL for tests: a server on loopback with logical replication, stopped when the block is left.

It refuses to run as root, so root starts it as the user `postgres`. Needs Debian's postgresql, or `initdb` and
`postgres` on the path.
"""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kafkalite.system.platform import native
from tests.kit.apache_kafka import running
from tests.kit.ports import reserve_port

DEBIAN = Path("/usr/lib/postgresql")


@contextmanager
def postgres(directory: Path) -> Iterator[str]:
    """The URL of an empty database. The server keeps its files in a directory that its user can reach."""
    data, port, as_user = directory / "postgres", reserve_port(), []
    data.mkdir(mode=0o700)
    if native.user_id() == 0:
        shutil.chown(data, "postgres", "postgres")
        as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
    subprocess.run([*as_user, _program("initdb"), "-A", "trust", "-U", "tester", "-D", data], check=True, cwd="/")
    options = ["wal_level=logical", "listen_addresses=127.0.0.1", "unix_socket_directories=", f"port={port}"]
    command = [*as_user, _program("postgres"), "-D", str(data), *(f"--{option}" for option in options)]
    with running(command, port, directory / "postgres.log"):
        is_ready = [_program("pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(port)]
        while subprocess.run(is_ready, check=False).returncode == 1:  # it listens, but is still starting
            time.sleep(0.05)
        yield f"postgresql://tester@127.0.0.1:{port}/postgres"


def _program(name: str) -> str:
    """The path of one of PostgreSQL's programs, which Debian keeps apart."""
    return shutil.which(name) or str(max(DEBIAN.glob(f"*/bin/{name}")))
