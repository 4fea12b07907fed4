"""A command's options from a TOML file and from the environment. The names and types are those of its parameters.

    --http-port 9308        [serve]  http-port = 9308                 KAFKALITE_SERVE_HTTP_PORT=9308
    -c num.partitions=3     [serve.config]  num.partitions = 3        KAFKALITE_SERVE_CONFIG_NUM_PARTITIONS=3
    --log-level debug       log-level = "debug"                       KAFKALITE_LOG_LEVEL=debug

An option that declares its own variable, like the last one, is shared: it may also be at the top of the file. Errors
name the key or the variable and never its value, which may be a secret.
"""

import os
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

import click

from kafkalite.cli.command import ARGUMENT
from kafkalite.config import as_text

SECTIONS: Final = ("backup", "cluster.run", "metrics", "mirror", "serve", "tasks.run", "work")
SHARED: Final = ("log-format", "log-level", "store", "command-config")
FILE_OPTION: Final = "config_file"
SETTINGS_KEY: Final = "config"
_SERVICE_LINK: Final = re.compile(r"_SERVICE_(HOST|PORT)\w*=|_PORT_\d+_(TCP|UDP)\w*=|_PORT=(tcp|udp)://")
"""The variables that Kubernetes sets for a service with a name such as kafkalite-metrics."""


class Configuration:
    """The values for one command. What is read later overrides what was read before."""

    def __init__(self, section: str, parameters: Iterable[click.Parameter]) -> None:
        self.values: dict[str, Any] = {}
        """The values by parameter name, in the form of click's `default_map`."""
        self.settings: dict[str, str] = {}
        """The settings of `-c`. They are kept apart, because the command line overrides each one separately."""
        self._section = section
        self._parameters = {
            _key(parameter): parameter for parameter in parameters if parameter.name not in (ARGUMENT, FILE_OPTION)
        }

    def read_file(self, path: str) -> None:
        """Read the shared keys and the command's section. Raises `click.UsageError`."""
        document = _load(path)
        sections = _sections(document)
        own_section = sections.get(self._section, {})
        if isinstance(own_section, dict):
            # The log format is read first, because it applies to the errors below.
            shared_format = document.get("log-format", "text")
            self.values["log_format"] = own_section.get("log-format", shared_format)

        for name, table in sections.items():
            if name in SHARED:
                if name in self._parameters:
                    self._set_from_file(name, table, f"{name} in {path}")
            elif name in self._parameters and name not in SECTIONS:
                raise click.UsageError(f"{name} is at the top of {path}: move it below [{self._section}]")
            elif name not in SECTIONS:
                raise _unknown(f"{path} has the unknown key or section {name!r}", name, [*SECTIONS, *SHARED])
            elif not isinstance(table, dict):
                raise click.UsageError(f"{name} in {path} must be a section: write [{name}], and its options below")

        for key, value in own_section.items():
            if key not in self._parameters:
                raise _unknown(f"[{self._section}] in {path} has the unknown key {key!r}", key, self._parameters)
            self._set_from_file(key, value, f"{key} in [{self._section}] of {path}")

    def read_environment(self) -> None:
        """Read the command's variables. An empty one counts as unset. Raises `click.UsageError`."""
        prefix = _variable(f"kafkalite.{self._section}.")
        known = {
            str(parameter.envvar or prefix + _variable(key)): parameter for key, parameter in self._parameters.items()
        }
        settings_prefix = prefix + _variable(f"{SETTINGS_KEY}.")
        # `-c` has a variable for each setting, and none of its own.
        has_settings = known.pop(settings_prefix.removesuffix("_"), None) is not None

        for name, text in os.environ.items():
            if not text or _SERVICE_LINK.search(f"{name}={text}"):
                continue
            if name in known:
                parameter = known[name]
                texts = text.replace(",", " ").split() if parameter.multiple else [text]
                self._set(parameter, texts, name)
            elif has_settings and name.startswith(settings_prefix):
                self.settings[name.removeprefix(settings_prefix).lower().replace("_", ".")] = text
            elif name.startswith(prefix):
                names = list(known)
                if has_settings:
                    names.append(f"{settings_prefix}NAME")
                raise _unknown(f"the environment has the unknown variable {name}", name, names)

    def _set_from_file(self, key: str, value: Any, where: str) -> None:
        """Check and set the value of a TOML key. `where` names the key and the file, for error messages."""
        parameter = self._parameters[key]
        if key == SETTINGS_KEY:
            if not isinstance(value, dict):
                raise click.UsageError(f"{where} must be a table: list the settings below [{self._section}.{key}]")
            self.settings.update(_flattened(value, where))
            return

        items = value if parameter.multiple and isinstance(value, list) else [value]
        if any(type(item) not in _toml_types(parameter) for item in items):
            hint = "; remove the quotes" if isinstance(value, str) else ""
            raise click.UsageError(f"{where} has the wrong type: it must be {_expected(parameter)}{hint}")
        self._set(parameter, [as_text(item) for item in items], where)

    def _set(self, parameter: click.Parameter, texts: list[str], where: str) -> None:
        if not all(_is_valid(parameter, text) for text in texts):
            raise click.UsageError(f"{where} is not valid: it must be {_expected(parameter)}")
        value: Any = texts if parameter.multiple else texts[0]
        if _toml_types(parameter) == (bool,):
            value = click.BOOL(value)
        self.values[str(parameter.name)] = value


