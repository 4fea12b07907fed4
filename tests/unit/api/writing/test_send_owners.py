"""Attempts that share a batch answer only for their own records in it."""

from contextlib import closing
from contextvars import copy_context

import pytest

import kafkalite
from kafkalite.api.writing.send_owners import SendOwner, context_owner
from kafkalite.api.writing.unstored_sends import temporary_barrier
from kafkalite.errors import DeliveryError


def send_as(owner: SendOwner, producer: kafkalite.Producer, value: bytes) -> None:
    context = copy_context()
    context.run(context_owner.set, owner)
    context.run(producer.send, "doomed", value)


def test_a_failed_attempt_covers_only_what_it_has_sent_while_it_ran(store: kafkalite.Store) -> None:
    store.topic("doomed")
    failed = SendOwner()
    other = SendOwner()
    with temporary_barrier("the test") as sends, closing(store.producer()) as producer:
        send_as(failed, producer, b"covered")
        send_as(other, producer, b"other")
        failed.end(covers_failures=True)
        send_as(failed, producer, b"late")
        store.delete_topic("doomed")
        with pytest.raises(DeliveryError, match="2 records"):
            producer.flush()

        sends.check()  # The other attempt may still take its error.
        other.end(covers_failures=False)
        with pytest.raises(DeliveryError) as raised:
            sends.check()

    assert [record.value for record, _ in raised.value.failures] == [b"other", b"late"]
