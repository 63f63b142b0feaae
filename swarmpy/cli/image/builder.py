"""`swarmpy builder`, for compatibility with cleanup scripts that run `docker builder prune`."""

from __future__ import annotations

import click

from swarmpy.cli.batch import print_reclaimed_space
from swarmpy.cli.image.build import build
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.session import Session


@click.group(cls=CommandGroup)
def builder() -> None:
    """Manage builds."""


@builder.command()
@click.option("-a", "--all", "_every", is_flag=True, help="Ignored; accepted for Docker compatibility.")
@click.option("-f", "--force", "_force", is_flag=True, help="Ignored; accepted for Docker compatibility.")
@click.option(
    "--filter", "_filters", multiple=True, metavar="KEY=VALUE", help="Ignored; accepted for Docker compatibility."
)
@click.option("--keep-storage", "_kept", metavar="BYTES", help="Ignored; accepted for Docker compatibility.")
@click.pass_obj
def prune(session: Session, /, **_asked: object) -> None:
    """Do nothing, for Docker compatibility: the build cache belongs to buildah."""
    print_reclaimed_space(session, 0)


builder.add_command(build)
