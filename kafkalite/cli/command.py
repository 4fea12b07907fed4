"""Commands whose first argument may be the store.

The store is the first argument, `--store PATH`, or the value of KAFKALITE_STORE. Some commands take any number of
arguments, such as topics. Their first argument is the store only if it looks like a path: it has a `/`, or ends in
`.klite`. Without KAFKALITE_STORE, any existing path is the store.
"""

import os
from pathlib import Path
from typing import Any, Final

import rich_click as click

ENVIRONMENT: Final = "KAFKALITE_STORE"
ARGUMENT: Final = "store"
OPTION: Final = "store_named"
SUFFIX: Final = ".klite"
_IS_GIVEN: Final = f"{__name__}.is_given"


class StoreCommand(click.RichCommand):
    """A command that has the `store` argument only if the command line passes the store there."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Determine whether the first argument is the store, and parse accordingly."""
        ctx.meta[_IS_GIVEN] = self._is_store_given(ctx, args)
        return super().parse_args(ctx, args)

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Return the parameters, without the argument `store` if the first argument is something else."""
        parameters = super().get_params(ctx)
        if ctx.meta.get(_IS_GIVEN, True):
            return parameters
        return [parameter for parameter in parameters if parameter.name != ARGUMENT]

    def parse_options(self, ctx: click.Context, args: list[str]) -> tuple[dict[str, Any], list[str]]:
        """Return the options on a command line as text, by parameter name, and its other words."""
        options: list[click.Parameter] = [parameter for parameter in self.params if isinstance(parameter, click.Option)]
        parser = click.Command(self.name, params=options).make_parser(ctx)
        option_values, words, _ = parser.parse_args(list(args))
        return option_values, words

    def _is_store_given(self, ctx: click.Context, args: list[str]) -> bool:
        """Return whether the first word that is not an option is the store, by the rules at the top of this module."""
        option_values, words = self.parse_options(ctx, args)
        arguments = [parameter for parameter in self.params if isinstance(parameter, click.Argument)]
        # `nargs` is -1 for an argument that takes any number of words.
        word_counts = [argument.nargs for argument in arguments if argument.name != ARGUMENT]
        has_fixed_number = all(count > 0 for count in word_counts)
        has_default = self._has_default_store(ctx)

        if has_fixed_number and len(words) > sum(word_counts):
            return True
        if option_values.get(OPTION):
            return False
        if not words:
            return not has_default
        if has_default:
            return not has_fixed_number and looks_like_store(words[0])
        return looks_like_store(words[0]) or Path(words[0]).exists()

    def _has_default_store(self, ctx: click.Context) -> bool:
        """Return whether the configuration file or the environment names a store."""
        if OPTION in (ctx.default_map or {}):
            return True
        return any(parameter.resolve_envvar_value(ctx) for parameter in self.params if parameter.name == OPTION)


def looks_like_store(word: str) -> bool:
    """Return whether a word can only be a path, not a topic or a group."""
    return "/" in word or os.sep in word or word.endswith(SUFFIX)


def store_of(ctx: click.Context) -> str | None:
    """Return the store on the command line so far, for shell completion."""
    return ctx.params.get(ARGUMENT) or ctx.params.get(OPTION)
