"""The rules of the in-sync replicas at their boundaries. `model` runs them together, in random order."""

from kafkalite.replication.in_sync import FollowerProgress, InSync, after_takeover
from kafkalite.storage.journal.segment import JournalEnd

END = JournalEnd(20, 0)


def leader(in_sync: str, **positions: int) -> InSync:
    """The leader `a`, which took over with a journal that ends at 20 and is published up to 10."""
    rules = InSync("a", list(in_sync), END, JournalEnd(10, 0))
    rules.followers = {copy: FollowerProgress(copy, position) for copy, position in positions.items()}
    return rules


def test_a_commit_needs_all_in_sync_replicas_and_at_least_two() -> None:
    assert leader("abc", b=20, c=20).publish(END)
    assert leader("ab", b=20, c=0).publish(END)
    assert not leader("abc", b=20, c=19).publish(END)
    assert not leader("abc", b=20).publish(END)
    assert not leader("a", b=20).publish(END)


def test_two_replicas_stay_in_sync() -> None:
    assert leader("abc").propose([], late="bc") == ["a", "c"]
    assert leader("ab").propose([], late="b") is None
    assert leader("ab", c=20).propose("c", late="b") == ["a", "c"]


def test_a_replica_is_waited_for_before_it_is_added_with_all_that_the_leader_found() -> None:
    rules = leader("ab", b=20, c=19)
    assert rules.propose("c", late=[]) is None
    assert rules.missing(20) == ["c"]
    assert rules.propose([], late="c") == ["a", "b"]  # a request to add it may still be on its way


def test_a_replica_is_waited_for_until_its_removal_is_known_to_be_the_last_write() -> None:
    rules = leader("abc", b=20)
    rules.adopt(["a", "b"], "bc", is_written=False)
    assert not rules.publish(END)
    rules.adopt(["a", "b"], "bc", is_written=True)
    assert rules.publish(END)


def test_an_in_sync_replica_without_published_data_needs_a_new_id() -> None:
    cases = [("b", 9), ("b", 10), ("c", 9)]
    assert [leader("ab").has_lost_data(*one) for one in cases] == [True, False, False]


def test_a_read_needs_later_answers_of_all_followers_or_of_etcd() -> None:
    rules = leader("abc", b=20, c=20)
    rules.round_in_etcd = 1
    assert not rules.is_leadership_verified(1)  # its predecessor may have published up to 20
    assert rules.publish(END)
    assert rules.is_leadership_verified(1)
    rules.followers["b"] = FollowerProgress("b", 20, 2)
    assert not rules.is_leadership_verified(2)
    rules.followers["c"] = FollowerProgress("c", 20, 2)
    assert rules.is_leadership_verified(2)


def test_only_an_in_sync_replica_takes_over() -> None:
    assert after_takeover("c", "a", ["a", "b"]) is None
    assert after_takeover("b", "a", ["a", "b"]) == ["a", "b"]
    assert after_takeover("b", "a", ["a", "b", "c"]) == ["b", "c"]
    assert after_takeover("a", "a", ["a", "b", "c"]) == ["a", "b", "c"]
