"""Benchmarks against comparable packages. `docs/benchmarks.md` lists every command, and has the main tables.

`frames` measures `to_arrow`, `append_table` and `send_table` beside SQLite.

The modules that are not commands:

- `measuring`: turns, percentiles and CPU time
- `peers`: what SQLite and Redis need to be measured
- `flush_delay`: an emulated disk with slower flushes
- `overview_systems`, `overview_kafka`, `task_applications`: the programs that `overview` measures
- `queues`, `django_job`: those of `jobs`
- `pipeline_stages`: those of `pipelines`
- `windows`: a persistent query over the flights
- `report`: a table, as text and as Markdown
"""
