"""The application that test_in_a_container.py runs. Its working directory is the volume, or STORE names the store."""

import os
import subprocess
import sys
import threading
import time
from typing import Any

import kafkalite
from kafkalite import workers
from kafkalite.tasks import Tasks

app = Tasks(os.environ.get("STORE", "shop.klite"))


def leave_orphans(_record: object = None) -> None:
    """Start processes that outlive their parent, and wait until not even their zombies exist."""
    pids = subprocess.check_output(["sh", "-c", "for n in 1 2 3; do sleep 0.1 & echo $!; done"]).split()
    for pid in pids:
        while exists(int(pid)):
            time.sleep(0.02)
    print("reaped", flush=True)


def exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@app.task()
def orphan_task() -> None:
    leave_orphans()


@app.task()
def add(left: int, right: int) -> int:
    return left + right


def run_tasks() -> None:
    result = add.enqueue(1, 2)
    app.run(workers=2, burst=True)
    print(result.get(timeout=0))


def run_beside_own_children() -> None:
    """Print the exit statuses of children that were zombies while the pool reaped orphans."""
    if sys.platform != "win32":
        has_ended = threading.Event()
        children: list[Any] = []

        def spawn(status: int) -> int:
            return os.posix_spawn("/bin/sh", ["sh", "-c", f"exit {status}"], {})

        def print_status(pid: int) -> None:
            has_ended.wait()
            _, status = os.waitpid(pid, 0)
            print(os.waitstatus_to_exitcode(status))

        def start_children(_status: object) -> None:
            if not children:
                children.append(subprocess.Popen(["sh", "-c", "exit 5"]))
                thread.start()

        thread = threading.Thread(target=lambda: print_status(spawn(3)))
        earlier_child = spawn(4)
        with kafkalite.connect("shop.klite") as store:
            orders = store.topic("orders")
            orders.append(b"tea")
            workers.run(store.consumer_group("billing", [orders]), leave_orphans, until="end", watch=start_children)

        has_ended.set()
        thread.join()
        print_status(earlier_child)
        print(children[0].wait())
