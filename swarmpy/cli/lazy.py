"""click command groups. `LazyGroup` imports a command only when it is invoked, which keeps `--help` fast."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from swarmpy.cli.flags.boolean_values import normalize_arguments
from swarmpy.cli.flags.empty_values import refuse_empty_values

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem


SYNONYMS: Final = {"list": "ls", "remove": "rm"}
"""Docker's alternative names for subcommands."""


class LazyCommandEntry(NamedTuple):
    """A command of a `LazyGroup`.

    Attributes:
        target: its location, as `module:attribute`; empty for an unsupported Docker command.
        help: its line in the group's help, or the alternative to an unsupported command.
        section: its heading in the group's help.
    """

    target: str
    help: str
    section: str = "Commands"


class CommandGroup(click.Group):
    """A command group that accepts `--flag=true|false`, and refuses empty values for all its commands.

    `synonyms` maps alternative names to subcommands.
    """

    def __init__(self, *args: Any, synonyms: Mapping[str, str] = MappingProxyType({}), **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.synonyms = {**SYNONYMS, **synonyms}

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not ctx.resilient_parsing:
            refuse_empty_values(ctx, args)
        return super().parse_args(ctx, args)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, cmd_name) or super().get_command(ctx, self.synonyms.get(cmd_name, ""))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name, command, args = super().resolve_command(ctx, args)
        if command is not None and ctx.resilient_parsing:
            from swarmpy.cli.completion import enable_value_completion

            enable_value_completion(command)
        elif name is not None and command is not None and not isinstance(command, click.Group):
            args, disabled = normalize_arguments(command, args)
            ctx.default_map = {**(ctx.default_map or {}), name: disabled}
            refuse_empty_values(click.Context(command, ctx, name, **command.context_settings), args)
        return name, command, args


class LazyGroup(CommandGroup):
    """A command group that imports its subcommands on demand. `aliases` are commands hidden from its help."""

    def __init__(
        self,
        *args: Any,
        entries: Mapping[str, LazyCommandEntry],
        aliases: Mapping[str, LazyCommandEntry] = MappingProxyType({}),
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self._entries = entries
        synonym_entries = {name: entries[verb] for name, verb in self.synonyms.items() if verb in entries}
        self._invocable = {**synonym_entries, **entries, **aliases}

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._entries)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        entry = self._invocable.get(cmd_name)
        if entry is None:
            return None
        if not entry.target:
            return unsupported_command(f"`{ctx.command_path} {cmd_name}`", cmd_name, entry.help)
        module, _, attribute = entry.target.partition(":")
        command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command), f"{entry.target} is not a command"
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args and not args[0].startswith("-") and args[0] not in self._invocable and not ctx.resilient_parsing:
            from swarmpy.cli.usage_errors import suggestion  # only needed for typos

            hint = suggestion(ctx, args[0], self._invocable)
            ctx.fail(f"{ctx.command_path} has no command {args[0]}{hint}")
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete command names from the entry table. click's default would import every command for its help."""
        from click.shell_completion import CompletionItem

        commands = [
            CompletionItem(name, help=entry.help)
            for name, entry in self._invocable.items()
            if entry.target and name.startswith(incomplete)
        ]
        return [*commands, *click.Command.shell_complete(self, ctx, incomplete)]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        sections: dict[str, list[tuple[str, str]]] = {}
        for name, entry in self._entries.items():
            line = entry.help if entry.target else f"{entry.help} (not supported yet)"
            sections.setdefault(entry.section, []).append((name, line))
        for heading, lines in sections.items():
            with formatter.section(heading):
                formatter.write_dl(lines)


def unsupported_command(what: str, name: str, alternative: str) -> click.Command:
    """Return a stub command that accepts any arguments and fails with NOT_SUPPORTED, suggesting `alternative`."""
    from swarmpy.errors import not_supported

    @click.command(
        name,
        help=not_supported(what, alternative).message,
        context_settings={"ignore_unknown_options": True, "allow_extra_args": True},
    )
    def command() -> None:
        raise not_supported(what, alternative)

    return command
