"""`swarmpy swarm`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.confirmation import yes_option
from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.node.firewall import confirm_firewalls
from swarmpy.cli.node.hosts import HOST_FORMAT, archive_option, open_installer
from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.session import Session
from swarmpy.cli.swarm import older_state
from swarmpy.cli.swarm.adopt import adopt
from swarmpy.cli.swarm.ca import ca
from swarmpy.cli.swarm.edge_flags import (
    DNS_FLAGS,
    EDGE_FLAGS,
    USER_PORT_FLAGS,
    apply_dns_flags,
    apply_edge_flags,
    apply_user_port_flags,
)
from swarmpy.cli.swarm.first_host import FirstHost
from swarmpy.cli.swarm.force_new_cluster import force_new_cluster
from swarmpy.cli.swarm.log_flags import LOG_FLAGS, apply_log_flags
from swarmpy.cli.swarm.mesh import MESH_FLAGS, convert, requested_mesh
from swarmpy.cli.swarm.reconnect import reconnect
from swarmpy.cli.swarm.restore import restore
from swarmpy.cli.swarm.snapshot import snapshot
from swarmpy.cli.swarm.status import status
from swarmpy.cli.swarm.unlock import show_unlock_key, unlock, unlock_key
from swarmpy.cli.swarm.upgrade import upgrade
from swarmpy.errors import InvalidSpecError
from swarmpy.model.base import replace_fields
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.states import Availability, Defaults, NodeRole, enum_name
from swarmpy.util.units import parse_lifetime_s

if TYPE_CHECKING:
    from swarmpy.client import Client, Initialised

SETTINGS_FLAGS: Final = (
    Flag("autolock", "", "Require an unlock key when a manager restarts; disable with --autolock=false"),
    Flag("cert-expiry", "DURATION", "Validity period of node certificates (default: 2160h)"),
    Flag(
        "defaults",
        "safe|docker",
        "Defaults for an omitted update order, failure action or restart policy (default: safe)",
    ),
    Flag("dispatcher-heartbeat", "DURATION", "Heartbeat period of workers (default: 2s)"),
    Flag("firewall", "", "Enable ufw on every node, and keep the swarm's rules in it; stop with --firewall=false"),
    Flag("max-snapshots", "NUMBER", "Number of old Raft snapshots to keep (default: 0)"),
    Flag(
        "rebalance",
        "DURATION",
        "Rebalance tasks onto a node after it has been available for this long; 0 disables (default: 0)",
    ),
    Flag(
        "remove-dead-managers",
        "DURATION",
        "Demote managers that have been unreachable for this long; 0 disables (default: 0)",
    ),
    Flag("snapshot-interval", "NUMBER", "Number of log entries between Raft snapshots (default: 10000)"),
    Flag("task-history-limit", "NUMBER", "Number of stopped tasks to keep per slot (default: 5)"),
    *LOG_FLAGS,
    *EDGE_FLAGS,
    *USER_PORT_FLAGS,
)
ADDRESS_FLAGS: Final = (
    Flag(
        "advertise-addr",
        "ADDRESS|INTERFACE[:PORT]",
        "Address advertised to other nodes (default: the node's address, port 2377)",
    ),
    Flag("availability", "active|pause|drain", "Availability of the node for tasks (default: active)"),
    Flag("data-path-addr", "ADDRESS", "Address for data path traffic (default: the node's address)"),
    Flag("listen-addr", "ADDRESS[:PORT]", "Listen address of the manager"),
)
INIT_FLAGS: Final = (
    *SETTINGS_FLAGS,
    *ADDRESS_FLAGS,
    *MESH_FLAGS,
    Flag("data-path-port", "PORT", "UDP port for data path traffic (default: 4789)"),
    Flag("default-addr-pool", "SUBNET", "Address pool for network subnets (default: 10.0.0.0/8)", many=True),
    Flag("default-addr-pool-mask-length", "BITS", "Prefix length of subnets from the address pool (default: 24)"),
    Flag("host", HOST_FORMAT, "Install swarmpy on this host over SSH, create the swarm there, and save a context"),
    Flag(
        "force-new-cluster",
        "",
        "Recover from a permanent loss of quorum: keep the state of this manager or --host, and make it the only one",
    ),
)
UPDATE_FLAGS: Final = (*SETTINGS_FLAGS, *DNS_FLAGS, *MESH_FLAGS)
JOIN_FLAGS: Final = (
    *ADDRESS_FLAGS,
    Flag("token", "TOKEN", "Worker or manager join token"),
    Flag("join-addr", "HOST:PORT", "Bootstrap address of the manager (default: its port plus one)"),
)


JOIN_TOKEN_FLAGS: Final = (
    Flag("ttl", "DURATION", "Create a token that expires after this long, such as 1h or 7d; at most 365d"),
    Flag("uses", "NUMBER", "Create a token that admits only this many nodes"),
)
EPILOG: Final = """\b
Examples:
  swarmpy swarm init --host root@10.0.0.1    install swarmpy on a server, and make it a manager
  swarmpy swarm init                         make this node a manager
  swarmpy swarm join-token worker            print the command to run on other nodes
  swarmpy node ls
