"""A program whose processes send their names, and never close a producer. Arguments: a store, a start method."""

import multiprocessing
import sys
import threading
from concurrent.futures import ProcessPoolExecutor
from typing import Any

NEVER_MS = 3_600_000


def connect(location: str) -> Any:
    import kafkalite  # The first child imports it before its parent does.

    return kafkalite.connect(location)


def send(store: Any, name: bytes) -> None:
    store.producer(linger_ms=NEVER_MS).send("t", name)


def connect_and_send(location: str) -> None:
    send(connect(location), b"own store")


def send_in_late_thread(store: Any) -> None:
    def send_late() -> None:
        threading.main_thread().join()
        producer.send("t", b"late thread")

    producer = store.producer(linger_ms=NEVER_MS)
    producer.send("t", b"main thread")
    threading.Thread(target=send_late).start()


def main(location: str, method: str) -> None:
    context: Any = multiprocessing.get_context(method)

    def run(function: Any, *arguments: object) -> None:
        child = context.Process(target=function, args=arguments)
        child.start()
        child.join()

    run(connect_and_send, location)

    store = connect(location)
    producer = store.producer(linger_ms=NEVER_MS)
    producer.send("t", b"parent")
    run(send_in_late_thread, store)
    if method == "fork":
        run(producer.send, "t", b"inherited producer")

    with ProcessPoolExecutor(1, context, send, (store, b"executor")) as executor:
        executor.submit(int).result()
    with context.Pool(1) as pool:
        pool.apply(send, (store, b"pool"))
        pool.close()
        pool.join()


if __name__ == "__main__":
    main(*sys.argv[1:])
