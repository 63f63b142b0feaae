"""`swarmpy container commit` and `export`, which save a container's filesystem as an image or as a tar archive."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarmpy.cli.output.archive import write_archive
from swarmpy.cli.session import Session


@click.command()
@click.option("-a", "--author", default="", metavar="TEXT", help="Author of the image.")
@click.option("-m", "--message", default="", metavar="TEXT", help="Commit message.")
@click.option(
    "-c",
    "--change",
    "changes",
    multiple=True,
    metavar="INSTRUCTION",
    help="Apply a Dockerfile instruction, such as 'CMD [\"httpd\"]'.",
)
@click.option(
    "-p", "--pause", is_flag=True, default=True, help="Pause the container during the commit (default: true)."
)
@click.argument("ref", metavar="CONTAINER")
@click.argument("name", metavar="[IMAGE[:TAG]]", default="")
@click.pass_obj
def commit(
    session: Session, ref: str, name: str, author: str, message: str, changes: Sequence[str], pause: bool
) -> None:
    """Create an image from a container's changes. Volumes are not included."""
    image_id = session.run(
        lambda client: client.containers.commit(
            ref, name, author=author, message=message, changes=changes, running=not pause
        )
    )
    session.echo(image_id)


@click.command()
@click.option("-o", "--output", default="", metavar="FILE", help="Write to a file instead of standard output.")
@click.argument("ref", metavar="CONTAINER")
@click.pass_obj
def export(session: Session, ref: str, output: str) -> None:
    """Export a container's filesystem as a tar archive. Volumes are not included."""
    write_archive(session, output, lambda client: client.containers.copy_out(ref, ""))
