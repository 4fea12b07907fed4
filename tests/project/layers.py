"""The import law of kafkalite: its tables, and the program that checks them.

A room is a package or a module directly in `kafkalite/`; `kafkalite` itself is the room of `__init__.py`. `LAYERS`
lists the rooms from the bottom up. A room imports only rooms of lower layers, and no private names of theirs. Inside a
room modules import each other, but never in a circle.

An import counts wherever it stands, also in a function. One under TYPE_CHECKING counts between rooms, because a reader
has to know the types of a signature. It does not count for circles: nothing is loaded, and the only way around it would
be `Any`, which hides the dependency and does not remove it.

A row that nothing needs any more is an error too. Rooms that are not built yet have their place in `LAYERS` already.
"""

import ast
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from importlib.util import resolve_name
from itertools import pairwise
from pathlib import Path
from typing import Final

PACKAGE: Final = "kafkalite"

PURE: Final = "records schemas serde"
"""These rooms compute values from values: they import neither `disk` nor `clock`."""

OUTSIDE: Final = "cli mirror registry console pytest_plugin"
"""These rooms are applications: they import only the public face, `kafkalite`."""

LAYERS: Final = (
    "errors",
    "config model clock disk log",
    PURE,
    "processes",
    "storage",
    "read write maintenance",
    "topic",
    "share_groups",
    "groups",
    "transactions",
    "producer",
    "sql metrics cleaning",
    "store",
    "aio remote copying",
    "server",
    "cluster",
    "kafkalite",
    OUTSIDE,
    "__main__",
)

