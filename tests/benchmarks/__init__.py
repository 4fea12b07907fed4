"""kafkalite beside what else a reader can install, and beside the machine's limit: `python -m tests.benchmarks`.

- `peers`: SQLite, LMDB, persist-queue, Redis Streams and the bare machine, each as its documentation would have it used
- `experiments`: what is measured, and how
- `appends`: the single append beside SQLite, from 1 and from 16 processes, and the time until the first one
- `events`: an event store of a million events beside SQLite
- `jobs`: worker pools, compared with huey and Celery, which `queues` sets up
- `pipelines`: transactional pools beside the handwritten loop and Quix Streams, and order by key
- `server`, `replicas`: one broker and three, beside Apache Kafka
- `summary`: the chart and the README's table, from the tables of the benchmark page
- `report`: the table, as text, as Markdown and as JSON
"""
