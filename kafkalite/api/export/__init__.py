"""Topics as Arrow tables, and the results of queries as files.

Modules:

    arrow    `Topic.to_arrow`
    files    writes a result to a file, atomically
    parquet  writes a result as Parquet
"""
