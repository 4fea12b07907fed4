"""Continuous backup to object storage, and restore to a point in time. This package needs the extra `backup`.

    import kafkalite
    from kafkalite.backup import Uploader, restore

    with kafkalite.connect("shop.klite") as store, Uploader(store, "s3://bucket/shop"):
        ...  # commits are uploaded every second

    restore("s3://bucket/shop", "restored.klite")

Credentials come from the provider's usual environment variables, such as `AWS_ACCESS_KEY_ID`.

Modules:

    archive    the names and the format of a backup's objects
    bucket     reads and writes objects
    clients    obstore's settings and time limits
    failures   what a failed request means
    forks      refuses a forked child in which obstore would hang
    shipper    decides what to upload next, and uploads it
    uploader   `Uploader`, which does that periodically
    restoring  `restore`

Terms:

    *backup log*         The numbered sequence of objects with the journal's bytes, which all uploaders of a URL share.
    *backup snapshot*    The whole journal as of one moment, in objects of its own.
    *backup generation*  A backup snapshot, and the backup log from that moment on.
    *fencing token*      A store's era divided by `RESTORE_ERAS`. A restored store gets a higher one, so that the
                         original cannot take the backup back.

Within this package, the first three go without the word "backup". Journal, segment, chain, era, durable and retain are
terms of `storage`, and position is from `formats`.
"""

from kafkalite.backup.restoring import restore
from kafkalite.backup.uploader import Uploader
from kafkalite.reports import RestoreReport

__all__ = ["RestoreReport", "Uploader", "restore"]
