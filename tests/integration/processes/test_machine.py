"""Processes in PID namespaces, on a full disk, and on a disk that disappears."""

import fcntl
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import OutcomeUnknownError, StoreFullError
from tests.integration.processes import history
from tests.integration.processes.conftest import Fork
from tests.kit.forks import Board, until
from tests.kit.mounts import in_mount_namespace, mount, mount_tmpfs, unmount
from tests.kit.procs import AckFile, Child, python
from tests.unit.storage.kit import state_of

TRY_TO_OPEN = """
import sys, kafkalite
try:
    with kafkalite.connect(sys.argv[1]) as store:
        print("opened", store.topic("history").append(b"1 1 0 1 ", key=b"1.0", partition=0).offset)
except kafkalite.KafkaliteError as error:
    print("refused", type(error).__name__, error)
"""
IN_A_NAMESPACE = ["unshare", "--pid", "--fork", "--mount-proc"]


def in_a_namespace(path: Path) -> str:
    """What opening a store says in a PID namespace of its own."""
    with python("") as child:  # for the environment in which a child finds kafkalite
        child.wait()
    with Child([*IN_A_NAMESPACE, sys.executable, "-u", "-c", TRY_TO_OPEN, str(path)]) as child:
        return child.succeed()[-1]


@pytest.mark.needs("root", "unshare")
def test_a_store_is_shared_between_pid_namespaces(fork: Fork, place: Path) -> None:
    fork(history.create, place).result()
    with kafkalite.connect(place) as store:
        assert in_a_namespace(place) == "opened 0"
        store.topic(history.TOPIC).append(b"2 1 0 1 ", key=b"2.0", partition=0)
        assert store.check().ok
    assert fork(history.prove, place, []).result().records == 2


def mount_small_disk(tmp_path: Path) -> Path:
    """A file system of 8 MiB. A ballast file takes 2 MiB, which `make_room` frees."""
    path = mount_tmpfs(tmp_path / "small", "8m")
    (path / "ballast").write_bytes(bytes(2 << 20))
    return path


def fill(disk: Path) -> None:
    """Not a page is left."""
    fd = os.open(disk / "filler", os.O_WRONLY | os.O_CREAT)
    try:
        with pytest.raises(OSError, match="No space"):
            fill_file(fd)
    finally:
        os.close(fd)


def fill_file(fd: int) -> None:
    while os.write(fd, bytes(4096)):
        pass


def make_room(disk: Path) -> None:
    (disk / "ballast").unlink()
    (disk / "filler").unlink(missing_ok=True)


READY = 100
FULL = 200
GO = 300
FREED = 301
"""Cells of the board: FULL + writer once it met the full disk; GO and FREED are for all."""


def append_until_full(scribe: history.Scribe, size: int) -> str:
    """What the error says."""
    while True:
        try:
            scribe.append(size)
        except (StoreFullError, OutcomeUnknownError) as error:  # refused, or appended and not published
            return str(error)


def write_until_full_and_on(path: Path, writer: int, acks: Path, board: Board) -> str:
    """Commits until the disk is full, and again once there is room; returns the error's message."""
    with kafkalite.connect(path, create=False) as store:
        scribe = history.Scribe(store, writer, AckFile(acks))
        said = append_until_full(scribe, 20_000)
        for _ in range(3):  # it stays full, and says so each time
            append_until_full(scribe, 20_000)
        board[FULL + writer] = 1
        until(lambda: board[FREED], "room on the disk")
        for _ in range(5):
            scribe.append(1_000)
        return said


@pytest.mark.needs("root", "mount")
@pytest.mark.parametrize("durability", ["commit", "none"])
@pytest.mark.parametrize("name", ["store", "store.klite"])
@in_mount_namespace
def test_a_disk_that_fills_up_refuses_all_and_loses_nothing(
    fork: Fork, board: Board, tmp_path: Path, name: str, durability: str
) -> None:
    small_disk = mount_small_disk(tmp_path)
    path = small_disk / name
    fork(history.create, path, durability=durability, segment_bytes=1 << 20).result()
    follower = fork(history.follow, path, board, 0)
    writers = [fork(write_until_full_and_on, path, writer, tmp_path / f"acks-{writer}", board) for writer in (1, 2, 3)]
    until(
        lambda: all(board[FULL + writer] or not process.is_running() for writer, process in enumerate(writers, 1)),
        "a full disk",
    )
    make_room(small_disk)
    board[FREED] = 1
    for writer in writers:
        assert "free space" in writer.result()
    fork(history.stop_followers, path).result()
    seen = follower.result()
    proof = fork(history.prove, path, list(history.ack_paths(tmp_path))).result()
    assert seen == proof.digests
    assert proof.acknowledged >= 3 * 5 + 100
    print(f"faults injected: 12, {proof}")


@pytest.mark.needs("root", "mount")
@pytest.mark.parametrize("name", ["store", "store.klite"])
@in_mount_namespace
def test_a_store_on_a_full_disk_can_be_read(fork: Fork, board: Board, tmp_path: Path, name: str) -> None:
    """Opened by somebody who comes when it is full, with what is left of the disk: nothing."""
    small_disk = mount_small_disk(tmp_path)
    path = small_disk / name
    fork(history.create, path, segment_bytes=1 << 20).result()
    board[FREED] = 0
    writer = fork(write_until_full_and_on, path, 1, tmp_path / "acks-1", board)
    until(lambda: board[FULL + 1] or not writer.is_running(), "a full disk")
    fill(small_disk)
    proof = fork(history.prove, path, [tmp_path / "acks-1"]).result()
    assert proof.acknowledged > 50
    make_room(small_disk)
    board[FREED] = 1
    writer.result()
    assert fork(history.prove, path, [tmp_path / "acks-1"]).result().acknowledged == proof.acknowledged + 5


