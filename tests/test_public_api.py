"""Everything that the last release's manual shows still works: Python names, commands, flags and keys."""

from __future__ import annotations

import ast
import functools
import importlib
import inspect
import re
from pathlib import Path

import click
import pytest

from scripts.cluster.release import RELEASES, export_sources
from scripts.docs import commands
from swarmpy import __version__, client, deploy
from swarmpy.cli.main import cli
from swarmpy.compose import schema
from swarmpy.model.features import LAST_LEVEL
from tests.support.pages import ROOT

REMOVED: set[str] = set()
"""The exceptions. The changelog must give their replacements."""
VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)


@pytest.fixture(scope="module")
def manual(tmp_path_factory) -> Path:
    directory = tmp_path_factory.mktemp("manual")
    export_sources(RELEASES[LAST_LEVEL], directory, "docs/reference")
    return directory / "docs/reference"


def test_changelog_starts_with_this_version_and_names_what_it_removes():
    heading, _, changes = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1].partition("\n")
    assert heading == __version__
    assert {name for name in REMOVED if f"`{name}`" not in changes} == set()


@pytest.mark.needs("git-history")
def test_the_imports_of_the_examples_work(manual):
    imports = re.findall(r"^from (swarmpy\S*) import (.*)$", (manual / "client.md").read_text(), re.MULTILINE)
    names = {(module, name) for module, listed in imports for name in listed.split(", ")}
    assert ("swarmpy.deploy", "deploy_stack") in names
    assert {(module, name) for module, name in names if not hasattr(importlib.import_module(module), name)} == set()


@pytest.mark.needs("git-history")
async def test_calls_and_types_accept_what_they_did(manual, tmp_path):
    entries = re.findall(r"^### (\S+)\n\n(?:```python\n(.*?)```)?", (manual / "client-api.md").read_text(), re.M | re.S)
    assert len(entries) > 300
    async with client.Client.connect(state_dir=tmp_path, environ={}) as connected:
        broken = {problem for name, code in entries for problem in breaks(name, code, find(name, connected))}
    assert broken == REMOVED


def find(heading, connected):
    """Return the object that a heading such as `services.create` or `TaskSpec` describes, or None."""
    first, *rest = heading.split(".")
    owner = deploy if first in deploy.__all__ else connected if hasattr(connected, first) else client
    return functools.reduce(lambda found, name: getattr(found, name, None), (first, *rest), owner)


def breaks(name, code, value):
    """Yield each use of a call or a type that the manual's `code` allows, and that `value` does not."""
    if value is None:
        yield name
    elif "(Enum):" in code:
        yield from (f"{name}.{member}" for member in code.split()[2:] if member not in value.__members__)
    elif code.startswith("class "):
        fields = re.findall(r"^    (\w+): .*?(?: = (.*))?$", code, re.MULTILINE)
        kinds = [parameter.kind for parameter in inspect.signature(value).parameters.values()]
        positional_count = kinds.count(inspect.Parameter.POSITIONAL_OR_KEYWORD)  # the page does not mark keyword fields
        yield from broken_parameters(name, dict(fields), positional_count, value)
    elif code:
        function = ast.parse(f"{code.strip()}: ...").body[0]
        if isinstance(function, ast.AsyncFunctionDef) != inspect.iscoroutinefunction(value):
            yield f"await {name}()"
        args = function.args
        defaults = [*[None] * (len(args.args) - len(args.defaults)), *args.defaults, *args.kw_defaults]
        shown = {
            parameter.arg: ast.unparse(default) if default else ""
            for parameter, default in zip((*args.args, *args.kwonlyargs), defaults, strict=True)
        }
        yield from broken_parameters(name, shown, len(args.args), value)


def broken_parameters(name, shown, positional_count, value):
    """Yield each parameter that was removed or moved, has another default, or is new and required.

    `shown` maps the manual's parameters to their defaults: "" for none, and "..." for one that it does not print.
    """
    current = {key: parameter for key, parameter in inspect.signature(value).parameters.items() if key != "self"}
    positional = [key for key, parameter in current.items() if parameter.kind is parameter.POSITIONAL_OR_KEYWORD]
    for position, (key, default) in enumerate(shown.items()):
        is_moved = position < positional_count and positional[position : position + 1] != [key]
        if key not in current or is_moved or not has_default(current[key], default):
            yield f"{name}({key}=...)"
    for key in current.keys() - shown.keys():
        if current[key].kind not in VARIADIC and not has_default(current[key], "..."):
            yield f"{name}() without {key}"


def has_default(parameter, shown):
    if shown in ("", "..."):
        return not shown or parameter.default is not parameter.empty
    kind, _, member = shown.partition(".")
    is_member = hasattr(client, kind)
    return parameter.default == (getattr(client, kind)[member] if is_member else ast.literal_eval(shown))


