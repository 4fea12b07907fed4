"""An application that uses every feature that starts a process or finds a module by name. Tests package it."""

import asyncio
import json
import socket
import struct
from pathlib import Path
from typing import Any

import kafkalite

# The results that `core` and `extras` return if everything works.
CORE = {"pool": "job", "repair": "healthy", "serve": True}
EXTRAS = {"protoc": "M", "query": True, "avro": 1, "static": True, "command": "info"}


def job(record: Any) -> None:
    Path("handled").write_bytes(record.value)


def core() -> dict[str, object]:
    """Use the features that need no optional dependency, and return the result of each."""
    results: dict[str, object] = {}
    with kafkalite.connect("s.klite") as store:
        store.topic("jobs").append(b"job")
        try:
            store.share_group("g", store.topic("jobs")).run(job, workers=1, until="end")
            results["pool"] = Path("handled").read_text()
        except kafkalite.errors.UnsupportedError as error:
            results["pool"] = str(error)

        with kafkalite.serve(store, port=0) as server, socket.create_connection((server.host, server.port)) as peer:
            # An ApiVersions request has a size, the API's key and version, a correlation id and a null client id.
            peer.sendall(struct.pack(">ihhih", 10, 18, 0, 1, -1))
            # In the response, the number of APIs follows the size, the correlation id and the error code.
            api_count = int.from_bytes(peer.recv(14, socket.MSG_WAITALL)[10:])
            results["serve"] = api_count > 60

    results["repair"] = kafkalite.repair("s.klite").outcome
    return results


def extras() -> dict[str, object]:
    """Use the features that need optional dependencies, and return the result of each."""
    from kafkalite.cli import cli
    from kafkalite.console.app import STATIC
    from kafkalite.console.query import Queries
    from kafkalite.formats import avro
    from kafkalite.formats.protobuf.compiler import compile_text
    from kafkalite.formats.protobuf.known_imports import known_imports

    async def query() -> list[str]:
        return [line async for line in Queries("s.klite", write=False).run("SELECT count(*) + 41, now() FROM jobs")]

    schema = compile_text('syntax = "proto3"; message M {}', known_imports().values())
    query_output = "".join(asyncio.run(query()))
    # A wrong output is returned whole, so that the failing test shows it.
    query_result = True if "[42, " in query_output else query_output
    root: Any = cli
    return {
        "protoc": schema.message_type[0].name,
        "query": query_result,
        "avro": avro.reader(*avro.parse('"int"', ()))(b"\2"),
        "static": b"<html" in (STATIC / "index.html").read_bytes(),
        "command": root.get_command(None, "info").name,
    }


def main(*, with_extras: bool = False) -> None:
    # If kafkalite starts the application a second time, that process fails here, and says so on standard error.
    Path("started").touch(exist_ok=False)

    results = core()
    if with_extras:
        results |= extras()
    print(json.dumps(results))
