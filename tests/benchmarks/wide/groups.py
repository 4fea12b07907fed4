"""Consumer groups, job queues and pools, beside SQLite and `multiprocessing`."""

import itertools
import logging
import multiprocessing
import time

import kafkalite
from tests.benchmarks.wide.handler import handle
from tests.benchmarks.wide.inputs import LARGE_64, MEDIUM, MEDIUM_64, SMALL_64, Data, database, decode
from tests.benchmarks.wide.rows import cleanup, count, fresh, new_name, row


def job_queue(data, *, retries=False):
    """Return a side that leases 100 rows at a time, and deletes or releases them. `ts` is when a row is due."""
    due = "SELECT id FROM orders WHERE ts <= ? LIMIT 100"
    lease = f"UPDATE orders SET ts = 9e18 WHERE id IN ({due}) RETURNING id, part, value"

    def side(clock):
        done = deliveries = 0
        with database(data.new_db()) as db, clock:
            while done < data.size:
                now_ms = time.time() * 1000
                with db:
                    jobs = [(i, tries, decode(value)) for i, tries, value in db.execute(lease, [now_ms]).fetchall()]
                failed = {i for i, tries, value in jobs if retries and not tries and value["id"] % 2}
                with db:
                    db.executemany(
                        "UPDATE orders SET part = 1, ts = ? WHERE id = ?", [(now_ms + 10, i) for i in failed]
                    )
                    db.executemany("DELETE FROM orders WHERE id = ?", [(i,) for i, _, _ in jobs if i not in failed])
                done += len(jobs) - len(failed)
                deliveries += len(jobs)
                if not jobs:
                    time.sleep(0.01)
        return deliveries

    return side


def job_loop_of(data, *, retries=False):
    def side(clock):
        deliveries = 0
        with kafkalite.connect(data.store) as store, clock, store.share_group(new_name(), data.topic(store)) as group:
            for job in group.records(until="end"):
                deliveries += 1
                if retries and job.delivery_count == 1 and job.value["id"] % 2:
                    group.release(job, delay=0.01)
        return deliveries

    return side


@row("job-loop", "sqlite3", MEDIUM, MEDIUM_64)
def job_loop(data):
    return job_loop_of(data), job_queue(data)


@row("job-retry", "sqlite3", Data(3000))
def job_retry(data):
    """Release every second job once, with a delay of 10 ms."""
    return job_loop_of(data, retries=True), job_queue(data, retries=True)


@row("job-reject", "sqlite3", Data(500), Data(5000))
def job_reject(data):
    """Move every job to the dead letters, and read those."""
    logging.disable(logging.WARNING)  # Each dead letter is logged.
    cleanup.callback(logging.disable, logging.NOTSET)

    def ours(clock):
        with kafkalite.connect(data.new_store()) as store, clock:
            letters = store.topic("letters")
            with store.share_group("workers", data.topic(store), dead_letter=letters) as group:
                for job in group.records(until="end"):
                    group.reject(job)
            return count(kafkalite.dead_letters(store, letters.name))

    def peer(clock):
        with database(data.new_db()) as db, clock:
            db.execute("CREATE TABLE letters(id INTEGER PRIMARY KEY, key, value, error)")
            while True:
                with db:
                    lease = "UPDATE orders SET ts = 0 WHERE id IN (SELECT id FROM orders LIMIT 100)"
                    jobs = db.execute(f"{lease} RETURNING id, key, value").fetchall()
                if not jobs:
                    return count(db.execute("SELECT * FROM letters"))
                with db:
                    db.executemany("INSERT INTO letters VALUES (?, ?, ?, 'rejected')", jobs)
                    db.executemany("DELETE FROM orders WHERE id = ?", [(job_id,) for job_id, _, _ in jobs])

    return ours, peer


@row("group-rejoin", "sqlite3", SMALL_64, LARGE_64)
def group_rejoin(data):
    """Join a group, process ten records, commit and leave, 20 times, as a job that cron starts would."""

    def ours(clock):
        group_id = new_name()
        with kafkalite.connect(data.store) as store, clock:
            topic = data.topic(store)
            for _ in range(20):
                with store.consumer_group(group_id, topic) as group:
                    count(group.poll(max_records=10, timeout=0))
                    group.commit()

    def peer(clock):
        with database(data.db) as db, database(fresh(".db")) as positions, clock:
            for _ in range(20):
                (position,) = positions.execute("PRAGMA user_version").fetchone()
                position += count(data.select(db, "WHERE id > ? LIMIT 10", [position]))
                positions.execute(f"PRAGMA user_version = {position}")

    return ours, peer


@row("group-lag", "sqlite3", Data(20, partitions=64), Data(200, partitions=64))
def group_lag(data):
    """List the lag of each partition in as many groups as the input has records, ten times."""
    numbers = range(data.partitions)

    def ours(clock):
        with kafkalite.connect(data.new_store()) as store:
            for number in range(data.size):
                store.admin.alter_offsets(
                    f"group-{number}", {kafkalite.TopicPartition("orders", p): 0 for p in numbers}
                )
            with clock:
                return sum(part.lag for _ in range(10) for group in store.admin.groups() for part in group.partitions)

    def peer(clock):
        with database(data.new_db("part")) as db:
            db.execute("CREATE TABLE positions(name, part, position)")
            db.executemany("INSERT INTO positions VALUES (?, ?, 0)", itertools.product(range(data.size), numbers))
            lag_query = "SELECT count(*) FROM orders WHERE part = p.part AND id > position"
            lags = f"SELECT name, part, ({lag_query}) FROM positions p"
            with clock:
                return sum(lag for _ in range(10) for _, _, lag in db.execute(lags))

    return ours, peer


def process_pool(data):
    """Return a side that hands the rows to two processes, and commits its position every 100 rows."""

    def side(clock):
        spawning = multiprocessing.get_context("spawn")
        with database(data.db) as db, database(fresh(".db")) as positions, clock, spawning.Pool(2) as pool:
            for i, _ in enumerate(pool.imap(handle, data.select(db), 100)):
                if i % 100 == 0:
                    positions.execute(f"PRAGMA user_version = {i}")

    return side


def pool(data, join, **options):
    def side(clock):
        with kafkalite.connect(data.store) as store, clock:
            join(store, new_name(), data.topic(store)).run(handle, workers=2, until="end", **options)

    return side


@row("pool", "multiprocessing", MEDIUM_64)
def consumer_pool(data):
    return pool(data, kafkalite.Store.consumer_group), process_pool(data)


@row("pool-by-key", "multiprocessing", MEDIUM_64)
def pool_by_key(data):
    return pool(data, kafkalite.Store.consumer_group, ordering="key", concurrency=8), process_pool(data)


@row("pool-of-jobs", "multiprocessing", MEDIUM, MEDIUM_64)
def pool_of_jobs(data):
    return pool(data, kafkalite.Store.share_group), process_pool(data)
