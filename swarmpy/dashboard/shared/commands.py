"""`swarmpy dashboard publish`, and `dashboard serve`, which its service runs."""

from __future__ import annotations

import shlex
import sys
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError, invalid, precondition

if TYPE_CHECKING:
    from yarl import URL

    from swarmpy.client import Client, ServiceSpec
    from swarmpy.model.cluster import Cluster
    from swarmpy.model.route import RouteSpec

SERVICE_NAME: Final = "swarmpy-dashboard"
SERVICE_LABEL: Final = "swarmpy.dashboard"
TARGET_PORT: Final = 8377
DEFAULT_USER: Final = "64377"
"""A uid of its own: it cannot open the node's sockets, and tasks that run as `nobody` cannot read its memory."""


@click.command()
@click.option(
    "--program",
    default="",
    metavar="COMMAND",
    help="How to run swarmpy on the managers (default: this installation; through a context, `swarmpy`).",
)
@click.option(
    "--user",
    default=DEFAULT_USER,
    metavar="USER",
    help=f"The user to run as; empty if swarmpyd does not run as root (default: {DEFAULT_USER}).",
)
@click.option("--url", default="", metavar="URL", help="The address in browsers, if a proxy changes the route's port.")
@click.argument("address", metavar="HOST[,OPTION...]")
@click.pass_obj
def publish(session: Session, address: str, program: str, user: str, url: str) -> None:
    """Run the dashboard for the whole team, as a service on an HTTPS route.

    Users sign in with single sign-on or a token, and get only their roles. The options are those of a route, such as
    `tls=internal` or `allow=10.0.0.0/8`. Run the command again to change them.
    """
    from swarmpy.dashboard.shared.server import CALLBACK_PATH

    route = _parse_route(address)
    try:
        command = shlex.split(program) or (
            ["swarmpy"] if session.remote_context() else [sys.executable, "-m", "swarmpy"]
        )
    except ValueError as error:
        raise invalid(f"--program: {error}") from error

    async def work(client: Client) -> URL:
        cluster = (await client.cluster.get()).cluster
        if not cluster.spec.access.port:
            raise precondition("the dashboard needs the user port: run `swarmpy swarm update --user-port 2376` first")
        origin = _parse_origin(url or f"https://{route.host}:{cluster.spec.edge.https_port}")
        await _deploy(session, client, _service_spec(cluster, route, origin, command, user))
        return origin

    origin = session.run(work)
    session.echo(str(origin))
    session.warn(f"For single sign-on, allow this redirect URI at the provider: {origin}{CALLBACK_PATH}")


@click.command(hidden=True)
@click.option("--url", required=True)
@click.option("--root-digest", required=True)
@click.option("--user-port", type=click.IntRange(1, 65535), required=True)
@click.pass_obj
def serve(session: Session, url: str, root_digest: str, user_port: int) -> None:
    """Serve the shared dashboard as a task on a manager, through that manager's user port."""
    import asyncio
    import signal
    import socket

    from swarmpy.addresses import Address
    from swarmpy.client import Client
    from swarmpy.clock import SystemClock
    from swarmpy.dashboard.shared.server import serve_shared

    host, port, node = (session.environ.get(name, "") for name in ("HOST", "PORT", "SWARMPY_NODE_ADDR"))
    if not (host and port.isdigit() and node):
        raise precondition("this command runs only as a task: use `swarmpy dashboard publish`")
    origin, manager = _parse_origin(url), str(Address(node, user_port))

    async def work(anonymous: Client) -> None:
        stopped = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
        with socket.create_server((host, int(port)), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as sock:
            async with serve_shared(
                sock, origin, anonymous, lambda text: Client.connect_to(manager, text), SystemClock()
            ):
                await stopped.wait()

    session.run(work, connect=lambda: Client.connect_to(manager, root_digest=root_digest))


def _parse_route(address: str) -> RouteSpec:
    from swarmpy.model.route import RouteSpec, TlsMode
    from swarmpy.parsing.routes import parse_route

    host, comma, options = address.partition(",")
    if not host or any(char in host for char in "*/:"):
        raise invalid("the dashboard needs a host name of its own, without a path or port, such as swarm.example.com")
    route = RouteSpec(**parse_route(f"{host}:{TARGET_PORT}{comma}{options}"))
    if route.tls is TlsMode.OFF:
        raise invalid("the dashboard receives tokens, so it needs TLS: use tls=acme, tls=internal or tls=secret:NAME")
    return route


def _parse_origin(text: str) -> URL:
    from yarl import URL

    from swarmpy.model.validate.sso import is_secure_url

    if not text.startswith("https://") or not is_secure_url(text) or URL(text).path_qs != "/":
        raise invalid("the dashboard's URL must have the form https://HOST[:PORT]")
    return URL(str(URL(text).origin()))


def _service_spec(cluster: Cluster, route: RouteSpec, origin: URL, command: list[str], user: str) -> ServiceSpec:
    """Return a spec with one replica, since sessions are in memory, on a manager, away from deployers' tasks."""
    from swarmpy.model.spec import ContainerSpec, Placement, ServiceSpec, TaskSpec, UpdateConfig
    from swarmpy.model.states import Runtime

    options = (f"--url={origin}", f"--root-digest={cluster.root_ca.digest}", f"--user-port={cluster.spec.access.port}")
    task = TaskSpec(
        runtime=Runtime.PROCESS,
        container=ContainerSpec(command=(*command, "dashboard", "serve", *options), user=user, workdir="/"),
        placement=Placement(constraints=("node.role==manager",)),
    )
    update = UpdateConfig(monitor_s=1.0)
    return ServiceSpec(name=SERVICE_NAME, labels={SERVICE_LABEL: "true"}, task=task, update=update, routes=(route,))


async def _deploy(session: Session, client: Client, spec: ServiceSpec) -> None:
    def replace_own(current: ServiceSpec) -> ServiceSpec:
        if SERVICE_LABEL not in current.labels:
            raise precondition(f"service {SERVICE_NAME} exists and is not a dashboard: remove it first")
        return spec

    try:
        written = await client.services.modify(SERVICE_NAME, replace_own)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise
        written = await client.services.create(spec)
    for warning in written.warnings:
        session.warn(f"Warning: {warning}")
    with session.warn_if_slow(f"The dashboard has not started yet: see `swarmpy service ps {SERVICE_NAME}`"):
        await client.converge(written.service)
