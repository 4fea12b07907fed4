"""An abort leaves no transaction open on the cluster, at whichever moment after the first send it comes."""

import time
from collections.abc import Callable

import kafkalite


def test_an_early_abort_hides_no_later_record(open_store: Callable[..., kafkalite.Store]) -> None:
    served = open_store(":memory:")
    with kafkalite.serve(served, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as cluster:
        topic, local = cluster.topic("t"), served.topic("t")
        for step in range(100):
            with cluster.transaction() as transaction:
                transaction.send(topic, b"aborted")
                time.sleep(step * 0.000_03)
                transaction.abort()
            time.sleep(0.005)  # for a request that the client sends too late
            offset = local.append(b"later").offset
            assert local.end_offsets() == {0: offset + 1}
