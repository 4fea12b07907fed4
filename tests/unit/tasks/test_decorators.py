"""Tasks whose functions have decorators, which may supply arguments."""

import functools
from datetime import date
from typing import Any

import pytest

from kafkalite.errors import DeserializationError, SerializationError
from kafkalite.tasks import TaskContext, TaskResult, Tasks
from kafkalite.tasks.signature import Signature
from kafkalite.tasks.state import new_state
from tests.unit.tasks.kit import declare

DAY = date(2013, 1, 2)


class Database:
    """Has no JSON form."""


def pass_through(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


def first(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(Database(), *args, **kwargs)

    return wrapper


def by_keyword(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, database=Database(), **kwargs)

    return wrapper


def leading(database: Database, day: date, extra: int = 0) -> int:
    return day.day + extra


async def in_the_middle(day: date, database: Database, extra: int = 0) -> int:
    return day.day + extra


@pytest.mark.real_time
@pytest.mark.parametrize("function", [first(leading), pass_through(by_keyword(in_the_middle))])
def test_a_decorator_supplies_an_argument(app: Tasks, function: Any) -> None:
    task = declare(app, function)
    results = [task.enqueue(DAY), task.enqueue(day=DAY), task.enqueue(DAY, extra=1)]

    app._check_annotations()
    app.run_due()

    assert [result.get(0) for result in results] == [2, 2, 3]
    with pytest.raises(SerializationError, match="'day'"):
        task.enqueue("tomorrow")


def test_a_decorator_works_with_a_context_and_cron(app: Tasks) -> None:
    def job(database: Database, context: TaskContext, day: date = DAY) -> int:
        return context.attempt + day.day

    task = declare(app, first(job), takes_context=True, cron="0 3 * * *")
    results = [task.enqueue(), task.enqueue(date(2013, 1, 5))]

    app.run_due()

    assert [result.get(0) for result in results] == [3, 6]


def test_an_unknown_argument_of_a_decorated_task_is_refused(app: Tasks) -> None:
    task = declare(app, pass_through(lambda user, day: None))

    with pytest.raises(SerializationError, match="'month'"):
        task.enqueue(7, month=1)


def test_an_argument_that_a_decorator_does_not_supply_blocks_the_task(app: Tasks) -> None:
    result = declare(app, first(leading)).enqueue()

    app.run_due()

    assert result.status == "READY"
    assert "missing 1 required positional argument: 'day'" in result.state.reason


def test_an_argument_does_not_get_the_type_of_another_parameter(app: Tasks) -> None:
    def job(user_id: Any, amount: float = 0) -> str:
        return repr(user_id)

    result = declare(app, pass_through(job)).enqueue(1)

    app.run_due()

    assert result.get(0) == "1"


def purge_typed(days: float = 30, limit: int = 1000) -> str:
    return f"{days:g} days, at most {limit}"


def purge_untyped(days: Any = 30, limit: int = 1000) -> str:
    return f"{days:g} days, at most {limit}"


def purge_with_last_option(days: float = 30, limit: int = 1000, is_dry: bool = False) -> str:
    return f"{days:g} days, at most {limit}"


def after_deploy(old: Any, new: Any, *args: Any) -> Any:
    """Store a call of one version of a function, and run it in another."""
    stored = Signature("purge", old, takes_context=False).encode_arguments(args, {})
    restored_args, restored_kwargs = Signature("purge", new, takes_context=False).decode_arguments(stored)
    return new(*restored_args, **restored_kwargs)


@pytest.mark.parametrize("old", [purge_typed, purge_untyped])
@pytest.mark.parametrize("new", [purge_typed, pass_through(purge_with_last_option)], ids=["undecorated", "extended"])
def test_an_argument_keeps_its_parameter_in_a_deploy(old: Any, new: Any) -> None:
    assert after_deploy(pass_through(old), new, 90) == "90 days, at most 1000"


def test_an_ambiguous_call_is_refused_after_its_parameters_have_moved() -> None:
    def old(database: Any, days: Any, limit: Any = 1000) -> None:
        pass

    def new(database: Any, days: Any, is_dry: Any = False, limit: Any = 1000) -> None:
        pass

    with pytest.raises(DeserializationError, match="database, days, limit"):
        after_deploy(pass_through(old), pass_through(new), 90, 5)


def test_a_call_that_fits_only_one_parameter_follows_it_in_a_deploy() -> None:
    def old(days: int, is_dry: bool = False) -> int:
        return days

    def new(is_dry: bool = False, days: int = 30) -> int:
        return days

    assert after_deploy(pass_through(old), pass_through(new), 90) == 90


def test_a_positional_argument_keeps_its_parameter_when_a_decorator_is_added() -> None:
    def job(day: date, *tags: str) -> object:
        return day, tags

    assert after_deploy(job, pass_through(job), DAY, "x") == (DAY, ("x",))


# Calls that earlier commits have stored. Each constant is the output of that commit's `encode_arguments`.


def only(database: Any, day: date, /) -> str:
    return repr(day)


def many(database: Any, *days: date) -> str:
    return repr(days)


def tagged(database: Database, day: date, *tags: str) -> str:
    return repr((day, tags))


def labeled(database: Any, data: bytes, label: str = "", /) -> str:
    return repr((data, label))


def counted(count: int, *days: date) -> str:
    return repr((count, days))


def purge_in(database: Any = None, days: int = 30) -> str:
    return f"{days} days"


def purge_reordered(days: int = 30, database: Any = None) -> str:
    return f"{days} days"


def purge_with_middle_option(days: float = 30, is_dry: bool = False, limit: int = 1000) -> str:
    return f"{days:g} days, at most {limit}"


def run_stored(app: Tasks, function: Any, arguments: str) -> TaskResult[Any]:
    result = declare(app, function)._add(new_state("job", arguments.encode()), None)
    app.run_due()
    return result


@pytest.mark.parametrize(
    ("function", "arguments", "expected"),
    [
        # 1a4e0e68 left out the parameters that a decorator's source showed it to supply.
        (first(only), '[["2013-01-02"],{}]', repr(DAY)),
        (first(leading), '[[],{"day":"2013-01-02"}]', 2),
        (pass_through(counted), '[[1,"2013-01-02"],{}]', repr((1, (DAY,)))),
        # The parent of c530893d stored purge(90) under the later name, and c530893d under the first.
        (pass_through(purge_typed), '[[],{"limit":90},{},1,1]', "90 days, at most 1000"),
        (first(purge_in), '[[],{"database":90},{},0,1]', "90 days"),
        (purge_typed, '[[],{"days":90},{},0,1]', "90 days, at most 1000"),
        # 4ff73f8e
        (first(only), '[["2013-01-02"],{},{},1,1,[]]', repr(DAY)),
        (first(many), '[["2013-01-02","2013-01-02"],{},{},1,2,[]]', repr((DAY, DAY))),
        (first(tagged), '[["2013-01-02","x"],{},{},1,2,[]]', repr((DAY, ("x",)))),
        (first(labeled), '[["aGk="],{},{},1,1,[]]', repr((b"hi", ""))),
        (first(leading), '[[],{"day":"2013-01-02"},{},1,1,[]]', 2),
        (pass_through(purge_typed), '[[90],{},{},1,1,["days","limit"]]', "90 days, at most 1000"),
        (purge_typed, '[[90],{},{},1,1,["days","limit"]]', "90 days, at most 1000"),
    ],
)
def test_a_stored_call_runs_with_its_own_arguments(app: Tasks, function: Any, arguments: str, expected: object) -> None:
    assert run_stored(app, function, arguments).get(0) == expected


@pytest.mark.parametrize(
    ("function", "arguments"),
    [
        # 1a4e0e68: a date or bytes could arrive as a string.
        (first(many), '[["2013-01-02","2013-01-02"],{}]'),
        (first(tagged), '[["2013-01-02","x"],{}]'),
        (first(labeled), '[["aGk="],{}]'),
        # The guessed names above, after a deploy: 90 days would become the limit, or the database.
        (purge_typed, '[[],{"limit":90},{},1,1]'),
        (pass_through(purge_with_middle_option), '[[],{"limit":90},{},1,1]'),
        (purge_reordered, '[[],{"database":90},{},0,1]'),
    ],
)
def test_a_stored_call_with_an_uncertain_meaning_is_blocked(app: Tasks, function: Any, arguments: str) -> None:
    result = run_stored(app, function, arguments)

    assert result.status == "READY"
    assert "not certain" in result.state.reason
