"""Continuous backup to object storage, and restore to a point in time. This package needs the extra `backup`.

    import kafkalite
    from kafkalite.backup import Uploader, restore

    with kafkalite.connect("shop.klite") as store, Uploader(store, "s3://bucket/shop"):
        ...  # commits are uploaded every second

    restore("s3://bucket/shop", "restored.klite")

Credentials come from the provider's usual environment variables, such as `AWS_ACCESS_KEY_ID`.
"""

from kafkalite.backup.restoring import restore
from kafkalite.backup.uploader import Uploader
from kafkalite.reports import RestoreReport

__all__ = ["RestoreReport", "Uploader", "restore"]