@pytest.mark.parametrize(
    ("now", "broken"),
    [
        (lambda a, b=1, d=3, *, e=4, c=2: None, []),
        (lambda a=0, b=1, c=2: None, []),
        (lambda a, d=3, b=1, *, c=2: None, ["f(b=...)"]),
        (lambda a, *, b=1, c=2: None, ["f(b=...)"]),
        (lambda a, b=5, *, c=2: None, ["f(b=...)"]),
        (lambda a, b=1: None, ["f(c=...)"]),
        (lambda a, b=1, *, c=2, d: None, ["f() without d"]),
    ],
)
def test_only_additions_to_a_signature_are_compatible(now, broken):
    assert list(breaks("f", "def f(a: int, b: int = 1, *, c: int = 2) -> None", now)) == broken


@pytest.mark.needs("git-history")
def test_commands_and_flags_are_accepted(manual):
    shown = command_lines((manual / "commands.md").read_text())
    assert {"swarmpy run", "swarmpy service create --replicas VALUE", "swarmpyd --storage-driver zfs"} <= shown
    assert shown - command_lines(commands.render()) == set()


def command_lines(page):
    """Return each command of the command reference, and each of its flags and their choices."""
    lines = set(re.findall(r"^\| `(swarmpy .*?)` \| Same as", page, re.MULTILINE))
    for section in re.split(r"^#{2,3} ", page, flags=re.MULTILINE)[1:]:
        command = section.partition("\n")[0]
        lines.add(command)
        for flags, value in re.findall(r"^\| `(-[\w-]+(?:(?:,| /) -[\w-]+)*) ?(.*?)` \|", section, re.MULTILINE):
            choices = re.findall(r"[\w-]+", value) if re.fullmatch(r"[\[{][a-z].*[\]}]", value) else ()
            values = ("VALUE", *choices) if value else ("",)
            lines.update(f"{command} {flag} {word}".strip() for flag in re.split(", | / ", flags) for word in values)
    return lines


@pytest.mark.needs("git-history")
def test_aliases_of_commands_are_accepted(manual):
    aliases = (manual / "cli.md").read_text().partition("## Aliases")[2].partition("\n## ")[0]
    spellings = re.findall(r"`([a-z]+ [a-z-]+)(?: (--[a-z-]+))?`", aliases)
    assert ("service release", "") in spellings
    for words, flag in spellings:
        command = functools.reduce(
            lambda group, word: group.get_command(click.Context(group), word), words.split(), cli
        )
        assert command is not None, words
        assert not flag or any(flag in parameter.opts for parameter in command.params), f"{words} {flag}"


@pytest.mark.needs("git-history")
def test_keys_of_stack_files_are_supported(manual):
    tables = (manual / "stack-keys.md").read_text().partition("## Unsupported keys")[0]
    missing = set()
    for section, keys in (
        ("Top level", schema._DOCUMENT),
        ("Services", schema._SERVICE),
        ("deploy", schema._DEPLOY),
        ("x-swarmpy", schema.EXTENSION_SETTINGS),
    ):
        text = tables.partition(f"### {section}\n")[2].partition("\n#")[0]
        cells = re.findall(r"^\| .*" if section != "x-swarmpy" else r"^\| .*? \|", text, re.MULTILINE)
        shown = {key for name in re.findall(r"`([a-z][\w.-]*)[`:]", "".join(cells)) for key in name.split(".")}
        assert len(shown) > 10
        missing |= shown - set(supported_keys(keys))
    values = {"NAME", "replicated", "global", "replicated-job", "global-job", "vip", "dnsrr"}
    read_while_loading = {"include", "extends", "profiles", "x-command", "platform"}
    assert missing <= values | read_while_loading


def supported_keys(keys):
    """Yield the keys of a schema at any depth, except those that are ignored or rejected."""
    for key, rule in keys.items():
        if not isinstance(rule, schema.IgnoredKey | schema.RejectedKey):
            yield key
            yield from supported_keys((rule.keys if isinstance(rule, schema.CollectionItemSchema) else rule) or {})


@pytest.mark.needs("git-history")
def test_keys_of_node_toml_are_still_documented(manual):
    """`test_manual.py` checks that today's page lists exactly the keys that are accepted."""
    shown, current = (
        {
            (section.split()[0], key)
            for section in (directory / "node-toml.md").read_text().split("\n## ")[1:]
            for key in re.findall("`(.*?)`", " ".join(re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)))
        }
        for directory in (manual, ROOT / "docs/reference")
    )
    assert shown
    assert shown <= current
