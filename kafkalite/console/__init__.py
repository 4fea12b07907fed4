"""The console: a web page that shows and administers a store or a Kafka cluster.

`server.serve` runs it. `app` turns the methods of `topics`, `records`, `groups`, `schemas` and `live` into routes, and
`access` authorizes requests. `activity` compares two samples of a store, and `live` does so continuously. `search`
scans a topic, `display` renders bytes as text, `listing` pages through long lists, and `query` runs SQL. The page is in
`static/`. It has no build step, and loads nothing from other hosts.
"""
