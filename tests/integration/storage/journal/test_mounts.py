"""A store is open through one FUSE mount or directly, but never in two ways, because each has its own locks."""

import contextlib
import errno
import itertools
import shutil
import subprocess
import uuid
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreLocationError
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.opening import closing, opener
from kafkalite.storage.repair.sole_access import exclusive_access
from kafkalite.system import disk
from kafkalite.system.platform import native
from tests.kit import forks
from tests.kit.mounts import in_mount_namespace, unmount

pytestmark = pytest.mark.needs("root", "mount", "fuse", "bindfs")

WAYS = [("disk", "pool"), ("pool", "disk"), ("pool", "other")]
"""The directories through which a first and a second process reach a store. Only "disk" is not a FUSE mount."""
in_each_order = pytest.mark.parametrize(("first", "second"), WAYS)


def mount_fuse(root: Path, name: str, *command: str) -> None:
    """Show the directory "disk" under another name."""
    (root / "disk").mkdir(exist_ok=True)
    (root / name).mkdir(exist_ok=True)
    subprocess.run([*(command or ["bindfs"]), root / "disk", root / name], check=True)


def paths_through(root: Path, *names: str, store_name: str = "shop.klite") -> list[Path]:
    """Mount these directories, and return the store's path in each."""
    for name in names:
        if name != "disk":
            mount_fuse(root, name)
    return [root / name / store_name for name in names]


def append(path: Path, value: str) -> None:
    with kafkalite.connect(path) as store:
        store.topic("orders", value=str).append(value)


def values(path: Path) -> list[str]:
    with kafkalite.connect(path) as store:
        return [record.value for record in store.topic("orders", value=str).read()]


def in_child(work: Callable[[], object]) -> None:
    with contextlib.closing(forks.Forked(work)) as child:
        child.result(60)


def append_and_die(path: Path, value: str, boot_id: bytes | None = None) -> None:
    """Leave a store as a killed process does. A forked child exits without closing it."""
    stores = []

    def work() -> None:
        if boot_id:
            pytest.MonkeyPatch().setattr(disk, "boot_id", lambda: boot_id)
            pytest.MonkeyPatch().setattr(native, "boot_id", lambda: boot_id)
        stores.append(kafkalite.connect(path))
        stores[0].topic("orders", value=str).append(value)

    in_child(work)


def delete_derived_files(path: Path) -> None:
    place = resolve(path)
    # FUSE hides a deleted file that is open, and cannot remove its directory.
    shutil.rmtree(place.index_directory, ignore_errors=True)


@in_each_order
@pytest.mark.parametrize("store_name", ["shop.klite", "shop"])
@in_mount_namespace
def test_the_second_way_is_refused_until_the_store_is_closed(
    tmp_path: Path, first: str, second: str, store_name: str
) -> None:
    first_path, second_path = paths_through(tmp_path, first, second, store_name=store_name)

    with kafkalite.connect(first_path) as store:
        with pytest.raises(StoreLocationError, match="FUSE"):
            append(second_path, "refused")
        in_child(lambda: append(first_path, "joined"))
        store.topic("orders", value=str).append("first")
        notes = store.check().notes
    append(second_path, "second")

    assert values(second_path) == ["joined", "first", "second"]
    assert not any("does not belong" in note for note in notes)
    assert not list(resolve(second_path).index_directory.glob("mount-*"))


@pytest.mark.needs("mergerfs")
@pytest.mark.parametrize(("first", "second"), WAYS[:2])
@in_mount_namespace
def test_a_mount_with_its_own_inode_numbers(tmp_path: Path, first: str, second: str) -> None:
    mount_fuse(tmp_path, "pool", "mergerfs", "-o", "cache.files=partial,minfreespace=1M,use_ino")

    with kafkalite.connect(tmp_path / first / "shop.klite") as store:
        store.topic("orders", value=str).append("first")
        with pytest.raises(StoreLocationError, match="FUSE"):
            append(tmp_path / second / "shop.klite", "refused")

    assert values(tmp_path / second / "shop.klite") == ["first"]


