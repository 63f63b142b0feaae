"""`swarmpy user bundle`: the TLS files with which Docker's CLI logs in to the managers' port for remote users."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

import click

from swarmpy.cli.access.grants import parse_ttl_s, ttl_option, warn_if_rotating
from swarmpy.cli.session import Session
from swarmpy.errors import invalid, precondition
from swarmpy.util.files import write_atomic

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.access.settings import AccessSpec


@click.command()
@click.option("-o", "--output", default="", metavar="DIRECTORY", help="The directory to create (default: the name).")
@click.option("--name", default="", metavar="NAME", help="The name in `token ls` (default: USER-docker).")
@ttl_option
@click.argument("user")
@click.pass_obj
def bundle(session: Session, user: str, output: str, name: str, ttl: str) -> None:
    """Write a client certificate with which Docker's CLI acts as a user.

    Prints the environment variables that select it. To revoke it, use `swarmpy token revoke`.
    """
    name, ttl_s = name or f"{user}-docker", parse_ttl_s(ttl)
    directory = Path(output or name).absolute()

    async def work(client: Client) -> str:
        cluster = (await client.cluster.get()).cluster
        host = await _docker_host(client, cluster.spec.access)
        warn_if_rotating(session, cluster)
        created = await client.tokens.create_bundle(name, user=user, ttl_s=ttl_s)
        try:
            for file, pem in (
                ("ca.pem", created.root_pem),
                ("cert.pem", created.cert_pem),
                ("key.pem", created.key_pem),
            ):
                write_atomic(directory / file, pem)
        except BaseException:
            await client.tokens.revoke(created.token.id)
            raise
        return host

    try:
        directory.mkdir(mode=0o700)
    except OSError as error:
        reason = str(error.strerror).lower()
        raise invalid(f"cannot create the directory {directory}: {reason}; choose another with --output") from error
    try:
        host = session.run(work)
    except BaseException:
        shutil.rmtree(directory)
        raise
    session.echo(
        f"export DOCKER_HOST={shlex.quote(host)} DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={shlex.quote(str(directory))}"
    )


async def _docker_host(client: Client, access: AccessSpec) -> str:
    """Return a URL of the managers' port for remote users, with a host name that the port's certificate covers.

    Raise FAILED_PRECONDITION if that port is turned off.
    """
    from swarmpy.util.addresses import Address, parse_address

    if not access.port:
        raise precondition("the user port is off: open it with `swarmpy swarm update --user-port PORT`")
    managers = [node.manager for node in await client.nodes.list() if node.manager is not None]
    manager = max(managers, key=lambda status: status.leader)
    host = access.names[0] if access.names else parse_address(manager.addr, "a manager's address").host
    return f"tcp://{Address(host, access.port)}"
