"""An interrupt that arrives as `with` acquires a lock does not leave the lock held."""

import _thread
import signal
import threading
import time

import pytest

from kafkalite.runtime import mutex


@pytest.fixture
def ctrl_c_raises():
    previous_handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous_handler)


def is_free(lock):
    """Return whether another thread can acquire the lock."""
    results = []
    thread = threading.Thread(target=lambda: results.append(lock.acquire(blocking=False)))
    thread.start()
    thread.join()
    return results == [True]


@pytest.mark.usefixtures("ctrl_c_raises")
@pytest.mark.parametrize("kind", [mutex.Lock, mutex.RLock, mutex.Condition])
def test_an_interrupt_that_is_pending_when_the_lock_is_acquired(kind):
    lock = kind()
    is_held = threading.Event()

    def hold_and_interrupt():
        with lock:
            is_held.set()
            time.sleep(0.05)
            _thread.interrupt_main()  # This does not end the wait, so the handler runs once the lock is acquired.

    def wait_for_lock():
        holder.start()
        is_held.wait()
        with lock:
            holder.join()

    holder = threading.Thread(target=hold_and_interrupt)
    with pytest.raises(KeyboardInterrupt):
        wait_for_lock()
    holder.join()

    assert is_free(lock)


def test_a_lock_is_held_for_the_length_of_the_block():
    lock = mutex.Lock()

    with lock:
        assert lock.locked()
        assert not is_free(lock)

    assert not lock.locked()


def test_a_reentrant_lock_is_held_until_its_outermost_block_ends():
    lock = mutex.RLock()

    with lock:
        with lock:
            assert lock.is_own()
        assert not is_free(lock)

    assert not lock.is_own()
    assert is_free(lock)
