"""The public interface of this tree: Python names with their parameters, and commands with their flags.

    python -m scripts.public_api > tests/testdata/public_api/0.2.0.json

`tests/test_public_api.py` checks that everything in the list of each release still works. The table under "API
stability" in docs/reference/client.md is `PUBLIC`, in words.
"""

from __future__ import annotations

import ast
import contextlib
import enum
import functools
import importlib
import inspect
import io
import json
import pkgutil
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from types import ModuleType
from typing import Any, Final, TypeAlias

import click
import msgspec

from swarmpy.cli import lazy
from swarmpy.cli.main import cli
from swarmpy.daemon.main import parse


class Scope(enum.StrEnum):
    """Which names of a package are public. The values are the manual's words."""

    ALL = "all that it or one of its modules defines or exports"
    DATA_TYPES = "the structs and enums in its modules"
    EXPORTS = "those that it exports, but none in its modules"


PUBLIC: Final = {
    "swarmpy.client": Scope.ALL,
    "swarmpy.deploy": Scope.EXPORTS,
    "swarmpy.errors": Scope.ALL,
    "swarmpy.model": Scope.DATA_TYPES,
}
PROTOCOL_METHODS: Final = ("__call__", "__enter__", "__aenter__", "__iter__", "__aiter__")
MAX_ARGUMENTS: Final = 4
"""Commands are compared for up to this many positional arguments."""

Interface: TypeAlias = Mapping[str, Sequence[str]]
Entries: TypeAlias = Iterable[tuple[str, Sequence[str]]]


def python_names(*, with_imports: bool = False) -> Interface:
    """Return the parameters of each public name, as written in a `def`; a computed default is `...`.

    Args:
        with_imports: also list what a module imports, so that a name may move if its old module re-exports it.
    """
    found: dict[str, Sequence[str]] = {}
    for module, scope in _modules():
        names = {*getattr(module, "__all__", ()), *(vars(module) if with_imports else _defined_in(module))}
        for name in filter(_is_public, names):
            value = getattr(module, name, None)
            is_data_type = isinstance(value, type) and issubclass(value, msgspec.Struct | enum.Enum)
            if is_data_type or scope is not Scope.DATA_TYPES:
                found.update((f"{module.__name__}.{name}{suffix}", shape) for suffix, shape in _describe(value))
    return found


def _modules() -> Iterator[tuple[ModuleType, Scope]]:
    for name, scope in PUBLIC.items():
        package = importlib.import_module(name)
        yield package, scope
        path = () if scope is Scope.EXPORTS else getattr(package, "__path__", ())
        for info in pkgutil.walk_packages(path, f"{name}."):
            yield importlib.import_module(info.name), scope


def _is_public(name: str) -> bool:
    return not name.startswith("_") or name in PROTOCOL_METHODS


@functools.cache
def _statements(module: ModuleType) -> list[ast.stmt]:
    return ast.parse(inspect.getsource(module)).body


def _defined_in(module: ModuleType) -> Iterator[str]:
    """Yield the module's classes, functions and annotated constants."""
    for node in _statements(module):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield node.name
        elif isinstance(node, ast.AnnAssign):
            yield ast.unparse(node.target)


def _describe(value: Any) -> Entries:
    """Return the entries of a value, each named by what follows the value's own name."""
    if isinstance(value, type):
        return _describe_class(value) if value.__module__.startswith("swarmpy.") else [("", [])]
    is_function = inspect.isroutine(value) and callable(value)  # a `cached_property` counts as a routine too
    if is_function and str(getattr(value, "__module__", "")).startswith("swarmpy."):
        return [(" (async)" if inspect.iscoroutinefunction(value) else "", _parameters(value))]
    return [("", [])]


@functools.cache
def _describe_class(cls: type) -> Entries:
    if issubclass(cls, enum.Enum):
        entries: dict[str, Sequence[str]] = {"": []}
        entries.update((f".{member.name} = {member.value!r}", []) for member in cls)
    else:
        entries = {"": _parameters(cls)}
    for base in (base for base in cls.__mro__ if base.__module__.startswith("swarmpy.")):
        for name in filter(_is_public, _members(base)):
            entries.update((f".{name}{suffix}", shape) for suffix, shape in _describe(getattr(cls, name, None)))
    return tuple(entries.items())


def _members(cls: type) -> Iterator[str]:
    """Yield the methods and fields in a class's source, and the attributes that its methods set."""
    for node in _statements(importlib.import_module(cls.__module__)):
        if isinstance(node, ast.ClassDef) and node.name == cls.__name__:
            yield from (
                statement.name
                for statement in node.body
                if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef)
            )
            yield from (
                ast.unparse(statement.target) for statement in node.body if isinstance(statement, ast.AnnAssign)
            )
            for statement in ast.walk(node):
                match statement:
                    case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                        yield name


