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
        found = super().get_params(ctx)
        return found if ctx.meta.get(_IS_GIVEN, True) else [each for each in found if each.name != ARGUMENT]

    def parse_options(self, ctx: click.Context, args: list[str]) -> tuple[dict[str, Any], list[str]]:
        """Return the options on a command line as text, by parameter name, and its other words."""
        options: list[click.Parameter] = [each for each in self.params if isinstance(each, click.Option)]
        given, words, _ = click.Command(self.name, params=options).make_parser(ctx).parse_args(list(args))
        return given, words

    def _is_store_given(self, ctx: click.Context, args: list[str]) -> bool:
        given, words = self.parse_options(ctx, args)
        others = [each.nargs for each in self.params if isinstance(each, click.Argument) and each.name != ARGUMENT]
        has_fixed_number = all(number > 0 for number in others)
        has_default = OPTION in (ctx.default_map or {}) or any(
            each.resolve_envvar_value(ctx) for each in self.params if each.name == OPTION
        )
        if has_fixed_number and len(words) > sum(others):
            return True
        if given.get(OPTION) or (has_default and (has_fixed_number or not words)):
            return False
        return not words or looks_like_store(words[0]) or (not has_default and Path(words[0]).exists())


def looks_like_store(word: str) -> bool:
    """Return whether a word can only be a path, not a topic or a group."""
    return "/" in word or os.sep in word or word.endswith(SUFFIX)


def store_of(ctx: click.Context) -> str | None:
    """Return the store on the command line so far, for shell completion."""
    return ctx.params.get(ARGUMENT) or ctx.params.get(OPTION)
