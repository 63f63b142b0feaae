"""`swarmpy manifest inspect`, which scripts use to check that an image exists in a registry."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from swarmpy.cli.lazy import CommandGroup, unsupported_command
from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.session import Session
from swarmpy.docker_json.image import distribution_document

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.images import RegisteredImage


@click.group(cls=CommandGroup)
def manifest() -> None:
    """Inspect image manifests in registries."""


for _verb in ("annotate", "create", "push", "rm"):
    manifest.add_command(unsupported_command(f"`swarmpy manifest {_verb}`", _verb, ""))


@manifest.command()
@click.option("-v", "--verbose", is_flag=True, hidden=True)  # the output is always verbose
@click.option("--insecure", is_flag=True, hidden=True, expose_value=False)  # ignored: node.toml sets this
@json_option
@click.argument("name", metavar="NAME[:TAG|@DIGEST]")
@click.pass_obj
def inspect(session: Session, name: str, verbose: bool, as_json: bool) -> None:
    """Show the digest and the platforms of an image in its registry, without pulling it."""
    import json

    from swarmpy.cli.image.credentials import auth_for

    async def work(client: Client) -> RegisteredImage:
        return await client.images.registered(name, auth=await auth_for(session, name, needed=False), platforms=True)

    document = distribution_document(session.run(work))
    if as_json:
        show_json(session, document)
    else:
        session.echo(json.dumps(document, indent=3))