ALLOWED: Final[Mapping[str, Mapping[str, str]]] = {
    "lmdb": {
        "storage": "the index",
        "maintenance": "reads and compares the index",
        "share_groups": "reads the index in the engine's transactions",
        "groups": "reads the index in the engine's transactions",
        "transactions": "reads the index in the engine's transactions",
        "server": "reads the index in the engine's transactions",
    },
    "msgpack": {
        "records": "the native payload is msgpack of columns",
        "storage": "rows of the index, records of the internal logs",
        "maintenance": "the same rows and records",
        "groups": "reads rows of topics, to find a topic by its id",
        "cli": "`log` reads the catalogue's records to name the logs",
    },
    "xxhash": {"records": "the checksum of native batches"},
    "zstandard": {"records": "compression of batches"},
    "crc32c": {"records": "the checksum of Kafka's v2 batches (extra `wire`)"},
    "cramjam": {"records": "snappy, of batches that Kafka clients send (extra `wire`)"},
    "lz4": {"records": "as `cramjam`"},
    "scramp": {"server.authentication": "SCRAM (extra `wire`), imported when a client uses it"},
    "re2": {"server.patterns": "the regular expressions of clients (extra `wire`)"},
    "msgspec": {
        "serde": "typed JSON and MessagePack, imported when a typed topic is first used",
        "read.arrow": "decodes the fields that a query needs",
        "read.fields": "finds the fields of types and of JSON",
        "read.registered": "reads and writes JSON",
    },
    "pyarrow": {
        "read.arrow": "records as Arrow (extra `sql`)",
        "read.fields": "the types of its columns",
        "topic": "`to_arrow`, imported when used",
        "sql": "topics are datasets of Arrow",
        "aio.query_result": "the type of a result as a table of it",
    },
    "pandas": {"sql.result": "the type of a result as a table of it", "aio.query_result": "as `sql.result`"},
    "polars": {"sql.result": "as `pandas`", "aio.query_result": "as `pandas`"},
    "duckdb": {"sql": "runs the queries (extra `sql`)"},
    "typing_extensions": {"serde": "TypeForm, which only type checkers see"},
    "confluent_kafka": {"remote": "the client of Kafka clusters (extra `kafka`)"},
    "fastavro": {
        "registry.avro": "checks Avro schemas (extra `registry`)",
        "read.registered": "reads values in Avro, imported when a topic has them",
    },
    "jsonschema": {"registry.json_schema": "checks JSON Schemas (extra `registry`)"},
    "prometheus_client": {
        "metrics": "a collector of it (extra `metrics`)",
        "cli.metrics": "serves metrics",
        "server.metrics_server": "their port",
    },
    "rich_click": {"cli": "the command line (extra `cli`)"},
    "click": {"cli": "shell completion and exits, which rich_click does not export"},
    "rich": {"cli": "tables and colours (extra `cli`)"},
    "starlette": {"console": "its routes (extra `console`)"},
    "uvicorn": {"console": "its server (extra `console`)"},
    "pytest": {"pytest_plugin": "its fixtures"},
    "os": {
        "disk": "the only module that calls the system for files, maps and locks",
        "processes.permissions": "sets modes and owners without following links",
        "cluster.connection": "compares a local peer's user with its own",
        "cli.user": "reads KAFKALITE_PASSWORD, since a password must not be an argument",
        "cluster.etcd": "reads the variables of etcdctl, of which one has a password",
        "cluster.etcd_process": "as `signal`",
    },
    "mmap": {"disk": "as `os`"},
    "fcntl": {"disk": "as `os`"},
    "open": {
        "disk": "as `os`",
        "cluster.connection": "reads the system's table of sockets",
        "cluster.secret": "reads the secret, a PEM file",
        "cluster.etcd_process": "writes the certificate for etcd, and keeps its log",
    },
    "shutil": {
        "maintenance.backup": "removes what a killed backup left",
        "cluster.copying": "removes a replaced store, and unfinished copies",
        "cluster.etcd_process": "finds the program etcd, and rotates its log",
        "cluster.secret": "finds the program openssl",
        "store": "removes the temporary directory of a `:memory:` store",
    },
    "tempfile": {
        "store": "makes the temporary directory of a `:memory:` store",
        "cli.bench": "makes the store that it measures",
        "maintenance.check": "makes the index that it compares with the store's",
    },
    "socket": {
        "processes.wakeup": "processes wake each other with datagrams",
        "server": "clients connect to it",
        "cluster": "hosts connect to each other",
        "console": "browsers connect to it",
    },
    "subprocess": {
        "maintenance.check": "a damaged index can kill its reader, so a child reads it",
        "cluster.etcd_process": "starts etcd",
        "cluster.secret": "starts openssl, which makes keys",
    },
    "signal": {
        "cluster.etcd_process": "ends an etcd that is not its child",
        "groups.worker": "a worker ends on SIGTERM",
        "groups.worker_pool": "the supervisor receives signals and ends its workers",
        "cli.serve": "SIGTERM ends the server as Ctrl-C does",
        "cli.mirror": "SIGTERM ends the mirror as Ctrl-C does",
        "cli.cluster": "as `cli.serve`",
        "cli.console": "as `cli.serve`",
    },
    "time": {
        "registry.api": "limits the CPU time of a compatibility check",
        "clock": "the only module that reads the time",
        "cli": "prints durations",
        "mirror": "looks for new topics now and then",
        "console": "rates, and limits of searches and queries",
    },
}
"""Who may use what, and why. Each library needs a row. A module of the standard library is free unless it has one.
`open` stands for every call that touches files by path."""

EXCEPTIONS: Final[Mapping[tuple[str, str], str]] = {
    ("store", "remote"): "`connect` opens a cluster too, and imports this when it does",
    ("cli", "errors"): "`missing_extra` has the installation instructions",
    ("registry", "errors"): "as `cli`",
    ("cli.cluster", "cluster"): "runs a host of a cluster, asks hosts, and makes their secret",
    ("cli.acl", "storage.acls"): "knows what can be done with a resource, and whether the store is restricted",
    ("cli.metrics", "metrics"): "serves them",
    ("cli.metrics", "server.metrics_server"): "their port, with the server's logins",
    ("cli.sql", "console.shown"): "prints nested values as the console does",
    ("cli.top", "console.figures"): "shows the same figures",
    ("cli.console", "console"): "runs it",
    ("console.figures", "maintenance.stats"): "shows figures of partitions",
    ("console", "model"): "recognizes the jump of offsets at a repartition",
    ("mirror", "model"): "as `console`",
    ("mirror.destination", "write.encoder"): "appends records that the source accepted, and that a user could not send",
    ("console.app", "read.registered"): "shows values by their schemas of the registry",
    ("cli.mirror", "mirror"): "runs it",
    ("cli.serve", "registry"): "runs it",
    ("registry.server", "server"): "follows its rules for addresses, certificates and passwords",
    ("cli.work", "groups.worker_pool"): "watches the pool of workers that it runs",
    ("cli.info", "storage"): "shows the journal's positions",
    ("cli.info", "disk"): "names the processes that have the store open",
    ("cli.log", "storage"): "shows frames",
    ("cli.log", "records"): "shows the batches in frames",
    ("cli.journal_walk", "storage"): "walks frames without index and locks",
    ("cli.journal_walk", "records"): "reads the catalogue's records",
    ("cli.journal_walk", "disk"): "opens files of a store that may not open",
    ("cli.journal_walk", "model"): "the names of internal logs",
}
"""Imports that break the law: the module, what it imports, and why. Both names include everything inside them."""

