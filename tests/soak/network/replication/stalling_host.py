"""`kafkalite cluster run` with short timeouts, whose disk and bucket stall while a file exists.

`python -m tests.soak.network.replication.stalling_host PREFIX ARGUMENTS`. The files are PREFIX.disk and PREFIX.bucket.
"""

import contextlib
import sys
import threading
import time
from pathlib import Path
from typing import Any

import obstore

from kafkalite.__main__ import main
from kafkalite.network.replication import leader, node, watchdog
from kafkalite.system import disk

TIMEOUTS = {
    leader: {"REPLICA_TIMEOUT": 0.8, "CONFIRM_TIMEOUT": 3.0, "HEARTBEAT_SECONDS": 0.1},
    node: {"LEADER_TIMEOUT": 1.2, "TAKEOVER_BACKOFF": 3.6},
    watchdog: {"CHECK_SECONDS": 0.2, "STALL_SECONDS": 1.5},
}
PUT_TIMEOUT_S = 0.3


def wait_while(flag: Path) -> None:
    while flag.exists():
        time.sleep(0.02)


def install(prefix: str) -> None:
    disk_flag = Path(f"{prefix}.disk")
    bucket_flag = Path(f"{prefix}.bucket")
    put = obstore.put

    def put_late(*arguments: Any, **named: Any) -> None:
        wait_while(bucket_flag)
        with contextlib.suppress(Exception):
            put(*arguments, **named)

    def stalling_put(*arguments: Any, **named: Any) -> Any:
        """Time out, and store the object later anyway."""
        if not bucket_flag.exists():
            return put(*arguments, **named)
        threading.Thread(target=put_late, args=arguments, kwargs=named, daemon=True).start()
        time.sleep(PUT_TIMEOUT_S)
        raise TimeoutError("the request timed out")

    for module, values in TIMEOUTS.items():
        assert values.keys() <= vars(module).keys()
        vars(module).update(values)
    vars(obstore)["put"] = stalling_put
    disk.on_fault_point = lambda step: None if step.startswith("bucket") else wait_while(disk_flag)


if __name__ == "__main__":
    install(sys.argv.pop(1))
    main()
