"""A compaction that keeps a tombstone forces another one delete_retention_ms later, which stamps new tombstones, and so on. So a topic with
steady deletes is rewritten every day as often as on its busiest day, however large it grows and however little of it is dirty.
Right: about one rewrite per delete_retention_ms is enough to remove tombstones (docs/how-to/retention.md: dirty ratio and lag decide).
Here a "day" is 3 s, and the cleaner runs every 0.1 s."""
import sys
import time

import kafkalite

DAY, KEYS, VALUE = 3.0, 2000, b"x" * 100
with kafkalite.connect("table.klite", durability="none", log_retention_check_interval_ms=100) as store:
    table = store.topic("table", value=kafkalite.optional(bytes), cleanup_policy="compact", delete_retention_ms=int(DAY * 1000))
    number = 0

    def for_days(days, change):
        global number
        end = time.monotonic() + days * DAY
        while time.monotonic() < end:
            number += 1
            change()
            time.sleep(0.05)

    for_days(1, lambda: table.append_many([VALUE] * 20 + [None], keys=[b"hot"] * 20 + [b"old %d" % number]))  # small and busy
    table.append_many([VALUE] * KEYS, keys=[b"%d" % key for key in range(KEYS)])  # it has grown
    for_days(1, lambda: table.append(None, key=b"%d" % number))  # from now on, only a trickle of deletes
    before = store.admin.stats().appended_bytes
    for_days(2, lambda: table.append(None, key=b"%d" % number))
    rewrites = (store.admin.stats().appended_bytes - before) / (KEYS * len(VALUE)) / 2
text = f"with a trickle of deletes, the whole table was rewritten {rewrites:.1f} times per delete_retention_ms"
if rewrites > 3:
    print(f"DEFECT: {text}")
    sys.exit(1)
print(f"ok: {text}")
