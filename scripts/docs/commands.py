"""The command reference, generated from the definitions that `--help` uses."""

from __future__ import annotations

import inspect
import re
import subprocess
import sys
from collections.abc import Iterator
from typing import Final

import click

from scripts.docs.markdown import link_to_heading, page, prose, table
from swarmpy.cli import lazy
from swarmpy.cli.main import cli

_INTRODUCTION: Final = """# Commands and flags

These are the commands of `swarmpy`, and the options of [`swarmpyd`](#swarmpyd). `--help` prints the same text.
For output formats, exit codes and the differences from `docker`, see [Using the command line](cli.md)."""


def render() -> str:
    root = click.Context(cli, info_name="swarmpy", **cli.context_settings)
    commands = list(_walk(root))
    # `swarmpy run` and `swarmpy container run` are one command, which is described in the first group that has it.
    names: dict[click.Command, str] = {}
    for context in sorted(commands, key=_depth, reverse=True):
        names.setdefault(context.command, context.command_path)
    blocks = [_INTRODUCTION]
    for context in commands:
        if names[context.command] == context.command_path:
            blocks += _describe(context, names)
    return page([*blocks, *_describe_daemon()])


def _depth(context: click.Context) -> int:
    return context.command_path.count(" ")


def _subcommands(context: click.Context) -> Iterator[click.Context]:
    """Yield a group's commands and shortcuts, without the stubs that reject unsupported Docker commands."""
    group = context.command
    if not isinstance(group, click.Group):
        return
    listed = group.list_commands(context)
    completions = {item.value for item in group.shell_complete(context, "")}
    for name in (*listed, *sorted(completions - {*listed, *getattr(group, "synonyms", ())})):
        command = group.get_command(context, name)
        if command and not command.hidden and getattr(command.callback, "__module__", "") != lazy.__name__:
            yield click.Context(command, context, info_name=name)


def _walk(context: click.Context) -> Iterator[click.Context]:
    yield context
    for child in _subcommands(context):
        yield from _walk(child)


def _describe(context: click.Context, names: dict[click.Command, str]) -> Iterator[str]:
    command = context.command
    yield f"{'##' if _depth(context) <= 1 else '###'} {context.command_path}"
    yield f"```text\n{' '.join([context.command_path, *command.collect_usage_pieces(context)])}\n```"
    yield from _paragraphs(command.help or "")
    flags = (option.get_help_record(context) for option in command.params if isinstance(option, click.Option))
    yield table(("Flag", "Description"), (_flag_row(*flag) for flag in flags if flag))
    yield table(("Command", "Description"), (_command_row(child, names) for child in _subcommands(context)))
    if context.parent is not None:
        yield from _paragraphs(command.epilog or "")


def _flag_row(flag: str, description: str) -> tuple[str, str]:
    return f"`{flag}`", prose(description)


def _command_row(context: click.Context, names: dict[click.Command, str]) -> tuple[str, str]:
    name = names[context.command]
    if name != context.command_path:
        return f"`{context.command_path}`", f"Same as {link_to_heading(name)}."
    return link_to_heading(name), prose(context.command.get_short_help_str(limit=200))


def _paragraphs(text: str) -> Iterator[str]:
    for paragraph in inspect.cleandoc(text).partition("\f")[0].split("\n\n"):
        if paragraph.lstrip(" ").startswith("\b"):  # click's marker for preformatted text
            yield "```text\n" + paragraph.partition("\n")[2].rstrip() + "\n```"
        else:
            yield prose(paragraph)


def _describe_daemon() -> Iterator[str]:
    """Describe swarmpyd from its help text, because argparse has no public way to list options."""
    command = [sys.executable, "-c", "from swarmpy.daemon.main import main; main()", "--help"]
    text = subprocess.run(command, env={"COLUMNS": "1000"}, capture_output=True, text=True, check=True).stdout
    _usage, description, options = text.split("\n\n", 2)
    yield "## swarmpyd"
    yield "```text\nswarmpyd [OPTIONS]\n```"
    yield f"{prose(description)} Options take precedence over [`node.toml`](node-toml.md)."
    flags = re.findall(r"^  (--.*?)\s{2,}(\S.*)$", options, re.MULTILINE)
    yield table(("Flag", "Description"), (_flag_row(*flag) for flag in flags))
