"""Benchmarks against comparable packages and the machine's limits: `python -m tests.benchmarks`.

- `overview`: the README's table, in one run with SQLite, Redis and huey, whose programs are in `overview_systems`
- `peers`: SQLite, LMDB, persist-queue, Redis Streams and the bare machine, each used as its documentation recommends
- `experiments`: what is measured, and how
- `calls`: single appends and lookups compared with SQLite
- `events`: an event store of a million events, compared with SQLite
- `ledger`: the commands, feeds and projections of an event-sourced application, compared with SQLite
- `large`: the import, lookups and recovery of twenty million events, compared with SQLite
- `jobs`: worker pools, compared with huey and Celery, which `queues` sets up
- `pipelines`: transactional pools compared with a handwritten loop and Quix Streams, and ordering by key
- `server`, `replicas`: one broker and three, compared with Apache Kafka
- `summary`: the chart and the README's table, from the table that `overview` has written into the benchmark page
- `report`: the table, as text, as Markdown and as JSON

`docs/benchmarks.md` lists every command, and has the tables of `overview`, `ledger`, `large` and `server`.
"""
