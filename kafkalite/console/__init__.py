"""The console: a web page that shows a store or a Kafka cluster.

`server.serve` runs it. `app` has the routes, and `access` authorizes requests. `activity` compares two samples of a
store, and `live` does so continuously. `messages` searches a topic, `display` renders bytes as text, and `query` runs
SQL. The page is in `static/`. It has no build step, and loads nothing from other hosts.
"""
