"""What containers cannot share safely is refused, with an error that names the cause."""

import uuid
from pathlib import Path

import pytest

import kafkalite
from tests.integration.containers.kit import Start
from tests.kit import containers

pytestmark = pytest.mark.needs(*containers.NEEDS)

MOUNT_OVERLAY = (
    "mkdir -p upper work merged && mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged"
)


@pytest.mark.usefixtures("host_store")
def test_a_time_offset_that_cannot_be_known(start: Start) -> None:
    [outcome] = start("append", time_offset_s=100, proc="none").succeed()

    assert outcome.startswith("StoreLocationError")
    assert "differs by 100 s" in outcome


@pytest.mark.usefixtures("host_store")
def test_another_kernel(start: Start) -> None:
    setup = f"echo {uuid.uuid4()} > /mnt/id && mount --bind /mnt/id /proc/sys/kernel/random/boot_id"

    [outcome] = start("append", setup=setup).succeed()

    assert outcome.startswith("StoreLocationError")
    assert "another kernel" in outcome


def test_a_user_without_permission(start: Start, path: Path) -> None:
    path.parent.chmod(0o755)
    with kafkalite.connect(path):
        [outcome] = start("append", user=1001).succeed()

    assert outcome.startswith("StorePermissionError")
    assert "chmod" in outcome


def test_a_file_without_its_directory_cannot_be_shared(start: Start, tmp_path: Path) -> None:
    setup = "touch /mnt/a.klite && mount --bind a.klite /mnt/a.klite"
    env = {"STORE": "/mnt/a.klite"}
    with kafkalite.connect(tmp_path / "a.klite") as store:
        store.topic("jobs", value=int).append(1)
        [refusal] = start("append", setup=setup, env=env).succeed()

    start("append", setup=setup, env=env).succeed()
    [count] = start("count_records", setup=f"{setup} -o ro", env=env).succeed()

    assert refusal.startswith("StoreLocationError")
    assert "as a single file" in refusal
    assert count == "2"


def test_an_overlay_over_a_store_that_is_open(start: Start, path: Path) -> None:
    (path.parent / "lower").mkdir()
    with kafkalite.connect(path.parent / "lower" / path.name):
        [outcome] = start("append", setup=MOUNT_OVERLAY, env={"STORE": f"merged/{path.name}"}).succeed()

    assert outcome.startswith("StoreLocationError")
    assert "overlay" in outcome
    assert list((path.parent / "upper").iterdir()) == []


def test_a_closed_store_in_an_image_is_usable_also_after_a_kill(start: Start, path: Path) -> None:
    (path.parent / "lower").mkdir()
    kafkalite.connect(path.parent / "lower" / path.name).close()
    env = {"STORE": f"merged/{path.name}"}
    with start("follow", setup=MOUNT_OVERLAY, env=env) as killed:
        killed.wait_for("ready")

    # The additional mount changes the overlay's device number.
    restarted = start("append", setup=f"mount -t tmpfs tmpfs /dev/shm && {MOUNT_OVERLAY}", env=env)

    assert restarted.succeed() == ["appended"]