HARMLESS: Final = {"os", "os.PathLike", "os.fspath", "os.path", "os.pathsep", "os.sep"}
"""These compute values only. Of a plain `import os`, each name that the module uses is checked."""

FILE_METHODS: Final = {
    *("read_bytes", "read_text", "write_bytes", "write_text", "touch", "unlink"),
    *("mkdir", "rmdir", "hardlink_to", "symlink_to"),
}
"""Methods of `Path` that need the permission for `open`."""

CLOCK_CALLS: Final = {"datetime.now", "datetime.utcnow", "datetime.today", "date.today"}
"""Calls that need the permission for `time`."""


@dataclass(frozen=True)
class Law:
    """All tables together, so that tests can check a small package against a small law."""

    layers: tuple[str, ...]
    pure: str = ""
    outside: str = ""
    allowed: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    exceptions: Mapping[tuple[str, str], str] = field(default_factory=dict)


LAW: Final = Law(LAYERS, PURE, OUTSIDE, ALLOWED, EXCEPTIONS)


def complaints(tree: Path, law: Law = LAW) -> list[str]:
    """Every violation of the law in the package at `tree`, one line each."""
    return list(dict.fromkeys(_Checker(tree, law).run()))


def room_of(module: str) -> str:
    """The room of a module. Modules are named inside the package: `groups.admin`."""
    return module.partition(".")[0]


