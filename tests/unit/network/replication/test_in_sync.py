"""The rules of the in-sync replicas at their boundaries. `model` runs them together, in random order."""

from kafkalite.network.replication.in_sync import FollowerProgress, InSync, LeaderWatch, after_takeover
from kafkalite.network.replication.record import LeadershipRecord
from kafkalite.storage.journal.segment import JournalEnd

END = JournalEnd(20, 0)


def leader(in_sync: str, **positions: int) -> InSync:
    """The leader `a`, which took over with a journal that ends at 20 and is published up to 10."""
    rules = InSync("a", list(in_sync), END, JournalEnd(10, 0))
    rules.followers = {replica_id: FollowerProgress(replica_id, position) for replica_id, position in positions.items()}
    return rules


def test_a_commit_needs_all_in_sync_replicas_and_at_least_two() -> None:
    assert leader("abc", b=20, c=20).publish(END)
    assert leader("ab", b=20, c=0).publish(END)
    assert not leader("abc", b=20, c=19).publish(END)
    assert not leader("abc", b=20).publish(END)
    assert not leader("a", b=20).publish(END)


def test_two_replicas_stay_in_sync() -> None:
    assert leader("abc").propose([], late="bc") is None
    assert leader("abc").propose([], late="b") == ["a", "c"]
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
    assert [leader("ab").has_lost_data(*case) for case in cases] == [True, False, False]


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


def test_a_host_discards_its_store_only_if_it_is_not_waited_for_and_two_intact_replicas_are_in_sync() -> None:
    assert leader("ab").may_discard("c", intact="ab")
    assert not leader("abc").may_discard("c", intact="ab")
    assert not leader("ab").may_discard("c", intact="ac")
    assert not leader("a").may_discard("c", intact="ab")
    rules = leader("ab", c=19)
    rules.propose("c", late=[])  # a request to add it may follow
    assert not rules.may_discard("c", intact="ab")


RECORD = LeadershipRecord(7, "a", ["a", "b"], "", "")


def test_a_pre_vote_is_due_for_an_in_sync_replica_whose_leader_is_silent_or_dead() -> None:
    watch = LeaderWatch()
    assert [watch.is_due("b", RECORD, now, 3) for now in (100, 103, 104)] == [False, False, True]
    assert not watch.is_due("c", RECORD, 104, 3)
    watch.hear(6, 104)  # a deposed leader
    assert watch.is_due("b", RECORD, 104, 3)
    watch.hear(7, 104)
    assert not watch.is_due("b", RECORD, 105, 3)
    watch.dead_epoch = 7
    assert watch.is_due("b", RECORD, 105, 3)
    watch.hear(7, 105)  # a firewall refused the connections
    assert not watch.is_due("b", RECORD, 105, 3)


def test_a_host_vouches_only_for_a_leader_that_it_has_heard() -> None:
    watch = LeaderWatch()
    watch.expect(7, 100)
    assert not watch.heard_epoch(100, 3)
    watch.hear(7, 100)
    assert [watch.heard_epoch(now, 3) for now in (102, 103)] == [7, 0]
    watch.dead_epoch = 7
    assert not watch.heard_epoch(100, 3)


def test_a_pre_vote_needs_an_answer_and_no_follower_that_hears_the_leader() -> None:
    cases: list[dict[str, int]] = [{}, {"c": 7}, {"c": 8}, {"a": 0, "c": 7}, {"c": 0}, {"c": 6}, {"a": 0}]
    assert [LeaderWatch().wins("b", RECORD, heard_epochs, 0) for heard_epochs in cases] == [False] * 4 + [True] * 3


def test_a_leader_that_answers_only_for_itself_gets_one_more_timeout() -> None:
    watch = LeaderWatch()
    for now in (100, 200):
        watch.hear(7, now - 4)
        assert not watch.wins("b", RECORD, {"a": 7, "c": 0}, now)
        assert [watch.is_due("b", RECORD, now + later, 3) for later in (3, 4)] == [False, True]
        assert watch.wins("b", RECORD, {"a": 7, "c": 0}, now + 4)


def test_nobody_can_vouch_for_a_leader_that_has_restarted_or_was_replaced() -> None:
    for replica_id, record in ("a", RECORD), ("b", RECORD._replace(in_sync=["b", "c"])):
        assert LeaderWatch().is_due(replica_id, record, 0, 3)
        assert LeaderWatch().wins(replica_id, record, {"c": 7}, 0)


def test_a_leader_whose_link_flaps_counts_as_silent_until_it_is_steady() -> None:
    watch = LeaderWatch()
    for now in 100, 102, 102.5, 103, 105, 105.5:
        watch.hear(7, now, 3)
    assert watch.is_due("b", RECORD, 105.5, 3) is True
    assert watch.heard_epoch(105.5, 3) == 0
    watch.hear(7, 106.5, 3)
    assert watch.is_due("b", RECORD, 106.5, 3) is False
    assert watch.heard_epoch(106.5, 3) == 7


def test_a_leader_that_has_stepped_down_needs_no_answer() -> None:
    """While two hosts are down, its clients then learn that there are not enough replicas."""
    assert LeaderWatch().wins("a", RECORD, {}, 0)
