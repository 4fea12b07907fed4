/* ProcessLock.holding (system/locks.py), in two halves. `parts` is the result of ProcessLock.parts().
 *
 * A ProcessLock is two locks: a reentrant one that excludes other threads, and a file lock that excludes other
 * processes. They are acquired in that order.
 */
#include "commit.h"

/* Set `is_held`, under the lock of the threads. Declines if the store is closed, or if `is_held` is set already: then
 * this call has interrupted the holder in its own thread, as a signal handler can. */
static bool mark_held(Commit *commit, PyObject *lock)
{
    if (get_attribute(commit, lock, NAME(ProcessLock, is_held)) != Py_False) {
        return false;
    }
    if (get_attribute(commit, lock, NAME(ProcessLock, is_closed)) != Py_False) {
        return false;
    }
    return set_attribute(lock, NAME(ProcessLock, is_held), Py_True);
}

/* Take the file lock without waiting, and record this process as its holder. Returns false on error, which is an
 * OSError if another process has the lock. */
static bool try_lock_file(Commit *commit, PyObject *parts)
{
    PyObject *lock_function = PyTuple_GetItem(parts, PART_LOCK_FILE);
    if (own(commit, PyObject_CallNoArgs(lock_function)) == NULL) {
        return false;
    }
    PyObject *record_holder = PyTuple_GetItem(parts, PART_RECORD_HOLDER);
    return own(commit, PyObject_CallNoArgs(record_holder)) != NULL;
}

/* Clear the exception if it is a system call's, as `except OSError: interrupts.reraise()` does. Returns false if an
 * exception remains set. */
static bool clear_system_error(void)
{
    if (!PyErr_ExceptionMatches(PyExc_OSError)) {
        return false;
    }

    PyObject *type;
    PyObject *error;
    PyObject *traceback;
    PyErr_Fetch(&type, &error, &traceback);

    /* Without a traceback, no Python code has raised it, and so no signal handler. */
    bool is_interrupt = false;
    if (traceback != NULL) {
        PyErr_NormalizeException(&type, &error, &traceback);
        PyException_SetTraceback(error, traceback);
        /* This is rare, so the function is not kept. */
        PyObject *function = import_from("kafkalite.runtime.interrupts", "is_interrupt");
        if (function != NULL) {
            PyObject *answer = CALL(function, error);
            is_interrupt = answer == Py_True;
            Py_XDECREF(answer);
            Py_DECREF(function);
        }
    }
    if (is_interrupt) {
        PyErr_Restore(type, error, traceback);
        return false;
    }

    Py_DECREF(type);
    Py_XDECREF(error);
    Py_XDECREF(traceback);
    return !PyErr_Occurred();
}

/* Take the file lock. If another process has it, wait in ProcessLock.take, or decline if `timeout` is None. */
static bool lock_file(Commit *commit, PyObject *parts, PyObject *timeout)
{
    if (try_lock_file(commit, parts)) {
        return true;
    }
    if (!clear_system_error()) {
        return false;
    }

    if (timeout == Py_None) {
        return false;
    }
    PyObject *lock = PyTuple_GetItem(parts, PART_LOCK);
    return own(commit, CALL_METHOD(lock, NAME(ProcessLock, take), timeout)) != NULL;
}

/* Acquire both locks, and return true. The caller must then call release_lock(). After a failure, neither is held.
 *
 * Declines if a thread of this process holds the lock. It waits for another process, unless `timeout` is None. */
bool acquire_lock(Commit *commit, PyObject *parts, PyObject *timeout)
{
    if (parts == Py_None) {
        /* gevent has replaced the lock of the threads. */
        return false;
    }

    PyObject *lock_threads = PyTuple_GetItem(parts, PART_LOCK_THREADS);
    if (own(commit, CALL(lock_threads, /* blocking */ Py_False)) != Py_True) {
        return false;
    }
    if (!mark_held(commit, PyTuple_GetItem(parts, PART_LOCK))) {
        call_finally(PyTuple_GetItem(parts, PART_UNLOCK_THREADS), NULL, NULL);
        return false;
    }

    if (!lock_file(commit, parts, timeout)) {
        /* Releasing a file lock that is not held is harmless. */
        release_lock(parts);
        return false;
    }
    return true;
}

/* Release both locks, even if an exception is set. That exception takes precedence over a new one. */
void release_lock(PyObject *parts)
{
    PyObject *type;
    PyObject *error;
    PyObject *traceback;
    PyErr_Fetch(&type, &error, &traceback);

    set_attribute(PyTuple_GetItem(parts, PART_LOCK), NAME(ProcessLock, is_held), Py_False);
    call_finally(PyTuple_GetItem(parts, PART_UNLOCK_FILE), NULL, NULL);
    call_finally(PyTuple_GetItem(parts, PART_UNLOCK_THREADS), NULL, NULL);

    if (type != NULL) {
        PyErr_Restore(type, error, traceback);
    }
}
