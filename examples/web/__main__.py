"""Start the broker, the web process and the workers: `python -m examples.web`, from the root of a checkout."""

import argparse
import signal
import subprocess
import sys

import kafkalite


def start(module: str, *arguments: object) -> subprocess.Popen[bytes]:
    """Start a child in its own process group, so that Ctrl-C reaches only this process, which stops it."""
    return subprocess.Popen([sys.executable, "-m", f"examples.web.{module}", *map(str, arguments)], process_group=0)


def main() -> None:
    """Run until Ctrl-C, or until the web process exits."""
    parser = argparse.ArgumentParser(prog="python -m examples.web", description=__doc__)
    parser.add_argument("--store", default="shop.klite", help="path of the store (default: %(default)s)")
    parser.add_argument("--port", type=int, default=8000, help="web server port (default: %(default)s)")
    parser.add_argument("--broker-port", type=int, default=9092, help="broker port (default: %(default)s)")
    parser.add_argument("--workers", type=int, default=2, help="number of workers (default: %(default)s)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with kafkalite.connect(options.store) as store:
        store.topic("orders", partitions=4)
        store.topic("parcels")
        with kafkalite.serve(store, port=options.broker_port) as server:
            web = start("web", server.bootstrap, options.port)
            processes = [web, *(start("worker", server.bootstrap) for _ in range(options.workers))]
            try:
                web.wait()
            except KeyboardInterrupt:
                pass
            finally:
                for process in processes:
                    process.terminate()
                for process in processes:
                    process.wait()


if __name__ == "__main__":
    main()