@in_each_order
@in_mount_namespace
def test_a_reader_of_a_closed_store_keeps_others_out_even_offline(tmp_path: Path, first: str, second: str) -> None:
    first_path, second_path = paths_through(tmp_path, first, second)
    append(first_path, "tea")

    with kafkalite.connect(first_path, read_only=True):
        for operation in (values, kafkalite.repair, kafkalite.vacuum):
            with pytest.raises(StoreLocationError, match="FUSE"):
                operation(second_path)


@in_each_order
@in_mount_namespace
def test_an_offline_operation_keeps_others_out(tmp_path: Path, first: str, second: str) -> None:
    first_path, second_path = paths_through(tmp_path, first, second)
    append(first_path, "tea")

    with exclusive_access(resolve(first_path)), pytest.raises(StoreLocationError, match="FUSE"):
        append(second_path, "refused")

    assert values(second_path) == ["tea"]


@in_mount_namespace
def test_a_direct_opening_removes_the_claim_of_a_killed_repair(tmp_path: Path) -> None:
    direct, pooled = paths_through(tmp_path, "disk", "pool")
    append(direct, "tea")
    stack = contextlib.ExitStack()

    in_child(lambda: bool(stack.enter_context(exclusive_access(resolve(direct)))))
    with pytest.raises(StoreLocationError, match="killed"):
        values(pooled)
    kafkalite.connect(direct).close()

    assert values(pooled) == ["tea"]


@pytest.mark.parametrize("store_name", ["shop.klite", "shop"])
@pytest.mark.full
@in_mount_namespace
def test_repair_and_vacuum_work_through_fuse_after_a_kill(tmp_path: Path, store_name: str) -> None:
    direct, pooled = paths_through(tmp_path, "disk", "pool", store_name=store_name)
    append_and_die(pooled, "tea")

    kafkalite.repair(pooled)
    kafkalite.vacuum(pooled)

    assert values(pooled) == ["tea"]
    assert values(direct) == ["tea"]


@in_each_order
@in_mount_namespace
def test_a_writer_keeps_others_out_without_its_derived_files(tmp_path: Path, first: str, second: str) -> None:
    first_path, second_path = paths_through(tmp_path, first, second)

    with kafkalite.connect(first_path) as store:
        store.topic("orders", value=str).append("tea")
        delete_derived_files(first_path)
        with pytest.raises(StoreLocationError, match="FUSE"):
            append(second_path, "refused")

    assert values(first_path) == ["tea"]


@in_mount_namespace
def test_a_direct_reader_that_was_overlooked_cannot_begin_to_write(tmp_path: Path) -> None:
    direct, pooled = paths_through(tmp_path, "disk", "pool")
    append(direct, "tea")

    with kafkalite.connect(direct) as store:
        orders = store.topic("orders", value=str)
        delete_derived_files(direct)
        append_and_die(pooled, "milk")
        with pytest.raises(StoreLocationError, match="FUSE"):
            orders.append("refused")

    assert values(pooled) == ["tea", "milk"]


@in_each_order
@in_mount_namespace
def test_after_a_kill_only_the_same_way_is_known_to_be_safe(tmp_path: Path, first: str, second: str) -> None:
    first_path, second_path = paths_through(tmp_path, first, second)
    append_and_die(first_path, "tea")

    with pytest.raises(StoreLocationError, match="killed"):
        values(second_path)
    kafkalite.connect(first_path, read_only=True).close()

    assert values(second_path) == ["tea"]


@in_mount_namespace
def test_a_claim_that_finds_the_disk_full_is_made_again(tmp_path: Path) -> None:
    direct, pooled = paths_through(tmp_path, "disk", "pool")
    append(direct, "tea")
    failures = [OSError(errno.ENOSPC, "No space left on device")]

    def fail_once(name: str) -> None:
        if "mount-" in name and failures:
            raise failures.pop()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "on_fault_point", fail_once)
        with kafkalite.connect(direct), pytest.raises(StoreLocationError, match="FUSE"):
            values(pooled)

    assert not failures


