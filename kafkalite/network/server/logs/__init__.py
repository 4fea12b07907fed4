"""Reading and appending on behalf of clients: topics, partitions, producers and transactions."""
