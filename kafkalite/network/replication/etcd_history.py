"""Keeps the history of an external etcd from filling it.

etcd keeps every revision until it is compacted, and by default it never is. A busy leader writes one revision a second,
which reaches the default quota of 2 GiB in 200 days. etcd then refuses all writes, and no host can take over.

A compaction discards the history of all keys, which another application may need. So a host compacts only an etcd that
has nothing but the keys of replicated stores. For any other, it warns when half of the quota is in use.
"""

import base64
import contextlib
import json
import threading
from collections.abc import Mapping
from typing import Final

from kafkalite.config import MIB
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError
from kafkalite.network.replication.record import FLOOR, RECORD, LeadershipRecord
from kafkalite.runtime.log import rarely

CHECK_SECONDS: Final = 15.0
MAX_KEYS: Final = 1000
"""An etcd with more keys counts as shared with another application. A store has two."""
WARNING_SHARE: Final = 0.5
ALL_KEYS: Final = {"key": "AA==", "range_end": "AA=="}
"""etcd's range for all keys: a zero byte at both ends, in Base64."""
ALREADY_COMPACTED: Final = "required revision has been compacted"
USED_BYTES: Final = "etcd_mvcc_db_total_size_in_use_in_bytes"
QUOTA_BYTES: Final = "etcd_server_quota_backend_bytes"


class EtcdHistory:
    """Checks an etcd periodically, until `close`. It has its own thread and client, so it delays no takeover."""

    def __init__(self, etcd: Etcd) -> None:
        self._etcd = etcd
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, name="kafkalite-etcd-history", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the thread, and close the client."""
        self._ending.set()
        self._thread.join()

    def _run(self) -> None:
        with contextlib.closing(self._etcd):
            while not self._ending.is_set():
                with contextlib.suppress(EtcdUnavailableError):  # The host reports an outage.
                    compact_or_warn(self._etcd)
                self._ending.wait(CHECK_SECONDS)


def compact_or_warn(etcd: Etcd) -> None:
    """Compact etcd if it has only our keys. Otherwise warn if it is filling up. Raises `EtcdUnavailableError`."""
    if not _compact_if_ours(etcd):
        _warn_if_filling(etcd)


def _compact_if_ours(etcd: Etcd) -> bool:
    """Return whether etcd has only our keys, and is now compacted. A user may lack the right to list or compact."""
    try:
        revision = _revision_if_ours(etcd)
        if revision is None:
            return False
        etcd.call("kv/compaction", {"revision": revision})
    except EtcdUnavailableError as error:
        return ALREADY_COMPACTED in str(error)
    return True


def _revision_if_ours(etcd: Etcd) -> int | None:
    """Return the current revision if etcd has keys, and all belong to replicated stores. Otherwise return None."""
    listing = etcd.call("kv/range", ALL_KEYS | {"keys_only": True, "limit": MAX_KEYS})
    encoded_keys = {_text(row["key"]): row["key"] for row in listing.get("kvs", ())}
    if listing.get("more") or not encoded_keys:
        return None

    # Only the values that may be another store's record are read: those of an application are not our business.
    other_keys = {key for key in encoded_keys if not key.startswith(f"{etcd.prefix}/")}
    for prefix in {key.rpartition("/")[0] for key in other_keys}:
        record_key = f"{prefix}/{RECORD}"
        if record_key not in other_keys or not _is_record(etcd, encoded_keys[record_key]):
            return None
        other_keys -= {record_key, f"{prefix}/{FLOOR}"}
    return None if other_keys else int(listing["header"]["revision"])


def _is_record(etcd: Etcd, encoded_key: str) -> bool:
    """Return whether a key's value is a leadership record."""
    try:
        (row,) = etcd.call("kv/range", {"key": encoded_key})["kvs"]
        LeadershipRecord.from_value(json.loads(_text(row["value"])))
    except ValueError, LookupError, TypeError:
        return False
    return True


def _warn_if_filling(etcd: Etcd) -> None:
    metrics = _metrics(etcd)
    if USED_BYTES not in metrics or QUOTA_BYTES not in metrics:
        rarely.warning(
            "this host cannot compact etcd, nor read its size at /metrics. Allow that request, and start etcd with "
            "--auto-compaction-retention=1h: once its history has filled it, no host can take over"
        )
    elif 0 < WARNING_SHARE * metrics[QUOTA_BYTES] <= metrics[USED_BYTES]:
        rarely.warning(
            "etcd uses %.1f MiB of its quota of %.1f MiB, and once it is full, no host can take over. This store adds "
            "up to one revision a second, and does not compact an etcd that others may use: start etcd with "
            "--auto-compaction-retention=1h, or raise its --quota-backend-bytes if it has that option already",
            metrics[USED_BYTES] / MIB,
            metrics[QUOTA_BYTES] / MIB,
        )


def _metrics(etcd: Etcd) -> Mapping[str, float]:
    """Return etcd's metrics; none if it works but withholds them. Raises `EtcdUnavailableError` in an outage."""
    with contextlib.suppress(EtcdUnavailableError):
        return etcd.metrics()
    etcd.get(RECORD)
    with contextlib.suppress(EtcdUnavailableError):  # An outage may have ended just now.
        return etcd.metrics()
    return {}


def _text(encoded: str) -> str:
    return base64.b64decode(encoded).decode(errors="surrogateescape")
