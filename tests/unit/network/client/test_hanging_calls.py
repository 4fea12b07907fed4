"""The timeout for calls that can hang."""

import threading
from unittest.mock import Mock, patch

import pytest

from kafkalite.network.client.kafka.hanging_calls import returns_within
from tests.unit.network.client.kit import TIMEOUT


def test_a_late_call_is_abandoned() -> None:
    may_return = threading.Event()

    has_returned = returns_within(0.01, may_return.wait)
    may_return.set()

    assert not has_returned


def test_the_error_of_a_call_is_raised() -> None:
    with pytest.raises(LookupError):
        returns_within(TIMEOUT, Mock(side_effect=LookupError))


def test_the_call_is_made_even_if_no_thread_can_start() -> None:
    call = Mock()

    with patch.object(threading.Thread, "start", side_effect=RuntimeError):
        has_returned = returns_within(TIMEOUT, call)

    assert has_returned
    call.assert_called_once_with()
