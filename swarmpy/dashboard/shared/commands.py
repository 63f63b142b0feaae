"""The commands `dashboard publish`, which creates the dashboard's service, and `dashboard serve`, which it runs."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.service.wait import wait_for_convergence
from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.workload.dashboard import SERVICE_LABEL, SERVICE_NAME, is_dashboard
from swarmpy.util.addresses import Address, parse_address

if TYPE_CHECKING:
    from yarl import URL

    from swarmpy.client import Client, ServiceSpec
    from swarmpy.model.cluster.cluster import Cluster
    from swarmpy.model.networking.route import RouteSpec

TARGET_PORT: Final = 8377
DEFAULT_USER: Final = "64377"
"""The dashboard's own uid.

This uid cannot open the node's sockets, and tasks that run as `nobody` cannot read the dashboard's memory.
"""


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
    from swarmpy.dashboard.shared.upgrades import own_program

    route = _parse_route(address)
    if url and _parse_origin(url).raw_host != route.host:
        raise invalid(f"--url may change only the port: its host must be {route.host}")
    try:
        command = shlex.split(program) or (["swarmpy"] if session.remote_context() else own_program(sys.executable))
    except ValueError as error:
        raise invalid(f"--program: {error}") from error

    async def work(client: Client) -> URL:
        cluster = (await client.cluster.get()).cluster
        if not cluster.spec.access.port:
            raise precondition("the dashboard needs the user port: run `swarmpy swarm update --user-port 2376` first")
        origin = _parse_origin(url or f"https://{route.host}:{cluster.spec.edge.https_port}")
        managers = [node for node in await client.nodes.list() if node.manager is not None]
        if user and not any(Capability.SWITCH_USER in node.description.capabilities for node in managers):
            raise precondition(
                f"no manager runs swarmpyd as root, so the dashboard cannot run as user {user}: add --user '' to run "
                "it as swarmpyd's user, who has full access to the cluster"
            )
        await _deploy(session, client, _service_spec(route, _serve_command(command, cluster, origin, managers), user))
        return origin

    origin = session.run(work)
    session.echo(str(origin))
    session.warn(f"For single sign-on, allow this redirect URI at the provider: {origin}{CALLBACK_PATH}")


@click.command(hidden=True)
@click.option("--url", required=True)
@click.option("--root-digest", required=True)
@click.option("--user-port", type=click.IntRange(1, 65535), required=True)
@click.option("--manager", "managers", multiple=True)
@click.pass_obj
def serve(session: Session, url: str, root_digest: str, user_port: int, managers: Sequence[str]) -> None:
    """Serve the shared dashboard as a task on a manager, through that manager's user port or else another's."""
    import asyncio
    import signal
    import socket

    from swarmpy.client import Client
    from swarmpy.daemon.installation import find_installation
    from swarmpy.dashboard.shared.server import serve_shared
    from swarmpy.dashboard.shared.upgrades import until_reinstalled
    from swarmpy.security.user_tokens import parse_user_token
    from swarmpy.util.aio.cancellation import race
    from swarmpy.util.clock import SystemClock

    host, port, node = (session.environ.get(name, "") for name in ("HOST", "PORT", "SWARMPY_NODE_ADDR"))
    if not (host and port.isdigit() and node):
        raise precondition("this command runs only as a task: use `swarmpy dashboard publish`")
    origin = _parse_origin(url)
    hosts = ",".join(str(Address(host, user_port)) for host in dict.fromkeys((node, *managers)))

    def connect(token: str) -> Client:
        # A token names the root CA that the client will trust. A visitor must not be able to choose another CA.
        if parse_user_token(token).root_digest != root_digest:
            raise SwarmError(
                Code.UNAUTHENTICATED,
                "the token is for another cluster or root CA; after a root rotation, publish the dashboard again",
            )
        return Client.connect_to(hosts, token)

    async def work(anonymous: Client) -> None:
        stopped, clock = asyncio.Event(), SystemClock()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
        with socket.create_server((host, int(port)), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as sock:
            async with serve_shared(sock, origin, anonymous, connect, clock):
                reinstalled = until_reinstalled(clock, installation=find_installation(sys.executable))
                await race(stopped.wait(), reinstalled)  # the orchestrator starts a new task

    session.run(work, connect=lambda: Client.connect_to(hosts, root_digest=root_digest))


def _parse_route(address: str) -> RouteSpec:
    from swarmpy.model.networking.route import RouteSpec, TlsMode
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


def _serve_command(program: Sequence[str], cluster: Cluster, origin: URL, managers: Sequence[Node]) -> tuple[str, ...]:
    options = (f"--url={origin}", f"--root-digest={cluster.root_ca.digest}", f"--user-port={cluster.spec.access.port}")
    hosts = sorted(parse_address(node.manager.addr, node.name).host for node in managers if node.manager)
    return (*program, "dashboard", "serve", *options, *(f"--manager={host}" for host in hosts))


def _service_spec(route: RouteSpec, command: tuple[str, ...], user: str) -> ServiceSpec:
    """Return the spec of the dashboard's service.

    It has one replica, because sessions are kept in memory. It runs on a manager, away from deployers' tasks.
    """
    from swarmpy.model.spec.service_spec import ContainerSpec, Placement, ServiceSpec, TaskSpec, UpdateConfig
    from swarmpy.model.states import FailureAction, Runtime

    task = TaskSpec(
        runtime=Runtime.PROCESS,
        container=ContainerSpec(command=command, user=user, workdir="/"),
        placement=Placement(constraints=("node.role==manager",)),
    )
    update = UpdateConfig(monitor_s=1.0, failure_action=FailureAction.ROLLBACK)
    return ServiceSpec(name=SERVICE_NAME, labels={SERVICE_LABEL: "true"}, task=task, update=update, routes=(route,))


async def _deploy(session: Session, client: Client, spec: ServiceSpec) -> None:
    def replace_own(current: ServiceSpec) -> ServiceSpec:
        if not is_dashboard(current):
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
    await wait_for_convergence(session, client, written.service)
