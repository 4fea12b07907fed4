"""The programs of a writer, a reader and a mirror, for tests that kill them."""

WRITE = """
import random, sys, time
import kafkalite
draw = random.Random(int(sys.argv[2]))
with kafkalite.connect(sys.argv[1]) as store, store.producer(linger_ms=1) as producer:
    print("ready", flush=True)
    number = 0
    while True:
        for _ in range(draw.randrange(1, 400)):
            number += 1
            topic, size = draw.choice(["orders", "users"]), draw.choices([0, 10, 5000], [10, 10, 1])[0]
            producer.send(topic, b"%d:" % number + bytes(size), key=b"%d" % draw.randrange(50))
        producer.flush()
        time.sleep(0.01)
"""
READ = """
import sys
import kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    with store.consumer_group("billing", ["orders"], auto_commit_interval_ms=20) as group:
        print("is a member", flush=True)
        for record in group:
            pass
"""
MIRROR = """
import sys
from kafkalite.mirror import Mirror, mirror
mirror.COMMIT_BYTES = 100_000
mirror.GROUP_SECONDS = 0.05
mirror.TOPIC_SECONDS = 0.05
Mirror(sys.argv[1], sys.argv[2], progress=lambda status: print(status.records, flush=True)).run()
"""
