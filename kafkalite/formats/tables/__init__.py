"""Records as tables: the columns of a topic, and the conversion of its records to Arrow.

`Topic.to_arrow`, SQL and the console share this package. It knows no backend: records come from the protocols in
`readers`, which the public `Store` and `Topic` implement. `layout` and the modules that it uses for column types need
pyarrow (extra `sql`).
"""
