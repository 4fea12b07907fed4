"""`delete_key` through a server."""

from pathlib import Path

import pytest

import kafkalite
from tests.conftest import OpenStore


@pytest.mark.full
@pytest.mark.real_time
def test_a_client_deletes_dead_letters_too(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(tmp_path / "shop.klite", durability="none")
    mails = store.topic("mails", key_index=True)
    mails.append_many([b"1", b"2", b"3"], keys=[b"erased", b"other", b"erased"])
    with store.share_group("senders", mails) as group:
        for job in group.records(until="end"):
            group.reject(job)

    with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as client:
        deleted_count = client.topic("mails").delete_key(b"erased")
        kafkalite.resend(client, "senders.dead-letters")

    assert deleted_count == 4
    assert [mail.key for mail in mails.read()] == [b"other", b"other"]
