"""Append the new rows of the table `orders` to a topic of the same name."""

from tempfile import TemporaryDirectory

import dlt
from dlt.sources.sql_database import sql_table

import kafkalite
from kafkalite.contrib.dlt import destination

orders = sql_table("sqlite:///shop.db", "orders", incremental=dlt.sources.incremental("id"))  # or postgresql://…

with kafkalite.connect("shop.klite") as store, TemporaryDirectory() as folder:
    pipeline = dlt.pipeline("load", folder, destination=destination(store))
    pipeline.run(orders)