class _Checker:
    def __init__(self, tree: Path, law: Law) -> None:
        self.law = law
        self.layer_of = {room: number for number, layer in enumerate(law.layers) for room in layer.split()}
        self.paths: dict[str, Path] = {}
        for path in sorted(tree.rglob("*.py")):
            parts = path.relative_to(tree).with_suffix("").parts
            name = ".".join(parts[:-1] if parts[-1] == "__init__" else parts) or PACKAGE
            self.paths[name] = path
        self.imports: dict[str, set[str]] = {module: set() for module in self.paths}
        """By module, those of its own room that it imports."""
        self.needed: set[tuple[str, str]] = set()
        """The rows that were needed: who, and what."""

    def run(self) -> Iterator[str]:
        for module, path in self.paths.items():
            if room_of(module) not in self.layer_of:
                yield f"{module}:1: {room_of(module)} has no layer: give it a place in LAYERS"
                continue
            syntax = ast.parse(path.read_bytes())
            typing_lines = _typing_lines(syntax)
            for line, what, shown in self._uses(module, syntax):
                complaint = self._judge(module, what, shown, is_loaded=line not in typing_lines)
                if complaint:
                    yield f"{module}:{line}: {complaint}"
        yield from self._circles()
        yield from self._unused_rows()

    def _uses(self, module: str, syntax: ast.AST) -> Iterator[tuple[int, str, str]]:
        """Every import and guarded call: its line, what it needs, and how to show it."""
        is_package = self.paths[module].name == "__init__.py"
        full_name = PACKAGE if module == PACKAGE else f"{PACKAGE}.{module}"
        package = full_name if is_package else full_name.rpartition(".")[0]
        for node in ast.walk(syntax):
            match node:
                case ast.Import():
                    yield from ((node.lineno, alias.name, alias.name) for alias in node.names)
                case ast.ImportFrom():
                    source = resolve_name("." * node.level + (node.module or ""), package)
                    names = [f"{source}.{alias.name}" for alias in node.names]
                    yield from ((node.lineno, name, name) for name in names)
                case ast.Attribute(value=ast.Name(id=owner), attr=name) if f"{owner}.{name}" in CLOCK_CALLS:
                    yield node.lineno, "time", f"{owner}.{name}"
                case ast.Attribute(value=ast.Name(id="os"), attr=name):
                    yield node.lineno, f"os.{name}", f"os.{name}"
                case ast.Attribute(value=ast.Name(id="disk")):
                    pass
                case ast.Attribute(attr=name) if name in FILE_METHODS:
                    yield node.lineno, "open", f".{name}"
                case ast.Call(func=ast.Name(id="open")):
                    yield node.lineno, "open", "open"

    def _judge(self, module: str, what: str, shown: str, *, is_loaded: bool) -> str | None:
        """What is wrong with this use, if anything."""
        top = what.partition(".")[0]
        if top == PACKAGE:
            return self._judge_import(module, what.removeprefix(f"{PACKAGE}."), is_loaded=is_loaded)
        if what in HARMLESS or (top in sys.stdlib_module_names and top not in self.law.allowed):
            return None
        users = self.law.allowed.get(top, {})
        for user in users:
            if _is_within(module, user):
                self.needed.add((user, top))
                return None
        return f"{module} may not use {shown}: {top} is for {', '.join(users) or 'nobody'}"

    def _judge_import(self, module: str, name: str, *, is_loaded: bool) -> str | None:
        target, rest = name, ""
        while "." in target and target not in self.paths:
            target, _, rest = target.rpartition(".")
        if name not in self.paths and "." not in name:  # from kafkalite import Store
            target, rest = PACKAGE, name
        room, other = room_of(module), room_of(target)
        if room == other:
            if is_loaded:
                self.imports[module].add(target)
            return None
        if rest.startswith("_") and not rest.endswith("__"):
            return f"{rest} is private to {other}"
        if self._is_excepted(module, target):
            return None
        if room in self.law.outside.split():
            return None if other == PACKAGE else f"{room} may import only the public face, not {other}"
        if room in self.law.pure.split() and other in ("disk", "clock"):
            return f"{room} is pure: it may not import {other}"
        if self.layer_of.get(other, len(self.law.layers)) >= self.layer_of[room]:
            return f"{room} may not import {other}, which is in no lower layer"
        return None

    def _is_excepted(self, module: str, target: str) -> bool:
        found = {
            (who, what) for who, what in self.law.exceptions if _is_within(module, who) and _is_within(target, what)
        }
        self.needed |= found
        return bool(found)

    def _circles(self) -> Iterator[str]:
        while True:
            try:
                TopologicalSorter(self.imports).prepare()
            except CycleError as error:
                circle = error.args[1][::-1]  # each module imports the next one
                arrows = list(pairwise(circle))
                cut = next((arrow for arrow in arrows if self._is_excepted(*arrow)), None)
                if cut is None:
                    yield f"{circle[0]}:1: modules import each other in a circle: {' -> '.join(circle)}"
                importer, imported = cut or arrows[0]
                self.imports[importer].discard(imported)
            else:
                return

    def _unused_rows(self) -> Iterator[str]:
        """Rows of rooms that exist, which nothing needs."""
        rows = [(who, what) for what, users in self.law.allowed.items() for who in users] + list(self.law.exceptions)
        rooms = {room_of(module) for module in self.paths}
        for who, what in rows:
            if room_of(who) in rooms and (who, what) not in self.needed:
                yield f"{who} does not need its permission for {what}: take it out of the table"


def _typing_lines(syntax: ast.AST) -> set[int]:
    """The lines of blocks under `if TYPE_CHECKING`."""
    blocks = [
        node for node in ast.walk(syntax) if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
    ]
    return {line for block in blocks for node in block.body for line in range(node.lineno, (node.end_lineno or 0) + 1)}


def _is_within(module: str, outer: str) -> bool:
    return module == outer or module.startswith(f"{outer}.")