"""


@click.group(cls=CommandGroup, epilog=EPILOG)
def swarm() -> None:
    """Manage the swarm."""


@swarm.command()
@add_flags(INIT_FLAGS)
@archive_option
@unsupported_flags("external-ca=")
@click.pass_obj
def init(session: Session, /, archives: Sequence[Path], **values: Any) -> None:
    """Initialize a swarm with this node, or the one that --host installs, as its first manager."""
    flags = FlagValues(values, INIT_FLAGS)
    if flags.any("host") and not flags.enabled("force-new-cluster"):
        _init_on_host(session, flags, archives)
        return
    if archives:
        raise usage_error("--archive needs --host, and does not apply to --force-new-cluster")
    if flags.enabled("force-new-cluster"):
        force_new_cluster(session, flags)
        return
    session.require_one_host("`swarmpy swarm init`")
    initialized, first_key = _create_swarm(session, _apply_settings(ClusterSpec(), flags), _init_options(flags))
    session.echo(f"Swarm initialized: current node ({initialized.node_id}) is now a manager.\n")
    session.echo(_join_instructions(session.program_name, NodeRole.WORKER, initialized.worker_token, initialized.addr))
    session.echo(
        f"To add a manager to this swarm, run '{session.program_name} swarm join-token manager' and follow the"
        " instructions.\n"
    )
    if first_key:
        show_unlock_key(session, first_key)
    _confirm_firewalls(session, flags)


async def _end_drill(client: Client) -> str:
    if not (await client.cluster.get()).cluster.is_drill:
        return "This swarm is not a drill."
    await client.cluster.end_drill()
    return "The drill has ended: schedules run, and tasks reach the outside. Its backup targets stay read-only."


def _confirm_firewalls(session: Session, flags: FlagValues, connect: Callable[[], Client] | None = None) -> None:
    if flags.enabled("firewall"):
        session.run(lambda client: confirm_firewalls(session, client), connect=connect)


def _create_swarm(
    session: Session, spec: ClusterSpec, options: Mapping[str, Any], connect: Callable[[], Client] | None = None
) -> tuple[Initialised, str]:
    """Return the new swarm, and its unlock key if it has one."""

    async def work(client: Client) -> tuple[Initialised, str]:
        initialized = await client.node.init(spec, **options)
        await _warn_if_mesh_is_needed(session, client)
        return initialized, (await client.cluster.unlock_keys()).unlock_key if spec.autolock else ""

    with session.warn_if_slow("Waiting for this node's manager to start; the machine is slow or busy."):
        return session.run(work, connect=connect)


async def _warn_if_mesh_is_needed(session: Session, client: Client) -> None:
    if ":" in (address := (await client.node.info()).data_addr):
        session.warn(
            f"Warning: this node's address, {address}, is IPv6, so it can run containers only on the mesh: run "
            "`swarmpy swarm update --mesh`"
        )


def _init_on_host(session: Session, flags: FlagValues, archives: Sequence[Path]) -> None:
    from swarmpy.client.contexts import ContextStore
    from swarmpy.model.validate.cluster import validate_cluster_spec

    options = _init_options(flags)
    # The installed node runs as root, so its host is checked and prepared for the mesh.
    spec = _apply_settings(ClusterSpec(mesh=MeshSpec() if options["use_mesh"] else None), flags)
    if problems := validate_cluster_spec(spec):
        raise InvalidSpecError(problems)
    with open_installer(session, archives) as installer:
        host = FirstHost(session, flags, installer, "advertise-addr", "listen-addr", "data-path-addr")
        context, examined = host.context, host.prepare(spec, advertises_public=flags.enabled("mesh"))
        if examined.facts.node_id:
            session.echo(f"{host.login} is already a manager; neither it nor its swarm's settings were changed.")
            store = ContextStore(session.environ)
            store.save(context)
            store.use(context.name)
            _confirm_firewalls(session, flags, host.connect)
        else:
            options["advertise_addr"] = options["advertise_addr"] or examined.nat_address
            initialized, first_key = _create_swarm(session, spec, options, host.connect)
            session.echo(f"Swarm initialized: {host.login} ({initialized.node_id}) is now a manager.")
            if first_key:
                show_unlock_key(session, first_key)
            host.use_context(initialized.cluster_id, initialized.node_id)
            host.report_firewall(spec, initialized.node_id)
    session.echo(f'The current context is "{context.name}". To add nodes, run `swarmpy node add [--manager] HOST...`.')


@swarm.command()
@add_flags(JOIN_FLAGS)
@click.argument("remote", metavar="HOST[:PORT]")
@click.pass_obj
def join(session: Session, /, remote: str, **values: Any) -> None:
    """Join a swarm as a worker or a manager, depending on the token."""
    session.require_one_host("`swarmpy swarm join`")
    flags = FlagValues(values, JOIN_FLAGS)
    token = flags.text("token")
    if not token:
        raise usage_error("--token is required: run `swarmpy swarm join-token worker` on a manager to get one")

    async def work(client: Client) -> NodeRole:
        joined = await client.node.join(
            _with_default_port(remote), token, join_addr=flags.text("join-addr") or "", **_address_options(flags)
        )
        await _warn_if_mesh_is_needed(session, client)
        return joined.role

    session.echo(f"This node joined a swarm as a {enum_name(session.run(work))}.")


@swarm.command("join-token")
@json_option
@click.option("-q", "--quiet", is_flag=True, help="Only print the token.")
@click.option("--rotate", is_flag=True, help="Rotate the join token; the old one and all limited ones become invalid.")
@add_flags(JOIN_TOKEN_FLAGS)
@click.argument("role", metavar="worker|manager")
@click.pass_obj
def join_token(session: Session, /, role: str, as_json: bool, quiet: bool, rotate: bool, **values: Any) -> None:
    """Show the command and token for joining the swarm.

    With --ttl or --uses, create a separate, limited token, which is shown only once.
    """
    roles = {enum_name(r): r for r in NodeRole}
    if role not in roles:
        raise usage_error(f'unknown role "{role}": use worker or manager')
    flags = FlagValues(values, JOIN_TOKEN_FLAGS)
    ttl_s, uses = flags.parse("ttl", parse_lifetime_s), flags.number("uses", lowest=1)
    if ttl_s == 0:
        raise usage_error("--ttl must be longer than 0")
    if rotate and flags.any_except():
        raise usage_error("--rotate cannot be combined with --ttl or --uses: rotate first, then create the token")

    async def work(client: Client) -> tuple[str, str]:
        if flags.any_except():
            return await client.cluster.create_join_token(roles[role], ttl_s=ttl_s or 0.0, uses=uses or 0)
        found = await (client.cluster.rotate_join_token(roles[role]) if rotate else client.cluster.join_tokens())
        return found.tokens.manager if roles[role] is NodeRole.MANAGER else found.tokens.worker, found.addr

    token, addr = session.run(work)
    if as_json:
        show_json(session, {"Role": role, "Token": token, "Addr": addr})
        return
    if quiet:
        session.echo(token)
        return
    if rotate:
        session.echo(f"Successfully rotated {role} join token.\n")
    session.echo(_join_instructions(session.program_name, roles[role], token, addr))


@swarm.command()
@click.option("-f", "--force", is_flag=True, help="Leave even if this node is a manager.")
@click.pass_obj
def leave(session: Session, force: bool) -> None:
    """Leave the swarm and stop the tasks on this node."""
    session.require_one_host("`swarmpy swarm leave`")
    session.run(lambda client: client.node.leave(force=force))
    session.echo("Node left the swarm.")


for _command in (adopt, ca, reconnect, restore, snapshot, status, unlock, unlock_key, upgrade):
    swarm.add_command(_command)


@swarm.command()
@add_flags(UPDATE_FLAGS)
@click.option("--accept-older-state", is_flag=True, help="Continue with the state of restored managers.")
@click.option("--end-drill", is_flag=True, help="Let a copy from `swarm restore --read-only` run jobs and connect out.")
@click.option("-d", "--detach", is_flag=True, help="With --mesh: exit immediately instead of following the progress.")
@click.option(
    "--force",
    is_flag=True,
    help="With --mesh or --accept-older-state: proceed despite missing nodes or packages.",
)
@yes_option
@unsupported_flags("external-ca=")
@click.pass_obj
def update(
    session: Session, /, accept_older_state: bool, end_drill: bool, detach: bool, force: bool, yes: bool, **values: Any
) -> int:
    """Update the swarm's settings.

    --mesh converts the swarm node by node. It lists the tasks that will be replaced, and asks first. The managers run
    the conversion, so it continues if this command is interrupted. --mesh=false declines the conversion, or turns
    off the mesh of a swarm with one node.
    """
    flags, mesh_names = FlagValues(values, UPDATE_FLAGS), tuple(flag.name for flag in MESH_FLAGS)
    if end_drill:
        if flags.any_except() or accept_older_state or detach or force:
            raise usage_error("--end-drill cannot be combined with other settings: change those afterwards")
        session.echo(session.run(_end_drill))
        return 0
    if accept_older_state:
        if flags.any_except() or detach:
            raise usage_error("--accept-older-state cannot be combined with other settings: change those afterwards")
        return older_state.accept(session, yes=yes, force=force)
    if not flags.any_except():
        raise usage_error(f"nothing to update: specify one of {_format_flag_names(flag.name for flag in UPDATE_FLAGS)}")
    if flags.any(*mesh_names):
        if flags.any_except(ignoring=mesh_names):
            raise usage_error("--mesh cannot be combined with other settings: change those in a command of their own")
        return convert(session, flags, asks=not yes, detach=detach, force=force)
    if detach or force or yes:
        raise usage_error("--detach, --force and --yes need --mesh")

    async def work(client: Client) -> str:
        cluster = (await client.cluster.get()).cluster
        spec = _apply_settings(cluster.spec, flags)
        await client.cluster.update(cluster, spec)
        if spec.logs.default_driver != cluster.spec.logs.default_driver:
            session.warn(
                "Warning: running tasks keep their log driver; replace them with `swarmpy service update --force`"
            )
        is_new = spec.autolock and not cluster.spec.autolock
        return (await client.cluster.unlock_keys()).unlock_key if is_new else ""

    new_key = session.run_update(work)
    session.echo("Swarm updated.")
    if new_key:
        show_unlock_key(session, new_key)
    if flags.optional_bool("firewall") is False:
        session.echo("ufw and its rules stay as they are. Maintain them yourself, or run `ufw disable` on each node.")
    _confirm_firewalls(session, flags)
    return 0


def _format_flag_names(names: Iterable[str]) -> str:
    return ", ".join(f"--{name}" for name in names)


def _apply_settings(spec: ClusterSpec, flags: FlagValues) -> ClusterSpec:
    values = {
        "autolock": flags.optional_bool("autolock"),
        "defaults": flags.parse("defaults", _parse_defaults),
        "firewall": flags.optional_bool("firewall"),
        "node_cert_expiry_s": flags.duration_s("cert-expiry"),
        "heartbeat_period_s": _heartbeat_s(flags),
        "keep_old_snapshots": flags.number("max-snapshots"),
        "rebalance_after_s": flags.duration_s("rebalance"),
        "remove_dead_managers_after_s": flags.duration_s("remove-dead-managers"),
        "snapshot_interval": flags.number("snapshot-interval"),
        "task_history_limit": flags.number("task-history-limit"),
        "data_path_port": flags.number("data-path-port"),
        "default_addr_pools": flags.items("default-addr-pool") or None,
        "default_addr_mask": flags.number("default-addr-pool-mask-length"),
        "logs": apply_log_flags(spec.logs, flags),
        "edge": apply_dns_flags(apply_edge_flags(spec.edge, flags), flags),
        "access": apply_user_port_flags(spec.access, flags),
        "mesh": requested_mesh(flags),
    }
    return replace_fields(spec, **values)


def _parse_defaults(text: str) -> Defaults:
    if text.lower() not in ("safe", "docker"):
        raise ValueError("use one of safe, docker")
    return Defaults[text.upper()]


def _heartbeat_s(flags: FlagValues) -> float | None:
    period_s = flags.duration_s("dispatcher-heartbeat")
    if period_s == 0:
        raise usage_error('invalid argument "0" for "--dispatcher-heartbeat": must be above 0')
    return period_s


def _init_options(flags: FlagValues) -> dict[str, Any]:
    return {**_address_options(flags), "use_mesh": flags.optional_bool("mesh") is not False}


def _address_options(flags: FlagValues) -> dict[str, Any]:
    return {
        "advertise_addr": flags.text("advertise-addr") or "",
        "listen_addr": flags.text("listen-addr") or "",
        "data_path_addr": flags.text("data-path-addr") or "",
        "availability": flags.choice("availability", Availability) or Availability.ACTIVE,
    }


def _with_default_port(remote: str) -> str:
    host, colon, _ = remote.rpartition(":")
    has_port = bool(colon) and not host.endswith(":") and (":" not in host or host.endswith("]"))
    return remote if has_port else f"{remote}:2377"


def _join_instructions(program_name: str, role: NodeRole, token: str, addr: str) -> str:
    return (
        f"To add a {enum_name(role)} to this swarm, run the following command:\n\n"
        f"    {program_name} swarm join --token {token} {addr}\n"
    )
