"""Apache Kafka lists no brokers for a moment while its only broker starts or stops. That must not end the process."""

import pytest

from tests.kit import procs

PROGRAM = """
import itertools, sys, kafkalite
from kafkalite.network.server.cluster_metadata import Brokers

online = Brokers.online.fget
numbers = itertools.count()

def omit_brokers_once(skipped_responses):
    first = next(numbers) + 1
    Brokers.online = property(lambda self: {} if next(numbers) == first + skipped_responses else online(self))

with kafkalite.connect(":memory:") as store, kafkalite.serve(store, port=0) as server:
    for skipped_responses in range(4):
        if sys.argv[1] == "connect":
            omit_brokers_once(skipped_responses)
        with kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
            if sys.argv[1] == "ping":
                omit_brokers_once(0)
            remote.ping()
            print(remote.admin.cluster_id == store.admin.cluster_id)
"""


@pytest.mark.parametrize("call", ["connect", "ping"])
def test_a_response_without_brokers_is_survived(call: str) -> None:
    with procs.python(PROGRAM, call) as child:
        assert child.succeed() == ["True"] * 4
