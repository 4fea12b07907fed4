"""Export the new records of the topic `orders` to Parquet files, and to a DuckDB database."""

from tempfile import TemporaryDirectory

import dlt

import kafkalite
from kafkalite.contrib.dlt import source

with kafkalite.connect("shop.klite", create=False) as store, TemporaryDirectory() as folder:
    files = dlt.destinations.filesystem("lake")
    lake = dlt.pipeline("lake", folder, destination=files, dataset_name="shop")
    lake.run(source(store, "orders", delete_incomplete=True), loader_file_format="parquet")

    database = dlt.destinations.duckdb("reports.duckdb")
    reports = dlt.pipeline("reports", folder, destination=database, dataset_name="shop")
    reports.run(source(store, "orders"), loader_file_format="parquet")  # "csv" for PostgreSQL
