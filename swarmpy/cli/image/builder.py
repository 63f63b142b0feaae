"""`swarmpy builder`, for compatibility with cleanup scripts that run `docker builder prune`."""

from __future__ import annotations

import click

from swarmpy.cli.batch import say_reclaimed
from swarmpy.cli.image.build import build
from swarmpy.cli.session import Session


@click.group()
def builder() -> None:
    """Build images, and clean up after that."""


@builder.command()
@click.option("-a", "--all", "_every", is_flag=True, help="Accepted for Docker's users.")
@click.option("-f", "--force", "_force", is_flag=True, help="Accepted for Docker's users.")
@click.option("--filter", "_filters", multiple=True, metavar="KEY=VALUE", help="Accepted for Docker's users.")
@click.option("--keep-storage", "_kept", metavar="BYTES", help="Accepted for Docker's users.")
@click.pass_obj
def prune(session: Session, /, **_asked: object) -> None:
    """Free what builds have left: nothing, as only buildah keeps anything of them."""
    say_reclaimed(session, 0)


builder.add_command(build)
