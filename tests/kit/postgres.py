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
STILL_STARTING = 1
"""The exit status of `pg_isready` for a server that listens, but rejects connections."""


@contextmanager
def postgres(directory: Path) -> Iterator[str]:
    """Yield the URL of an empty database. The server's user must be able to reach `directory`."""
    data = directory / "postgres"
    port = reserve_port()
    data.mkdir(mode=0o700)
    as_user = []
    if native.user_id() == 0:
        shutil.chown(data, "postgres", "postgres")
        as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
    subprocess.run([*as_user, _program("initdb"), "-A", "trust", "-U", "tester", "-D", data], check=True, cwd="/")

    options = ["wal_level=logical", "listen_addresses=127.0.0.1", "unix_socket_directories=", f"port={port}"]
    command = [*as_user, _program("postgres"), "-D", str(data), *(f"--{option}" for option in options)]
    with running(command, port, directory / "postgres.log"):
        probe_command = [_program("pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(port)]
        while subprocess.run(probe_command, check=False).returncode == STILL_STARTING:
            time.sleep(0.05)
        yield f"postgresql://tester@127.0.0.1:{port}/postgres"


def _program(name: str) -> str:
    """Return the path of one of PostgreSQL's programs. Debian installs most of them outside PATH."""
    return shutil.which(name) or str(max(DEBIAN.glob(f"*/bin/{name}")))
