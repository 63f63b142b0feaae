"""The public interface of this tree: Python names with their parameters, and commands with their flags.

    python -m scripts.public_api

The command writes this version's record into `RECORDS`, and `tests/test_public_api.py` checks that everything in each
record still works. A name is public if one of `PACKAGES` exports it, or if a release has recorded it.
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
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, Final, TypeAlias

import click

from swarmpy import __version__
from swarmpy.cli import lazy
from swarmpy.cli.main import cli
from swarmpy.daemon.main import parse

PACKAGES: Final = ("swarmpy.client", "swarmpy.deploy", "swarmpy.errors", "swarmpy.model")
RECORDS: Final = Path(__file__).parents[1] / "tests" / "testdata" / "public_api"
PROTOCOL_METHODS: Final = ("__call__", "__enter__", "__aenter__", "__iter__", "__aiter__")
MAX_ARGUMENTS: Final = 4
"""Commands are compared for up to this many positional arguments."""

Interface: TypeAlias = Mapping[str, Sequence[str]]
Entries: TypeAlias = Iterable[tuple[str, Sequence[str]]]


def released_names() -> set[str]:
    """Return the Python names in the records of all releases."""
    records = (json.loads(path.read_text())["python"] for path in RECORDS.glob("*.json"))
    return {name.removesuffix(" (async)") for record in records for name in record}


def python_names(released: Container[str]) -> Interface:
    """Return the parameters of each public name, as written in a `def`; a computed default is `...`.

    A released name may move to another module, as long as its old module still imports it.
    """
    found: dict[str, Sequence[str]] = {}
    for module in _modules():
        declared = getattr(module, "__all__", ())
        exported = {*declared, *_defined_in(module)} if module.__name__ in PACKAGES else set()
        for name in filter(_is_public, {*declared, *vars(module)}):
            path = f"{module.__name__}.{name}"
            if name in exported or path in released:
                found.update((f"{path}{suffix}", shape) for suffix, shape in _describe(getattr(module, name)))
    return found


def _modules() -> Iterator[ModuleType]:
    for name in PACKAGES:
        package = importlib.import_module(name)
        yield package
        for info in pkgutil.walk_packages(getattr(package, "__path__", ()), f"{name}."):
            yield importlib.import_module(info.name)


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
    sections = _section("python", python_names(released_names())), _section("commands", commands())
    (RECORDS / f"{__version__}.json").write_text("{" + ",\n".join(sections) + "}\n")