def _key(parameter: click.Parameter) -> str:
    """Return the first long name of an option without its dashes, or the name of an argument."""
    name = next((flag for flag in parameter.opts if flag.startswith("--")), parameter.opts[0])
    return name.lstrip("-").replace("_", "-")


def _variable(key: str) -> str:
    return re.sub("[.-]", "_", key).upper()


def _load(path: str) -> dict[str, Any]:
    if "\n" in path:
        raise click.UsageError("--config-file takes the path of a file, not its contents")
    try:
        return tomllib.loads(Path(path).read_text(encoding="utf-8-sig"))
    except OSError as error:
        raise click.UsageError(f"cannot read the configuration file {path}: {error.strerror}") from None
    except ValueError as error:
        # The parser's message may quote the file, so only its line and column are shown.
        match = re.search(r" \(at [^()]*\)$", str(error))
        place = match[0] if match else ""
        raise click.UsageError(
            f"{path} is not valid TOML in UTF-8{place}: quote strings, and set each key once"
        ) from None


def _sections(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the top-level entries, with the commands of a group as `group.command`."""
    groups = {name.partition(".")[0] for name in SECTIONS if "." in name}
    entries: dict[str, Any] = {}
    for name, value in document.items():
        if name in groups and isinstance(value, dict):
            loose_keys = [key for key, inner in value.items() if not isinstance(inner, dict)]
            if loose_keys:
                section = next(known for known in SECTIONS if known.startswith(f"{name}."))
                raise click.UsageError(f"the configuration file has {loose_keys[0]} below [{name}]: write [{section}]")
            entries |= {f"{name}.{key}": inner for key, inner in value.items()}
        else:
            entries[name] = value
    return entries


def _flattened(table: Mapping[str, Any], where: str, prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield settings by their dotted names. TOML reads an unquoted one as nested tables."""
    for key, value in table.items():
        name = prefix + key.replace("_", ".")
        if isinstance(value, dict):
            yield from _flattened(value, where, f"{name}.")
        elif isinstance(value, str | int | float):
            yield name, as_text(value)
        else:
            raise click.UsageError(f"{name} of {where} has the wrong type: it must be a string, a number or a boolean")


def _unknown(problem: str, name: str, known: Iterable[str]) -> click.UsageError:
    similar_names = get_close_matches(name, list(known), n=1)
    if similar_names:
        return click.UsageError(f"{problem}: did you mean {similar_names[0]}?")
    return click.UsageError(f"{problem}: use {', '.join(known)}")


def _toml_types(parameter: click.Parameter) -> tuple[type, ...]:
    """Return the Python types that a parameter's value may have in the TOML file."""
    if isinstance(parameter.type, click.types.BoolParamType):
        return (bool,)
    if isinstance(parameter.type, click.types.IntParamType):
        return (int,)
    if isinstance(parameter.type, click.types.FloatParamType):
        return int, float
    # An option such as `--backoff 5` is a string that its callback parses, so TOML may give it as a number.
    is_parsed_later = parameter.type is click.STRING and parameter.callback is not None
    return (str, int, float) if is_parsed_later else (str,)


def _is_valid(parameter: click.Parameter, text: str) -> bool:
    """Return whether a parameter accepts a text. click's own error is not used, because it quotes the value."""
    if isinstance(parameter.type, click.File):  # Converting the value would open the file.
        return text == "-" or os.path.exists(text)  # noqa: PTH110  (`Path` raises for a long name)
    try:
        parameter.type.convert(text, parameter, None)
    except click.BadParameter, ValueError:
        return False
    is_file_contents = "\n" in text or "-----BEGIN" in text
    return not (isinstance(parameter.type, click.Path) and is_file_contents)


def _expected(parameter: click.Parameter) -> str:
    """Describe the valid values of a parameter, for an error message."""
    kind = parameter.type
    if isinstance(kind, click.Choice):
        return f"one of {', '.join(map(str, kind.choices))}"
    if isinstance(kind, click.File | click.Path):
        return "the path of an existing file or directory" if getattr(kind, "exists", True) else "a path"

    names: dict[tuple[type, ...], str] = {(bool,): "true or false", (int,): "an integer", (int, float): "a number"}
    type_name = "a string" if kind is click.STRING else f"a valid {kind.name}"
    text = names.get(_toml_types(parameter), type_name)

    if isinstance(kind, click.IntRange | click.FloatRange) and kind.min is not None:
        text += f" above {kind.min}" if kind.min_open else f" from {kind.min}"
        if kind.max is not None:
            text += f" to {kind.max}"
    return f"{text}, or a list of those" if parameter.multiple else text
