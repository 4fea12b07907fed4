"""The overloads accept the keyword arguments of their methods, and no others."""

import inspect
from collections.abc import Callable
from typing import get_args, get_origin, get_overloads

import kafkalite
from kafkalite import aio
from kafkalite.config import GroupSettings, TopicSettings
from tests.kit.table import for_each

METHODS = [
    method
    for api in (kafkalite, aio)
    for sender in (api.Producer, api.Transaction)
    for method in (sender.send, sender.send_many, api.Store.topic, api.Store.consumer_group, api.Store.share_group)
]
SETTINGS = {"topic": TopicSettings.__optional_keys__, "consumer_group": GroupSettings.__optional_keys__}


@for_each(METHODS)
def test_the_options_are_the_methods_keyword_arguments(method: Callable[..., object]) -> None:
    named = {
        name
        for name, parameter in inspect.signature(method).parameters.items()
        if parameter.kind is parameter.KEYWORD_ONLY
    }
    (options,) = {get_args(overload.__annotations__["options"])[0] for overload in get_overloads(method)}
    expected = named - {"key", "keys", "value"} | SETTINGS.get(method.__name__, set())
    assert (get_origin(options) or options).__optional_keys__ == expected