@in_each_order
@in_mount_namespace
def test_a_reboot_frees_the_store(tmp_path: Path, first: str, second: str) -> None:
    first_path, second_path = paths_through(tmp_path, first, second)

    append_and_die(first_path, "tea", boot_id=uuid.uuid4().bytes)

    assert values(second_path) == ["tea"]


@pytest.mark.parametrize("name", ["disk", "pool"])
@in_mount_namespace
def test_a_remount_frees_the_store(tmp_path: Path, name: str) -> None:
    [pooled] = paths_through(tmp_path, "pool")
    append_and_die(pooled, "tea")

    unmount(pooled.parent)
    # The other mount takes the old device number.
    paths_through(tmp_path, "other", "pool")

    assert values(tmp_path / name / pooled.name) == ["tea"]


@in_mount_namespace
def test_a_lazy_unmount_does_not_free_a_store_that_is_open(tmp_path: Path) -> None:
    [pooled] = paths_through(tmp_path, "pool")

    with kafkalite.connect(pooled):
        subprocess.run(["umount", "--lazy", pooled.parent], check=True)
        mount_fuse(tmp_path, "pool")
        with pytest.raises(StoreLocationError, match="FUSE"):
            append(pooled, "refused")


@in_each_order
@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.full
@in_mount_namespace
def test_at_most_one_gets_in_at_any_step_of_an_opening(tmp_path: Path, first: str, second: str, exists: bool) -> None:
    first_directory, second_directory = (path.parent for path in paths_through(tmp_path, first, second))

    for step in itertools.count():
        name = f"{step}.klite"
        if exists:
            kafkalite.connect(first_directory / name).close()
        outcomes = race(first_directory / name, second_directory / name, step)
        if len(outcomes) == 1:
            break
        assert outcomes.count(True) <= 1, step

    assert step > 3


def race(first: Path, second: Path, step: int) -> list[bool]:
    """Open `second` before one step of opening `first`. Return whether each opening that began succeeded."""
    outcomes = []
    steps = itertools.count()

    def try_open(path: Path) -> None:
        try:
            stack.callback(closing.close_unused, opener.open_store(resolve(path), create=True, read_only=False))
        except StoreLocationError:
            outcomes.append(False)
        else:
            outcomes.append(True)

    def before_step(_name: str) -> None:
        if next(steps) == step:
            try_open(second)

    with contextlib.ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "on_fault_point", before_step)
        try_open(first)
    return outcomes


@in_mount_namespace
def test_a_backup_of_an_open_store_opens_through_fuse(tmp_path: Path) -> None:
    [pooled] = paths_through(tmp_path, "pool")
    with kafkalite.connect(tmp_path / "original.klite") as store:
        store.topic("orders", value=str).append("tea")
        store.backup(pooled)

    assert values(pooled) == ["tea"]


@pytest.mark.needs("mergerfs")
@pytest.mark.parametrize("exists", [False, True])
@in_mount_namespace
def test_a_mount_without_shared_maps_is_named_as_the_cause(tmp_path: Path, exists: bool) -> None:
    mount_fuse(tmp_path, "pool", "mergerfs", "-o", "cache.files=off,minfreespace=1M")
    direct = tmp_path / "disk" / "shop.klite"
    if exists:
        kafkalite.connect(direct).close()

    with pytest.raises(StoreLocationError, match="direct_io"):
        append(tmp_path / "pool" / direct.name, "refused")
    append(direct, "tea")

    assert values(direct) == ["tea"]


@in_mount_namespace
def test_a_store_that_is_moved_below_the_mount_closes_without_a_system_error(tmp_path: Path) -> None:
    (path,) = paths_through(tmp_path, "pool")
    moved = tmp_path / "moved"

    with kafkalite.connect(path) as store:
        store.topic("orders", value=str).append("tea")
        (tmp_path / "disk" / path.name).rename(moved)
    unmount(tmp_path / "pool")

    assert values(moved) == ["tea"]
