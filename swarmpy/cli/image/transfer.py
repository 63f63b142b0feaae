"""`swarmpy image pull` and `push`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from swarmpy.cli.flags.builder import builder_option
from swarmpy.cli.flags.node import node_option, on_node
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.image.layer_progress import LayerProgressPrinter
from swarmpy.cli.session import Session
from swarmpy.docker_json.layer_stages import PULL_LABELS, PUSH_LABELS

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.images import PulledImage


@click.command()
@click.option("--platform", default="", metavar="OS/ARCH", help="Platform to pull (default: the node's).")
@unsupported_flags("all-tags/a disable-content-trust!")
@click.option("-q", "--quiet", is_flag=True, help="Only print the image name.")
@click.argument("name", metavar="NAME[:TAG|@DIGEST]")
@node_option
@click.pass_obj
def pull(session: Session, name: str, platform: str, quiet: bool, node: str | None) -> None:
    """Download an image from a registry, even if it is already present."""
    from swarmpy.cli.image.credentials import auth_for
    from swarmpy.registry.reference import parse_reference

    reference = parse_reference(name)
    layers = LayerProgressPrinter(session.out, PULL_LABELS, live=session.terminal)
    if not quiet:
        if reference.tag == "latest" and not name.endswith(":latest"):
            session.echo("Using default tag: latest")
        tag = reference.digest or reference.tag
        session.echo(f"{tag}: Pulling from {reference.familiar().partition('@')[0].removesuffix(f':{reference.tag}')}")

    async def work(client: Client) -> PulledImage:
        auth = await auth_for(session, name, needed=False)
        return await on_node(client, node).images.pull(
            name, platform=platform, auth=auth, watch=None if quiet else layers
        )

    pulled = session.run(work)
    if not quiet:
        session.echo(f"Digest: {pulled.digest}")
        status = "Downloaded newer image" if pulled.is_new else "Image is up to date"
        session.echo(f"Status: {status} for {reference.familiar()}")
    session.echo(pulled.name)


@click.command()
@click.option("-a", "--all-tags", "every", is_flag=True, help="Push all local tags of the repository NAME.")
@click.option("-q", "--quiet", is_flag=True, help="Only print the image name.")
@click.option("--swarm", is_flag=True, help="Upload an image or an archive file to the swarm, instead of a registry.")
@click.option("--stack", default="", metavar="STACK", help="With --swarm: the stack that the image belongs to.")
@builder_option
@unsupported_flags("disable-content-trust! platform=")
@click.argument("name", metavar="NAME[:TAG]")
@click.pass_obj
def push(session: Session, name: str, every: bool, quiet: bool, swarm: bool, stack: str, builder: str | None) -> None:
    """Upload an image to the registry in its name, or to the swarm."""
    if swarm:
        from swarmpy.cli.image.swarm_upload import push_to_swarm

        if every:
            raise usage_error("--all-tags cannot be combined with --swarm: push one image at a time")
        push_to_swarm(session, name, stack, builder, quiet=quiet)
        return
    if stack or builder:
        raise usage_error(f"{'--stack' if stack else '--builder'} needs --swarm")
    if not every:
        _push(session, name, quiet=quiet)
        return
    from swarmpy.docker_json.image import repository_tags
    from swarmpy.registry.names import is_repository

    if not is_repository(name):
        raise usage_error(f"--all-tags takes a repository: omit the tag from {name}")
    for tagged in repository_tags(session.run(lambda client: client.images.list()), name):
        _push(session, tagged, quiet=quiet)


def _push(session: Session, name: str, *, quiet: bool) -> None:
    from swarmpy.cli.image.credentials import auth_for
    from swarmpy.registry.reference import parse_reference

    reference = parse_reference(name)
    layers = LayerProgressPrinter(session.out, PUSH_LABELS, live=session.terminal)
    if not quiet:
        session.echo(f"The push refers to repository [{reference.domain}/{reference.path}]")

    async def work(client: Client) -> str:
        return await client.images.push(name, auth=await auth_for(session, name), watch=None if quiet else layers)

    digest = session.run(work)
    session.echo(str(reference) if quiet else f"{reference.tag}: digest: {digest}")
