"""The console: a web page that shows and administers a store or a Kafka cluster.

The page has no build step, and loads nothing from other hosts.

Modules:

    server     runs the console
    app        turns the methods of the next group into routes
    access     authorizes requests
    static/    the page

    topics     lists, creates, alters and deletes topics
    records    finds and appends records, and resends dead letters
    groups     lists groups, and resets their offsets
    schemas    the subjects of a schema registry
    tasks      background tasks
    query      runs SQL
    live       samples the store continuously

    activity   compares two samples
    diagnosis  says why a group is behind
    search     scans a topic
    display    renders bytes as text
    listing    filters, sorts and pages a list

Dead letter and format are terms of `formats`. Subject is from `registry`, and persistent query from `sql`.
"""
