"""The entry point of a container of `containers`: it prepares the mounts and the user, and becomes the program."""

import ctypes
import json
import os
import socket
import stat
import sys
from pathlib import Path

assert sys.platform == "linux"

MS_BIND = 0x1000


def mount(source: str, target: Path, flags: int = 0) -> None:
    target.mkdir(parents=True, exist_ok=True)
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(source.encode(), bytes(target), b"tmpfs", flags, None):
        raise OSError(ctypes.get_errno(), f"cannot mount {source} at {target}")


def hide(directory: Path) -> None:
    mount("tmpfs", directory)


def main() -> None:
    settings = json.loads(sys.argv[1])
    socket.sethostname(settings["host"])

    # The sources are opened first, because they may be inside the directories that are hidden next.
    mount_point = Path("/mnt", settings["host"])
    image = {Path(path): os.open(path, os.O_PATH) for path in sorted(settings["image"])}
    volume = os.open(settings["volume"], os.O_PATH)
    hide(Path("/mnt"))
    hide(Path("/dev/shm"))
    mount(f"/proc/self/fd/{volume}", mount_point, MS_BIND)

    for path, fd in image.items():
        # Python may be installed in a home directory, which another user cannot enter.
        for parent in reversed(path.parents):
            if settings["user"] and parent.exists() and not parent.stat().st_mode & stat.S_IXOTH:
                hide(parent)
        if not path.exists():
            mount(f"/proc/self/fd/{fd}", path, MS_BIND)

    os.chdir(mount_point)
    if settings["setup"] and os.system(settings["setup"]):
        sys.exit("the setup command has failed")
    if not settings["has_proc"]:
        hide(Path("/proc"))
        hide(Path("/sys"))

    if settings["user"]:
        os.setgroups([settings["group"]])
        os.setgid(settings["user"])
        os.setuid(settings["user"])
    os.execv(sys.argv[2], sys.argv[2:])


if __name__ == "__main__":
    main()