def _parameters(function: Any) -> list[str]:
    try:
        parameters = inspect.signature(function).parameters.values()
    except ValueError:  # an exception class without a constructor of its own
        return ["*args"]
    written: list[str] = []
    for parameter in parameters:
        if parameter.kind is parameter.KEYWORD_ONLY and not any(word.startswith("*") for word in written):
            written.append("*")
        name = str(parameter.replace(default=parameter.empty, annotation=parameter.empty))  # with its stars
        default = "" if parameter.default is parameter.empty else f"={_literal(parameter.default)}"
        written.append(f"{name}{default}")
    return written


def _literal(value: object) -> str:
    if isinstance(value, enum.Enum):
        return value.name
    return repr(value) if isinstance(value, bool | int | float | str | bytes | tuple | None) else "..."


def commands() -> Interface:
    """Return what each command accepts: `--switch`, `--option=`, `--option=choice` and `N arguments`."""
    return {**dict(_describe_command(cli, click.Context(cli, info_name="swarmpy"))), "swarmpyd": _daemon_flags()}


def _describe_command(command: click.Command, context: click.Context) -> Iterator[tuple[str, list[str]]]:
    arguments = [parameter for parameter in command.params if isinstance(parameter, click.Argument)]
    min_count = sum(max(argument.nargs, 1) for argument in arguments if argument.required)
    max_count = sum(MAX_ARGUMENTS if argument.nargs < 0 else argument.nargs for argument in arguments)
    accepted = {f"{count} arguments" for count in range(min_count, min(max_count, MAX_ARGUMENTS) + 1)}
    for option in (parameter for parameter in command.params if isinstance(parameter, click.Option)):
        is_refused = option.hidden and not option.expose_value and option.callback is not None
        for flag in () if is_refused else (*option.opts, *option.secondary_opts):
            accepted.update(_spellings(flag, not option.is_flag, getattr(option.type, "choices", ())))
    yield context.command_path, sorted(accepted)
    if isinstance(command, click.Group):
        aliases = (item.value for item in command.shell_complete(context, ""))
        for name in sorted({*command.list_commands(context), *aliases, *getattr(command, "synonyms", ())}):
            child = command.get_command(context, name)
            if child is not None and getattr(child.callback, "__module__", "") != lazy.__name__:  # not a refusal
                yield from _describe_command(child, click.Context(child, context, info_name=name))


def _spellings(flag: str, takes_value: bool, choices: Iterable[str]) -> list[str]:
    return [f"{flag}={choice}" for choice in ("", *choices)] if takes_value else [flag]


def _daemon_flags() -> list[str]:
    with contextlib.redirect_stdout(io.StringIO()) as page, contextlib.suppress(SystemExit):
        parse(["--help"], {}, root=False)
    usage = page.getvalue().partition("\n\n")[0]
    flags = re.findall(r"\[(-[\w-]+)(?:\s+(\w+)|\s+\{(\S+)\})?\]", usage)
    return sorted(
        spelling
        for flag, value, choices in flags
        for spelling in _spellings(flag, bool(value or choices), filter(None, choices.split(",")))
    )


def broken_names(released: Interface, current: Interface) -> dict[str, str]:
    """Return each name that a program written for `released` cannot use as before, with the reason."""
    reasons = {
        name: _signature_change(parameters, current[name]) if name in current else "removed"
        for name, parameters in released.items()
    }
    return {name: reason for name, reason in reasons.items() if reason}


def _signature_change(old: Sequence[str], new: Sequence[str]) -> str:
    old_defaults, new_defaults = _defaults(old), _defaults(new)
    old_positional = _positional(old)
    if _positional(new)[: len(old_positional)] != old_positional:
        return f"the positional parameters are no longer {', '.join(old_positional)}"
    for name, default in old_defaults.items():
        if name not in new_defaults:
            return f"parameter {name} was removed"
        if default and default != new_defaults[name] and not (default == "..." and new_defaults[name]):
            return f"the default of {name} is no longer {default}"
    required = [name for name, default in new_defaults.items() if not default and not name.startswith("*")]
    return next((f"new parameter {name} has no default" for name in required if name not in old_defaults), "")


def _defaults(parameters: Sequence[str]) -> dict[str, str]:
    return {name: default for name, _, default in (word.partition("=") for word in parameters) if name != "*"}


def _positional(parameters: Sequence[str]) -> list[str]:
    end = next((index for index, word in enumerate(parameters) if word.startswith("*")), len(parameters))
    return list(_defaults(parameters[:end]))


def broken_commands(released: Interface, current: Interface) -> dict[str, str]:
    """Return each command that no longer accepts everything that it did in `released`, with the reason."""
    lost = {name: sorted({*accepted} - {*current.get(name, ())}) for name, accepted in released.items()}
    return {name: f"lost {', '.join(words)}" if name in current else "removed" for name, words in lost.items() if words}


def _section(title: str, interface: Interface) -> str:
    """Return JSON with one line for each entry."""
    lines = (f"{json.dumps(name)}: {json.dumps(interface[name])}" for name in sorted(interface))
    return f'"{title}": {{\n' + ",\n".join(lines) + "\n}"


if __name__ == "__main__":
    print("{" + _section("python", python_names()) + ",\n" + _section("commands", commands()) + "}")
