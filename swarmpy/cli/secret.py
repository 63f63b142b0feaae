"""`swarmpy secret`."""

from __future__ import annotations

import click

from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.named_data import SECRET, add_commands


@click.group(cls=CommandGroup, synonyms={"update": "rotate"})
def secret() -> None:
    """Manage secrets."""


add_commands(secret, SECRET)
