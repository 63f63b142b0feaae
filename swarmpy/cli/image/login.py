"""`swarmpy login` and `logout`. Credentials are stored in the user's Docker config or its credential helper."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.session import Session
from swarmpy.deploy.credentials import docker_config
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.model.workload.service import RegistryAuth
from swarmpy.registry.reference import domain_of

if TYPE_CHECKING:
    from swarmpy.client import Client

DEFAULT_REGISTRY: Final = "docker.io"
_UNENCRYPTED_WARNING: Final = (
    "WARNING! Your password is stored unencrypted in {path}: configure a credential helper to protect it."
)


@click.command()
@click.option("-u", "--username", default="", metavar="NAME", help="Username.")
@click.option(
    "-p",
    "--password",
    default="",
    metavar="PASSWORD",
    help="Password; other users can see it, so prefer --password-stdin.",
)
@click.option("--password-stdin", is_flag=True, help="Read the password from standard input.")
@click.argument("registry", metavar="[REGISTRY]", default=DEFAULT_REGISTRY)
@click.pass_obj
def login(session: Session, username: str, password: str, password_stdin: bool, registry: str) -> None:
    """Log in to a registry. The credentials are verified, and stored for the current user.

    The node verifies them. On the user port, or without a node, this machine does.
    """
    registry = domain_of(registry)
    if password and password_stdin:
        raise invalid("--password and --password-stdin are mutually exclusive")
    if password_stdin and not username:
        raise invalid("--password-stdin requires --username")
    username = username or _prompt(session, "Username: ")
    if password_stdin:
        password = session.stdin().read().rstrip("\r\n")
    password = password or _prompt_password(session)
    if not username or not password:
        raise invalid("a username and a password are required")

    auth = RegistryAuth(registry, username, password)
    if _has_node(session):
        path = session.run(lambda client: _log_in(session, auth, client))
    else:
        import asyncio

        path = asyncio.run(_log_in(session, auth, None))
    _warn_about_env_override(session, registry)
    if "/" in path:
        session.warn(_UNENCRYPTED_WARNING.format(path=path))
    session.echo("Login Succeeded")


@click.command()
@click.argument("registry", metavar="[REGISTRY]", default=DEFAULT_REGISTRY)
@click.pass_obj
def logout(session: Session, registry: str) -> None:
    """Log out from a registry."""
    import asyncio

    registry = domain_of(registry)
    if not asyncio.run(docker_config(session.environ).erase(registry)):
        session.echo(f"Not logged in to {registry}")
        return
    session.echo(f"Removing login credentials for {registry}")
    _warn_about_env_override(session, registry)


def _has_node(session: Session) -> bool:
    from swarmpy.client.contexts import RemoteContext
    from swarmpy.client.paths import sockets, state_dir

    if (context := session.remote_context()) is not None:
        return isinstance(context, RemoteContext)
    return os.access(sockets(state_dir(session.state_dir, session.environ)).node, os.W_OK)


async def _log_in(session: Session, auth: RegistryAuth, client: Client | None) -> str:
    """Verify and store credentials, and return where they are stored."""
    from swarmpy.registry.credentials import Credentials

    if client is not None:
        verified = await client.images.login(auth)
        credentials = Credentials(verified.username or auth.username, verified.password, verified.identity_token)
    else:
        from swarmpy.deploy.local_registry import open_registry

        async with open_registry(session.environ) as registry:
            credentials = await registry.login(auth.registry, Credentials(auth.username, auth.password))
    return await docker_config(session.environ).store(auth.registry, credentials)


def _warn_about_env_override(session: Session, registry: str) -> None:
    from swarmpy.registry.docker_config import AUTH_CONFIG_VARIABLE

    if session.environ.get(AUTH_CONFIG_VARIABLE):
        session.warn(f"WARNING! {AUTH_CONFIG_VARIABLE} is set: its credentials for {registry} take precedence.")


def _prompt(session: Session, prompt: str) -> str:
    session.out.write(prompt)
    session.out.flush()
    return session.stdin().readline().strip()


def _prompt_password(session: Session) -> str:
    stream = session.stdin()
    if not stream.isatty():
        raise precondition("cannot prompt for a password without a terminal: use --password-stdin")
    import getpass

    try:
        return getpass.getpass("Password: ")
    except EOFError as error:
        raise SwarmError(Code.INVALID_ARGUMENT, "no password was given") from error
