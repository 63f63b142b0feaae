"""Empty values, as from unset shell variables, for every option and argument of every command."""

from __future__ import annotations

from collections.abc import Iterator
from fnmatch import fnmatchcase

import click
import pytest

from swarmpy.cli.flags.empty_values import ALLOWED, command_key, label, may_be_empty
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.main import ALIASES, cli


def contexts(ctx: click.Context) -> Iterator[click.Context]:
    yield ctx
    if isinstance(group := ctx.command, click.Group):
        for name in (*group.list_commands(ctx), *(ALIASES if group is cli else ())):
            yield from contexts(click.Context(group.get_command(ctx, name), ctx, name))


def everything() -> list[click.Context]:
    return list(contexts(click.Context(cli, info_name="swarmpy")))


def parse(*words: str) -> None:
    """Parse a command line as the CLI does, down to the command, which is not run."""
    ctx, args = click.Context(cli, info_name="swarmpy"), list(words)
    if args[0].startswith("-"):
        cli.parse_args(ctx, args)
    while isinstance(ctx.command, click.Group):
        name, command, args = ctx.command.resolve_command(ctx, args)
        ctx = click.Context(command, ctx, name)


def test_every_group_checks_its_commands():
    groups = [ctx for ctx in everything() if isinstance(ctx.command, click.Group)]
    assert [ctx.command_path for ctx in groups if not isinstance(ctx.command, CommandGroup)] == []


def test_every_option_refuses_an_empty_value_unless_it_is_listed():
    checked = 0
    for ctx in everything():
        for option in (one for one in ctx.command.params if isinstance(one, click.Option) and not one.is_flag):
            if not option.count and not may_be_empty(ctx, label(option)):
                for words in ([label(option), ""], [f"{label(option)}="]):
                    with pytest.raises(click.UsageError, match=f"{label(option)} is empty"):
                        parse(*ctx.command_path.split()[1:], *words)
                checked += 1
    assert checked > 200


def test_the_list_names_only_commands_and_options_that_exist():
    known = {command_key(ctx): ctx for ctx in everything()}
    for commands, names in ALLOWED.items():
        matched = {one: [ctx for key, ctx in known.items() if fnmatchcase(key, one)] for one in commands.split()}
        assert all(matched.values()), matched
        labels = {label(one) for found in matched.values() for ctx in found for one in ctx.command.params}
        assert [name for name in names.split() if not any(fnmatchcase(one, name) for one in labels)] == []


def test_an_option_whose_help_gives_the_empty_value_a_meaning_accepts_it():
    refused = [
        f"{ctx.command_path} {label(option)}"
        for ctx in everything()
        for option in ctx.command.params
        if isinstance(option, click.Option) and not option.is_flag and not may_be_empty(ctx, label(option))
        if any(words in (option.help or "") for words in ("; empty ", ", empty ", "'' "))
    ]
    assert refused == []


@pytest.mark.parametrize(
    "words",
    [
        ("volume", "restore", "--as", "", "shop_data"),
        ("volume", "restore", "--at", " ", "shop_data"),
        ("backup", "rm", "--target", "", "shop_data"),
        ("stack", "deploy", "shop", ""),
        ("node", "reboot", ""),
        ("token", "create", "--stack", "", "ci"),
        ("volume", "prune", "--filter", "label=env="),
        ("service", "update", "--mount-add", "src=,dst=/data", "db"),
        ("kill", "-s", "", "web"),
        ("--context", "", "stack", "rm", "shop"),
        ("--state-dir=", "stack", "rm", "shop"),
    ],
)
def test_a_slip_is_refused(words):
    with pytest.raises(click.UsageError, match="is a shell variable unset"):
        parse(*words)


@pytest.mark.parametrize(
    "words",
    [
        ("service", "update", "--entrypoint", "", "--env-add", "A=", "web"),
        ("run", "--name", "", "busybox", "echo", ""),
        ("service", "exec", "web", "grep", "--as", ""),
        ("images", "--filter", "label="),
    ],
)
def test_a_harmless_empty_value_is_accepted(words):
    parse(*words)
