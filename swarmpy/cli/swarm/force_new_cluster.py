"""`swarmpy swarm init --force-new-cluster`: makes a surviving manager the only one, after a loss of quorum."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.node.hosts import parse_logins
from swarmpy.cli.session import Session
from swarmpy.cli.swarm.restore_destination import print_recovery_notes

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.contexts import RemoteContext, SshHost
    from swarmpy.client.results import Recovered


def force_new_cluster(session: Session, flags: FlagValues) -> None:
    if flags.any_except(ignoring=("force-new-cluster", "host", "advertise-addr", "listen-addr")):
        raise usage_error(
            "--force-new-cluster keeps the swarm's settings: it can only be combined with --host, --advertise-addr and "
            "--listen-addr"
        )

    async def work(client: Client) -> Recovered:
        return await client.node.force_new_cluster(
            advertise_addr=flags.text("advertise-addr") or "", listen_addr=flags.text("listen-addr") or ""
        )

    if not flags.any("host"):
        session.require_one_host("`swarmpy swarm init`", "name the surviving manager with --host")
        result = session.run(work)
        session.echo(f"Swarm reinitialized: current node ({result.node_id}) is now its only manager.\n")
        print_recovery_notes(session, result.kept)
        return
    from swarmpy.client.contexts import ContextStore, RemoteContext
    from swarmpy.provision.installer import context_name

    (login,) = parse_logins([flags.text("host") or ""])
    context = _context_with(session, login)
    survivor = context._replace(hosts=context.hosts[:1]) if context else RemoteContext(context_name(login), (login,))
    result = session.run(work, connect=lambda: session.connect_to(survivor))
    session.echo(f"Swarm reinitialized: {survivor.hosts[0]} ({result.node_id}) is now its only manager.\n")
    print_recovery_notes(session, result.kept)
    if context:
        ContextStore(session.environ).save(context)


def _context_with(session: Session, login: SshHost) -> RemoteContext | None:
    """Return the selected context with the host `login` moved to the front; None if it does not have that host.

    `login` may omit the user name.
    """
    from swarmpy.client.contexts import RemoteContext

    if isinstance(context := session.remote_context(), RemoteContext):
        for host in context.hosts:
            if host == login._replace(user=login.user or host.user):
                return context._replace(hosts=tuple(dict.fromkeys((host, *context.hosts))))
    return None
