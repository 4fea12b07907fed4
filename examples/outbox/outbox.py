"""A transactional outbox on SQLAlchemy. Copy this file into your application."""

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from uuid import uuid4

import sqlalchemy as sa
from sqlalchemy.orm import Session

from kafkalite import Store, Transaction, errors

Payload = dict[str, Any]
Publish = Callable[[Transaction, str, Payload], None]

STORE_FAILURES = (
    errors.TransientError,
    errors.IndeterminateError,
    errors.ConflictError,
    errors.OperationalError,
    errors.ClosedError,
)

logger = logging.getLogger(__name__)
table = sa.Table(
    "outbox",
    sa.MetaData(),
    # The id only orders the rows. It cannot identify one, because SQLite and restored databases reuse ids.
    sa.Column("id", sa.BigInteger().with_variant(sa.Integer, "sqlite"), primary_key=True),
    sa.Column("uuid", sa.String(32), nullable=False, unique=True),
    sa.Column("kind", sa.Text, nullable=False),
    sa.Column("payload", sa.JSON, nullable=False),
    sa.Column("error", sa.Text),
)


def add(session: Session, kind: str, payload: Payload) -> None:
    """Insert a row, which is relayed if the session's transaction commits."""
    # Pending updates take their locks first, so the changes of one object get their ids in commit order.
    session.flush()
    session.execute(table.insert().values(uuid=uuid4().hex, kind=kind, payload=payload))


class Relay:
    """Calls `publish(tx, kind, payload)` for each row. What that writes through `tx` is stored exactly once."""

    def __init__(self, engine: sa.Engine, store: Store, publish: Publish) -> None:
        self.engine = engine
        self.store = store
        self.publish = publish
        self.relayed = store.topic("outbox.relayed", key=str, key_index=True)

    def run(self, *, burst: bool = False) -> None:
        """Relay rows forever, or with `burst` until none is waiting."""
        while True:
            if self.relay_batch() == 0:
                if burst:
                    return
                time.sleep(0.1)

    def relay_batch(self, limit: int = 100) -> int:
        """Relay the oldest rows and delete them. Return how many were read."""
        oldest = table.select().where(table.c.error.is_(None)).order_by(table.c.id).limit(limit)
        with self.engine.connect() as db:
            rows = db.execute(oldest).all()

        published = []
        for row in rows:
            try:
                self._publish_once(row.uuid, row.kind, row.payload)
            except STORE_FAILURES:
                raise  # The row is not at fault, so it keeps its place.
            except Exception as error:
                logger.exception("cannot relay outbox row %s; set its error to NULL to retry it", row.uuid)
                with self.engine.begin() as db:
                    db.execute(table.update().where(table.c.uuid == row.uuid).values(error=repr(error)))
            else:
                published.append(row.uuid)

        if published:
            self.store.flush()  # in case the store's durability is not "commit"
            with self.engine.begin() as db:
                db.execute(table.delete().where(table.c.uuid.in_(published)))
        return len(rows)

    def _publish_once(self, uuid: str, kind: str, payload: Payload) -> None:
        while True:
            # A conflict does not prove that another relay has published the row: `publish` may read keys too.
            with suppress(errors.OffsetConflictError):
                with self.store.transaction() as tx:
                    if tx.get(self.relayed, uuid) is None:
                        self.publish(tx, kind, payload)
                        tx.send(self.relayed, b"", key=uuid)
                return
