"""The tasks of a Django project, for `tests/unit`. Importing it needs configured settings."""

import asyncio
from functools import wraps

from django.db import connection

from kafkalite.contrib.django.compat import tasks

task = tasks.task
calls: list[object] = []
"""What `note` was called with, in this process."""
during: list = []
"""Functions, of which each call of `scripted` takes one."""


@task
def note(value=None, **named):
    calls.append(value)
    return [value, named]


@task
async def double(number):
    await asyncio.sleep(0)
    return 2 * number


@task(takes_context=True)
def scripted(context, *_):
    return during.pop(0)(context)


def plain():
    calls.append("plain")


@task
def query():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 42")
        calls.append(connection.connection)
        return cursor.fetchone()


def with_a_user(function):
    @wraps(function)
    def wrapper(*arguments, **named):
        return function("alice", *arguments, **named)

    return wrapper


@task
@with_a_user
def decorated(user, calls_itself=False):
    return decorated.func(1, 2) if calls_itself else user
