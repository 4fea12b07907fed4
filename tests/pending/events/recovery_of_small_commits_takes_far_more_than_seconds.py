"""Checkpoints are spaced by bytes (64 MiB, or the size of the index), but recovery costs 30 to 60 µs for each batch. So a store of 50 MB
in one-record batches recovers for over ten seconds, and the gap grows with the index. A copy of the open files stands for a power cut.
Right: docs/durability.md, "Recovery takes a few seconds even for a store of many gigabytes"; here at most 5 s of CPU."""
import os
import shutil
import sys
import time

import kafkalite

BATCHES = 300_000
os.mkdir("before")
with kafkalite.connect("before/events.klite", durability="interval") as store:
    events = store.topic("events", partitions=5000, key_index=True)
    keys = [b"%d" % number for number in range(200)]  # nearly all in different partitions: quicker than single appends
    for _ in range(BATCHES // len(keys)):
        events.append_many([b"x" * 40] * len(keys), keys=keys)
    store.flush()
    time.sleep(3)  # for a checkpoint in progress
    stats = store.admin.stats()
    shutil.copytree("before", "after", ignore=shutil.ignore_patterns("*-run"))
started = time.process_time()
with kafkalite.connect("after/events.klite") as store:
    seconds = time.process_time() - started
    assert sum(store.topic("events").end_offsets().values()) == BATCHES
text = f"recovery of {stats.appended_bytes // 10**6} MB in {stats.batches} batches took {seconds:.1f} s of CPU"
if seconds > 5:
    print(f"DEFECT: {text}")
    sys.exit(1)
print(f"ok: {text}")
