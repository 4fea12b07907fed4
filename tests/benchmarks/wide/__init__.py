"""`python -m tests.benchmarks.wide`: the features that `overview` leaves out, each beside a likely alternative.

A number is the CPU time for the whole work of its row: this process with its threads, its children, and the server in
the `url-` rows. Memory is how far this process grows meanwhile, including the store's pages that it maps. `64p` means
64 partitions, and `index` means `key_index=True`.

Both sides flush every commit (SQLite: WAL, synchronous=FULL). The peers encode JSON with msgspec or pydantic, as
kafkalite does, and have the indexes that their row needs. It needs Linux, and the programs `sqlite3` and `jq`.
"""
