"""`swarmpy image import` and `save`: read and write image archives."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.output.archive import STDIN_ARGUMENT, open_archive, write_archive
from swarmpy.cli.session import Session

if TYPE_CHECKING:
    from swarmpy.client import Client


@click.command("import")
@click.option(
    "-i", "--input", "given", default="", metavar="FILE", help="Read from a file instead of standard input (`-`)."
)
@click.option("-q", "--quiet", is_flag=True, help="Only print image names.")
@unsupported_flags("change/c= message/m= platform=")
@click.argument("file", metavar="[FILE|-]", default="")
@click.argument("name", metavar="[NAME[:TAG]]", default="")
@click.pass_obj
def import_(session: Session, given: str, quiet: bool, file: str, name: str) -> None:
    """Import images from an OCI layout or `docker save` archive, which may be compressed.

    If the archive contains a single image, NAME sets or overrides its name.
    """
    path = given or file or STDIN_ARGUMENT
    if given and file:
        raise usage_error("specify the archive with either --input or FILE, not both")
    source = "standard input" if path == STDIN_ARGUMENT else path
    with open_archive(path) as archive:

        async def work(client: Client) -> list[str]:
            from swarmpy.client.images import pieces_of

            return await client.images.load(pieces_of(archive, source), name=name, source=source)

        for loaded in session.run(work):
            session.echo(loaded if quiet else f"Loaded image: {loaded}")


@click.command()
@click.option("-o", "--output", default="", metavar="FILE", help="Write to a file instead of standard output.")
@unsupported_flags("platform=")
@click.argument("images", metavar="IMAGE...", nargs=-1, required=True)
@click.pass_obj
def save(session: Session, images: Sequence[str], output: str) -> None:
    """Save images to a tar archive that `docker load` and other tools can read."""
    write_archive(session, output, lambda client: client.images.save(images))
