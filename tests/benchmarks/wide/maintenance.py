"""Erasure, compaction, backups, checks and copies, beside the SQL that does the same in SQLite."""

import kafkalite
from tests.benchmarks.wide.inputs import HEADERS, KEYED, KEYED_64, LARGE, LARGE_64, LONG_KEYS, MEDIUM, database
from tests.benchmarks.wide.rows import count, fresh, row


def maintaining(data, work, **settings):
    """Return a side that calls `work(store)`, and counts the records afterward. With settings, it makes a new store."""

    def side(clock):
        with kafkalite.connect(data.new_store(**settings) if settings else data.store) as store:
            with clock:
                work(store)
            return count(data.topic(store).read())

    return side


def executing(path, script):
    """Return a side that runs a script in the database that `path()` returns, and counts the rows afterward."""

    def side(clock):
        with database(path()) as db:
            with clock:
                db.executescript(script.replace("NEW", fresh(".db")))
            return db.execute("SELECT count(*) FROM orders").fetchone()[0]

    return side


@row("delete-key", "sqlite3", KEYED, LONG_KEYS)
def delete_key(data):
    """Delete 20 keys, one at a time."""
    keys = data.keys[:20]
    ours = maintaining(data, lambda store: [data.topic(store).delete_key(key) for key in keys], key_index=True)
    return ours, executing(data.new_db, "".join(f"DELETE FROM orders WHERE key = '{key}';" for key in keys))


@row("compact", "sqlite3", LARGE, KEYED_64)
def compact(data):
    def work(store):
        data.topic(store).alter(cleanup_policy="compact")  # Not earlier, or the cleaner would begin before the clock.
        store.compact()

    script = "DELETE FROM orders WHERE id NOT IN (SELECT max(id) FROM orders GROUP BY key); VACUUM"
    return maintaining(data, work, cleanup_policy="delete"), executing(data.new_db, script)


@row("backup", "sqlite3", LARGE, KEYED_64)
def backup(data):
    ours = maintaining(data, lambda store: store.backup(fresh(".klite")))
    return ours, executing(lambda: data.db, "VACUUM INTO 'NEW'")


@row("check", "sqlite3", LARGE, KEYED_64)
def check(data):
    return maintaining(data, kafkalite.Store.check), executing(lambda: data.db, "PRAGMA integrity_check")


@row("mirror", "sqlite3", LARGE_64, HEADERS)
def mirror(data):
    from kafkalite.mirror import Mirror

    def ours(clock):
        source, target = data.store, fresh(".klite")
        with clock:
            Mirror(source, target).run(until="end")
        with kafkalite.connect(target) as store:
            return count(data.topic(store).read())

    return ours, executing(lambda: data.db, "ATTACH 'NEW' AS copy; CREATE TABLE copy.orders AS SELECT * FROM orders")


@row("repartition", "sqlite3", MEDIUM, LARGE)
def repartition(data):
    """Spread one partition over eight."""

    def ours(clock):
        path = data.new_store()
        with clock:
            kafkalite.repartition(path, "orders", 8)
        with kafkalite.connect(path) as store:
            return count(store.topic("orders").read())

    script = "UPDATE orders SET part = unicode(substr(key, -1)) % 8"
    return ours, executing(lambda: data.new_db("part"), script)
