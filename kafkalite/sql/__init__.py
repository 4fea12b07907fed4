"""SQL over topics, on DuckDB. `Store.sql` runs statements, and `QueryRunner` runs a store's persistent queries.

    This package needs the extra `sql`.

Modules:

    statement    parses the statements that DuckDB does not know
    syntax       parses and rewrites a SELECT
    ksql         the expressions of ksqlDB that DuckDB lacks
    topics       finds and opens the topics of a query
    columns      checks how a query uses their columns
    database     a private DuckDB database
    lease        lends databases to one query at a time

    query        a SELECT without EMIT
    table        presents a topic to DuckDB
    stored       scans a topic, and skips what a condition excludes
    chunks       builds chunks from single records

    plan         what a streaming query does
    pipeline     runs it, one chunk at a time
    stream       follows its source
    inputs       its topics, as views in the database
    aggregation  GROUP BY
    window       windows
    event_time   the rule that closes them, which `kafkalite.streams` shares
    fillers      whether the queries that fill a topic have caught up
    late         the topic of late records
    state        what it remembers between chunks
    output       turns its changes into rows or records
    changes      runs it for a caller

    commands     CREATE, INSERT INTO, DROP and SHOW QUERIES
    catalog      what the store keeps about persistent queries
    claim        the exclusive right to run one
    persistent   executes one of them, with exactly-once results
    runner       executes all of them, as a service

    unnamed_inserts  continues the INSERT statements of the first releases

Terms:

    *metadata column*   A column that every topic has, such as `_offset`.
    *bind*              To have DuckDB check a query against the current columns of its topics.
    *provisional*       Said of a topic that has no value yet from which to infer columns.
    *table*             A compacted topic, read as the last record of each key.
    *stream*            Any other topic.
    *streaming query*   A query that follows a topic, and emits the changes of its result.
    *source*            The topic that it follows.
    *retract*           To take back a result that was emitted.
    *window*            An interval of timestamps whose records are aggregated together.
    *persistent query*  A streaming query that is kept in the store, and writes to a topic.
    *revision*          A number that increases when CREATE OR REPLACE changes a persistent query.
    *state topic*       The compacted topic with a persistent query's state.
    *query checkpoint*  The record there with the offsets, column types and counts that belong to that state.

Stream time, watermark, late and idle are defined in `event_time`, and filler in `fillers`.
Chunk is a term of `storage`; here, it consists of the records that a query processes at once. Column, widen and dead
letter are from `formats`, and claim is from `backend`.
"""

from kafkalite.runtime.extras import Extra

with Extra("SQL", "sql", error=ModuleNotFoundError):
    from kafkalite.sql.runner import QueryRunner

__all__ = ["QueryRunner"]