def write_into_a_segment_with_room(path: Path, writer: int, acks: Path, board: Board) -> str:
    """Small commits whose frames have room, while the index has none; then on, once there is."""
    with kafkalite.connect(path, create=False) as store:
        scribe = history.Scribe(store, writer, AckFile(acks))
        scribe.append()
        board[READY + writer] = 1
        until(lambda: board[GO], "a full disk")
        said = append_until_full(scribe, 30)
        board[FULL + writer] = 1
        until(lambda: board[FREED], "room on the disk")
        for _ in range(20):
            scribe.append_many()
        return said


@pytest.mark.needs("root", "mount")
@pytest.mark.parametrize("durability", ["commit", "none"])
@pytest.mark.parametrize("name", ["store", "store.klite"])
@in_mount_namespace
def test_a_disk_full_under_the_index_refuses_all_and_kills_nobody(
    fork: Fork, board: Board, tmp_path: Path, name: str, durability: str
) -> None:
    small_disk = mount_small_disk(tmp_path)
    path = small_disk / name
    fork(history.create, path, durability=durability).result()
    writers = [
        fork(write_into_a_segment_with_room, path, writer, tmp_path / f"acks-{writer}", board) for writer in (1, 2, 3)
    ]
    until(
        lambda: all(board[READY + writer] or not process.is_running() for writer, process in enumerate(writers, 1)),
        "all",
    )

    fill(small_disk)
    board[GO] = 1
    until(
        lambda: all(board[FULL + writer] or not process.is_running() for writer, process in enumerate(writers, 1)),
        "errors",
    )

    make_room(small_disk)
    board[FREED] = 1

    for writer in writers:
        assert "free space" in writer.result()
    proof = fork(history.prove, path, list(history.ack_paths(tmp_path))).result()
    assert proof.acknowledged >= 3 * 20
    print(f"faults injected: 3, {proof}")


EXT4_IOC_SHUTDOWN = 0x8004587D
WITHOUT_FLUSHING = (2).to_bytes(4, sys.byteorder)
APPEND_AND_WAIT = """
import sys, kafkalite
store = kafkalite.connect(sys.argv[1])
for number in range(50):
    store.topic("t").append(b"%d" % number)
print("acknowledged")
sys.stdin.read()
"""


@pytest.fixture
def block_device(tmp_path: Path) -> Iterator[Path]:
    """A block device with an empty ext4 of 32 MiB."""
    image = tmp_path / "image"
    with image.open("wb") as file:
        file.truncate(32 << 20)
    subprocess.run(["mkfs.ext4", "-q", image], check=True)
    device = subprocess.run(["losetup", "--find", "--show", image], check=True, capture_output=True, text=True).stdout
    yield Path(device.strip())
    subprocess.run(["losetup", "--detach", device.strip()], check=True)


def mount_device(device: Path, path: Path) -> Path:
    path.mkdir()
    mount(device, path)
    return path


def assert_sound(path: Path) -> None:
    with kafkalite.connect(path, create=False) as store:
        assert store.check().ok


def append_and_be_killed(path: Path, *, loses_disk: bool) -> None:
    """Fifty acknowledged records; what was not flushed by then is lost with the disk."""
    with python(APPEND_AND_WAIT, path) as child:
        child.wait_for("acknowledged")
        if loses_disk:
            fd = os.open(path.parent, os.O_RDONLY)
            fcntl.ioctl(fd, EXT4_IOC_SHUTDOWN, WITHOUT_FLUSHING)
            os.close(fd)
        child.kill()


@pytest.mark.needs("root", "mount", "losetup", "mkfs.ext4")
@pytest.mark.parametrize("name", ["store", "store.klite"])
@in_mount_namespace
def test_a_disk_that_went_away_and_came_back_in_the_same_boot_has_all_that_was_acknowledged(
    block_device: Path, tmp_path: Path, name: str
) -> None:
    """The flushed journal is whole; the index, which is not flushed, lost pages."""
    mounted = mount_device(block_device, tmp_path / "mounted")
    for life in (1, 2):
        append_and_be_killed(mounted / name, loses_disk=True)
        unmount(mounted)
        mount(block_device, mounted)
        with kafkalite.connect(mounted / name) as store:
            assert [record.value for record in store.topic("t").read()] == [b"%d" % at for at in range(50)] * life
    assert_sound(mounted / name)


@pytest.mark.needs("root", "mount", "losetup", "mkfs.ext4")
@in_mount_namespace
def test_a_killed_process_leaves_an_index_that_is_trusted_through_another_mount_of_the_same_disk(
    block_device: Path, tmp_path: Path
) -> None:
    """As a container finds it that is started again: the file system stayed mounted all the time."""
    mounted = mount_device(block_device, tmp_path / "mounted")
    append_and_be_killed(mounted / "store", loses_disk=False)
    other = mount_device(block_device, tmp_path / "other")
    unmount(mounted)
    mount("--bind", other, mounted)
    with kafkalite.connect(mounted / "store") as store:
        assert len(list(store.topic("t").read())) == 50
    assert state_of(mounted / "store").era == 0
    assert_sound(mounted / "store")
