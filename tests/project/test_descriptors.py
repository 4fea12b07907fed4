"""Every call that creates a writable descriptor first fills descriptors 0 to 2: see `kafkalite.system.descriptors`."""

import ast
import re
from pathlib import Path

PACKAGE = Path(__file__).parents[2] / "kafkalite"
CREATES = re.compile(
    r"(os\.(open|dup|pipe2?|eventfd|memfd_create)|lmdb\.(open|Environment)|msvcrt\.open_osfhandle|shutil\.copy\w*"
    r"|socket\.(socket|socketpair|create_\w+)|tempfile\.(mkstemp|\w+File)|asyncio\.(new_event_loop|open_connection)"
    r"|[\w.]+\.(Pipe|RawArray|write_text|write_bytes|touch))\("
    r"|mmap\.mmap\((?!-1)|[\w.]+\.accept\(\)|([\w.]+\.)?(?<!tarfile\.)(open|FileIO)\((?!open_file|_open\().*'(r\+|[wax]\+?)b?'"
)
EXEMPT = {
    "system/descriptors.py": "the mechanism",
    "system/disk.py:abandon": "the null device",
    "system/network.py:wake_listener": "a connection that is closed unread",
    "system/platforms/windows.py:listen": "sockets are not descriptors there",
    "system/platforms/windows.py:notify": "likewise",
    "formats/protobuf/compiler.py": "temporary files of protoc, in a process that has connected",
    "mirror/destination.py:create_private": "an empty file that is closed at once, in a process that has connected",
    "console/": "only the command line runs this, and `main` fills them",
    "cli/": "likewise",
    "network/replication/secret.py": "likewise",
    "network/replication/etcd_process.py": "likewise",
}


def unprotected(source: str) -> list[str]:
    """Return the functions that create a descriptor before they call `descriptors`."""
    function_names = []
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            calls = [node for node in ast.walk(function) if isinstance(node, ast.Call)]
            for call in map(ast.unparse, sorted(calls, key=lambda call_node: (call_node.lineno, call_node.col_offset))):
                if call.startswith(("descriptors.", "fill_standard(")):
                    break
                if CREATES.match(call):
                    function_names.append(function.name)
    return function_names


def test_no_call_can_get_a_standard_descriptor() -> None:
    violations = [
        f"{path.relative_to(PACKAGE).as_posix()}:{name}"
        for path in PACKAGE.rglob("*.py")
        for name in unprotected(path.read_text(encoding="utf-8"))
    ]
    assert [violation for violation in violations if not violation.startswith(tuple(EXEMPT))] == []


def test_an_unprotected_call_is_detected() -> None:
    for call in ("os.open(a, b)", "mmap.mmap(fd, 1)", "open(a, 'wb')", "a.open('r+b')", "lmdb.open(a)", "a.accept()"):
        assert unprotected(f"def f(): {call}; descriptors.fill_standard()") == ["f"]
        assert unprotected(f"def f(): descriptors.fill_standard(); {call}") == []
