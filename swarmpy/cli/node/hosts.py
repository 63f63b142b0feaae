"""`swarmpy node add` and `node uninstall`, and what `swarm init --host` shares with them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.confirmation import confirm, confirm_on_terminal, force_option, format_effects
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.node.firewall import confirm_firewalls, print_rules_for_added
from swarmpy.cli.node.ping import explain_problems
from swarmpy.cli.session import Session
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.states import NodeRole

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.contexts import SshHost
    from swarmpy.provision.archive import ReleaseArchive
    from swarmpy.provision.installer import AddResult, Installer

HOST_FORMAT: Final = "[USER@]HOST[:PORT]"
_FRAGILE_MANAGER_COUNT: Final = 2
archive_option = click.option(
    "--archive",
    "archives",
    multiple=True,
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Release archive to install; one for each architecture (default: this version's, assembled if needed).",
)


@click.command()
@click.option("--manager", is_flag=True, help="Add managers instead of workers.")
@archive_option
@click.option("--print-script", is_flag=True, help="Print a script that adds one host, for cloud-init.")
@click.option("--archive-url", default="", metavar="URL", help="Where that script downloads the archive.")
@click.argument("hosts", metavar=f"{HOST_FORMAT}...", nargs=-1)
@click.pass_obj
def add(
    session: Session,
    hosts: Sequence[str],
    archives: Sequence[Path],
    manager: bool,
    print_script: bool,
    archive_url: str,
) -> int:
    """Install swarmpy on hosts over SSH, and join them to the swarm.

    Nothing is changed unless all hosts pass the checks. Run it again to continue after an interruption.
    """
    role = NodeRole.MANAGER if manager else NodeRole.WORKER
    if print_script != bool(archive_url) or print_script == bool(hosts):
        raise usage_error("name the hosts to add, or pass both --print-script and --archive-url")
    if archive_url and not archive_url.startswith(("https://", "http://")):
        raise usage_error(f'invalid argument "{archive_url}" for "--archive-url": use an https:// or http:// URL')
    logins = parse_logins(hosts)
    with open_installer(session, archives) as installer:
        if print_script:
            session.out.write(session.run(lambda client: installer.cloud_init_script(client, role, archive_url)))
            session.warn("The script contains a join token, which admits one node within 24 hours.")
            return 0

        async def work(client: Client) -> tuple[AddResult, bool]:
            cluster = (await client.cluster.get()).cluster
            earlier = {node.id for node in await client.nodes.list()}
            result = await installer.add(client, logins, role)
            if cluster.spec.mesh is not None:
                await _warn_of_broken_pairs(session, client, earlier)
            if manager:
                warn_of_two_managers(session, [node.spec.role for node in await client.nodes.list()])
            # Print the rules even if adding a host failed, because a firewall may be the cause.
            if not cluster.spec.firewall:
                await print_rules_for_added(session, client, installer, result.hosts, role)
            return result, bool(cluster.spec.firewall)

        (_, node_ids, failures), manages_firewalls = session.run(work)
    if manager:
        _change_context_hosts(session, add=node_ids)
    for login, error in failures.items():
        session.warn(f"Error: {login}: {error.message}")
    if failures:
        session.warn(f"Added {len(logins) - len(failures)} of {len(logins)} hosts. Run the command again to continue.")
        return 1
    if manages_firewalls:
        session.run(lambda client: confirm_firewalls(session, client, set(node_ids.values())))
    return 0


@click.command()
@click.option("--volumes", is_flag=True, help="Also delete the hosts' volumes, images and logs.")
@force_option
@click.argument("hosts", metavar=f"{HOST_FORMAT}...", nargs=-1, required=True)
@click.pass_obj
def uninstall(session: Session, hosts: Sequence[str], volumes: bool, force: bool) -> int:
    """Drain workers, remove them from the swarm, and uninstall swarmpy from their hosts over SSH.

    Lists the effects first. It asks before it deletes volumes, and on a terminal also if a service would lose its data
    or its last node.
    """
    import asyncio

    from swarmpy.cli.node.removal import removal_effects

    logins = parse_logins(hosts)
    with open_installer(session, ()) as installer:
        facts, effects = {}, []
        for login in logins:
            with _naming_host(login, [other for other in logins if other != login]):
                facts[login] = asyncio.run(installer.check_removal(login))
                if node_id := facts[login].node_id:
                    effects += session.run(partial(removal_effects, node_id=node_id, with_data=volumes))
        if volumes:
            effects.append(f"all volumes, images and logs on {', '.join(map(str, logins))} will be deleted")
        ask = confirm if volumes else confirm_on_terminal
        if effects and not ask(session, format_effects("Uninstalling has these effects:", effects), yes=force):
            session.echo("Nothing was uninstalled.")
            return 1
        for done, login in enumerate(logins):
            with _naming_host(login, logins[done + 1 :]):
                asyncio.run(installer.uninstall(login, facts[login], session.connect, with_data=volumes))
            _change_context_hosts(session, remove=[login])
    return 0


@contextmanager
def _naming_host(login: SshHost, skipped: Sequence[SshHost]) -> Iterator[None]:
    """Prefix an error with its host, and list the hosts that were skipped because of it."""
    try:
        yield
    except SwarmError as error:
        rest = f". Not attempted: {', '.join(map(str, skipped))}" if skipped else ""
        raise SwarmError(error.code, f"{login}: {error.message}{rest}") from error


def parse_logins(texts: Sequence[str]) -> list[SshHost]:
    from swarmpy.client.contexts import parse_ssh_host

    return list(dict.fromkeys(parse_ssh_host(text, syntax=HOST_FORMAT) for text in texts))


def open_installer(session: Session, archives: Sequence[Path]) -> Installer:
    from swarmpy.provision.installer import Installer
    from swarmpy.util.clock import SystemClock

    def report(login: SshHost, step: str) -> None:
        session.warn(f"{login}: {step}")

    clock, assemble = session.clock or SystemClock(), partial(assemble_archive, session)
    return Installer(session.environ, clock, archives, assemble, report, prompts=session.prompts)


async def assemble_archive(session: Session, architecture: str) -> ReleaseArchive:
    """Return the archive of this CLI's own release for an architecture, as in `uname -m`."""
    from importlib.util import find_spec

    if find_spec("rattler") is None:
        raise precondition(
            f"a swarmpy that runs from a release archive cannot assemble an archive for {architecture}: "
            "specify an existing archive, or use a CLI that was installed with pipx"
        )
    from swarmpy.provision.assembly.assembler import Assembler

    return await Assembler(session.environ, session.warn).archive(architecture)


