"""`swarmpy config`."""

from __future__ import annotations

import click

from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.named_data import CONFIG, add_commands


@click.group(cls=CommandGroup, synonyms={"rotate": "update"})
def config() -> None:
    """Manage configs."""


add_commands(config, CONFIG)
