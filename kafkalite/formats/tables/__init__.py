"""Records as tables: the columns of a topic, and the conversion of its records to Arrow.

`Topic.to_arrow`, SQL and the console share this package. It knows no backend: records come from the protocols in
`readers`, which the public `Store` and `Topic` implement. `layout` and the modules that it uses for column types need
pyarrow (extra `sql`).

Modules:

    readers           the part of the public API through which records are read
    chunk             the records of several batches as one set of columns
    loading           turns raw keys and values into Python values
    registered        decodes Confluent's wire format

    kinds             `Kind`, the type of a column
    fields            the column types of a Python type or a registered schema
    protobuf_fields   the column types of a Protobuf message
    declared          the column types that are stored with a topic

    columns           the columns that come from the fields of values
    layout            all columns of a topic, and its records as Arrow

Terms:

    *widen*   Of a column: to change its type, so that it also holds a value that did not fit.
    *mixed*   Of a column: widened to text, because no other type holds all of its values.

From `formats` this package borrows column and raw, and from `storage`, chunk.
"""