def warn_of_two_managers(session: Session, roles: Iterable[NodeRole]) -> None:
    if list(roles).count(NodeRole.MANAGER) == _FRAGILE_MANAGER_COUNT:
        session.warn("Warning: the swarm has two managers, and losing either costs the quorum: add or promote a third")


async def _warn_of_broken_pairs(session: Session, client: Client, earlier: Set[str]) -> None:
    """Warn if a new node (one not in `earlier`) cannot reach all other nodes.

    Joining the WireGuard mesh tests only one connection between nodes, so the others may still be broken.
    """
    try:
        new = {node.id for node in await client.nodes.list()} - earlier
        results = await client.ping.nodes(list(new) if len(new) == 1 else ()) if new else []
    except SwarmError as error:
        session.warn(f"Warning: the mesh was not tested ({error.message}): run `swarmpy node ping`")
        return
    if broken := [
        result for result in results if result.is_failure and not new.isdisjoint((result.source_id, result.target_id))
    ]:
        session.warn("Warning: not all nodes reach each other. Fix this, and check with `swarmpy node ping`:")
        explain_problems(session, broken)


def _change_context_hosts(session: Session, *, add: Mapping[SshHost, str] = {}, remove: Sequence[SshHost] = ()) -> None:
    """Update the list of manager hosts in the current SSH context, so that the CLI can fail over between them.

    The context's last host is never removed.

    Args:
        add: the new hosts, with the IDs of their nodes.
    """
    from swarmpy.client.contexts import MAX_HOSTS, ContextStore, RemoteContext

    context = session.remote_context()
    if not isinstance(context, RemoteContext) or context.state_dir:
        return
    hosts = tuple(host for host in dict.fromkeys((*context.hosts, *add)) if host not in remove)[:MAX_HOSTS]
    store = ContextStore(session.environ)
    if hosts and hosts != context.hosts:
        store.save(context._replace(hosts=hosts))
    for host, node_id in add.items():
        store.record_node_id(context.name, host, node_id)
