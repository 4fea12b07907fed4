"""ksqlDB reads a struct's field as `source->ts_ms`. If the topic also has a column `ts_ms`, as every Debezium envelope does, kafkalite takes
that column's value as a JSON path, and the result is NULL without a warning, also for a column declared with ksqlDB's STRUCT<…>.
Right: the field's value (streaming-sql.md: "the statements are ksqlDB's"), or an error that names `source.ts_ms`."""
import sys

import kafkalite
from kafkalite.errors import QueryError

with kafkalite.connect("s.klite") as store:
    store.topic("changes", value=kafkalite.JSON).append({"op": "c", "ts_ms": 1500, "source": {"ts_ms": 1000}})
    store.sql("CREATE STREAM changes (op STRING, ts_ms BIGINT, source STRUCT<ts_ms BIGINT>)")
    try:
        (row,) = store.sql("SELECT source->ts_ms AS committed FROM changes EMIT CHANGES LIMIT 1")
    except QueryError:
        print("ok: refused")
        sys.exit(0)
if str(row[0]) != "1000":
    print(f"DEFECT: source->ts_ms is {row[0]!r}, not 1000")
    sys.exit(1)
print("ok: the field's value")
