"""A process keeps a single state object for each topic."""

from kafkalite.common.topic_state import TopicState, TopicStates


def state_with(policy: str) -> TopicState:
    value = {"id": bytes(16), "created_ms": 0, "logs": [[16, 1]], "settings": {"cleanup_policy": policy}}
    return TopicState("t", value, epoch=0)


def test_a_lookup_does_not_forget_that_a_topic_was_compacted() -> None:
    states = TopicStates()
    state = states.keep(state_with("delete"))
    assert not state.was_compacted

    states.keep(state_with("compact"))
    states.keep(state_with("delete"))

    assert not state.is_compacted
    assert state.was_compacted
