"""Topics as Arrow tables, and the results of queries as files."""
