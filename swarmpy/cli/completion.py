"""`swarmpy completion` and shell tab completion. click completes commands and flags; the node supplies object names."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.session import Session
from swarmpy.errors import SwarmError

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

    from swarmpy.client import Client

TIMEOUT_S: Final = 1.0
"""Timeout for fetching names during tab completion. If it expires, no names are offered."""
TOTAL_TIMEOUT_S: Final = 4.0
"""The timeout for fetching names during tab completion, including an SSH login."""

SHELLS: Final = ("bash", "zsh", "fish")
OBJECT_METAVARS: Final = ("SERVICE", "CONTAINER", "NODE", "NETWORK", "VOLUME", "IMAGE", "STACK", "CONFIG", "SECRET")
_PATH_METAVARS: Final = {"FILE": "file", "PATH": "file", "DIR": "dir"}
_WORD: Final = re.compile(r"[A-Za-z][A-Za-z-]*")


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Generate a shell completion script for commands, flags and object names.

    \b
    bash: source <(swarmpy completion bash)     # in ~/.bashrc
    zsh:  source <(swarmpy completion zsh)      # in ~/.zshrc, after compinit
    fish: swarmpy completion fish | source      # in ~/.config/fish/config.fish
    """
    from click.shell_completion import get_completion_class

    session: Session = ctx.obj
    found = get_completion_class(shell)
    assert found is not None, f"click supports completion for {shell}"
    script = found(ctx.find_root().command, {}, "swarmpy", "_SWARMPY_COMPLETE")
    session.echo((script.source_template % script.source_vars()).strip())


def enable_value_completion(command: click.Command) -> None:
    """Enable tab completion for a command's string parameters, based on their metavars."""
    for param in command.params:
        if param.type in (click.STRING, click.UNPROCESSED):
            param.type = _CompletingString((param.metavar or param.name or "").removeprefix("--"))


class _CompletingString(click.ParamType[str]):
    """A string parameter that completes according to its metavar: object names, file paths or the listed choices."""

    name = "value"

    def __init__(self, metavar: str) -> None:
        self._words = _WORD.findall(metavar)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        from click.shell_completion import CompletionItem

        if kind := next((_PATH_METAVARS[word] for word in self._words if word in _PATH_METAVARS), None):
            return [CompletionItem(incomplete, type=kind)]
        candidates = [word for word in self._words if word.islower() and len(self._words) > 1]
        if kind := next((word.upper() for word in self._words if word.upper() in OBJECT_METAVARS), None):
            candidates += _complete_names(ctx.find_root(), kind)
        return [CompletionItem(name) for name in candidates if name.startswith(incomplete)]


def _complete_names(root: click.Context, kind: str) -> list[str]:
    """Return the names of all objects of one kind, or an empty list if the request fails or times out."""
    import asyncio

    session: Session = root.obj
    session = session.with_options(
        state_dir=root.params.get("state_dir"), timeout_s=TIMEOUT_S, context=root.params.get("context"), prompts=False
    )
    try:
        return sorted(session.run(lambda client: asyncio.wait_for(_list_names(client, kind), TOTAL_TIMEOUT_S)))
    except (SwarmError, TimeoutError):
        return []


async def _list_names(client: Client, kind: str) -> set[str]:
    match kind:
        case "SERVICE":
            return {listed.service.name for listed in await client.services.list()}
        case "STACK":
            return {listed.service.stack for listed in await client.services.list()} - {""}
        case "CONTAINER":
            found = await client.containers.list(every=True)
            # Skip finished service containers: there are many, and users rarely refer to them by name.
            return {container.name for container in found if not (container.service_id and container.state.is_over)}
        case "NODE":
            return {node.name for node in await client.nodes.list()}
        case "NETWORK":
            from swarmpy.client.known_networks import known_networks

            return {network.name for network in await known_networks(client)}
        case "VOLUME":
            return {volume.name for volume in await client.volumes.list()}
        case "IMAGE":
            return {name for image in await client.images.list() for name in image.tags}
        case "CONFIG":
            return {config.spec.name for config in await client.configs.list()}
        case "SECRET":
            return {secret.spec.name for secret in await client.secrets.list()}
    raise AssertionError(f"unknown object kind {kind}")
