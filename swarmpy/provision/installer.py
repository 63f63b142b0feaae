"""Adding hosts to a swarm and removing them.

Nothing is changed until every host has passed its checks. No progress is recorded: each run looks at the hosts and the
swarm, and does what is missing. So a second run changes nothing, and an interrupted one continues.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, Self, TypeVar

import msgspec

from swarmpy import __version__
from swarmpy.client import Client, TaskFilter
from swarmpy.client.contexts import RemoteContext, SshHost
from swarmpy.client.remote import ContextConnection, RemoteSockets
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.firewall import manager_rule
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.version_order import version_key
from swarmpy.model.features import LAST_LEVEL, LAST_RELEASE
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.states import Availability, NodeRole, enum_name
from swarmpy.provision import checks, firewall, programs
from swarmpy.provision.archive import ReleaseArchive, find_archives
from swarmpy.provision.checks import FirstAddresses, HostFacts
from swarmpy.provision.shell import HostShell, script
from swarmpy.util.addresses import CONTROL_PORT, Address, bootstrap_address, parse_address
from swarmpy.util.clock import Clock

T = TypeVar("T")
Item = TypeVar("Item")

MAX_PARALLEL_HOSTS: Final = 8
TOKEN_TTL_S: Final = 600.0
SCRIPT_TOKEN_TTL_S: Final = 24 * 3600.0
WAIT_TIMEOUT_S: Final = 300.0
POLL_INTERVAL_S: Final = 0.2
_ANY_REMOTE_ADDRESS: Final = "192.0.2.1"
"""An address that is reserved for documentation, so looking up the route to it finds a host's default route."""


@dataclass(slots=True)
class ExaminedHost:
    """A host and the results of its checks. The installer updates `facts` when it installs something.

    Attributes:
        address: the address that the host's node will have.
        nat_address: the address that the node advertises as a manager, if the host is behind NAT.
        has_started: this installer has started the host's node.
        warnings: the warnings about the host's programs that have already been printed.
    """

    login: SshHost
    facts: HostFacts
    address: str
    nat_address: str = ""
    has_started: bool = False
    problems: list[str] = field(default_factory=list)
    warnings: set[str] = field(default_factory=set)


class AddResult(NamedTuple):
    """The result of `Installer.add`: all hosts, the node id of each host that joined, and each other host's error."""

    hosts: Sequence[ExaminedHost]
    node_ids: dict[SshHost, str]
    failures: dict[SshHost, SwarmError]


class Installer:
    """Installs and uninstalls nodes. Use it as a context manager.

    Args:
        archives: the archives that the user named, if any.
        assemble: returns this release's archive for an architecture. It is called only if the user named no archive and
            none is found on this machine.
        report: called with a host and a progress message, at each step.
        prompts: whether ssh may ask on the terminal to accept a host key.
    """

    def __init__(
        self,
        environ: Mapping[str, str],
        clock: Clock,
        archives: Sequence[Path],
        assemble: Callable[[str], Awaitable[ReleaseArchive]],
        report: Callable[[SshHost, str], None],
        *,
        prompts: bool,
    ) -> None:
        self._environ, self._clock, self._report = environ, clock, report
        self._shell = HostShell(environ, prompts=prompts)
        self._named_archives, self._assemble = archives, assemble
        self._archives: list[ReleaseArchive] = []
        self._scratch = tempfile.TemporaryDirectory(prefix="swarmpy-")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._shell.close()
        self._scratch.cleanup()

    def connect(self, host: SshHost) -> Client:
        """Return a client for the node on a host."""
        connection = ContextConnection(RemoteContext(context_name(host), (host,)), self._environ, prompts=False)
        remote = RemoteSockets(connection, close_connection=True)
        return Client(remote.sockets, clock=self._clock, remote=remote)

    async def examine_first(self, login: SshHost, addresses: FirstAddresses) -> ExaminedHost:
        """Examine the host that will create a swarm. `prepare_first` completes the checks and raises any problems."""
        examined = await self._examine([login], addresses.advertise.host if addresses.advertise else "", ())
        if isinstance(host := examined[login], SwarmError):
            raise _problems_error([f"{login}: {host.message}"])
        return host

    async def prepare_first(
        self, host: ExaminedHost, addresses: FirstAddresses, spec: ClusterSpec, *, advertises_public: bool
    ) -> None:
        """Install and start the node that will create a swarm, unless it already is a manager.

        A restore calls this again once the new node has read the swarm's settings from the backup.

        Args:
            advertises_public: behind NAT, the node advertises the address that the user has logged in to by default.

        Raises:
            SwarmError: FAILED_PRECONDITION with all problems of the host.
        """
        facts, is_known = host.facts, not checks.unknown_membership(host.facts)
        if is_known and not facts.node_id:
            host.problems += checks.address_problems(facts, addresses, host.login.name)
            host.problems += checks.port_problems(facts, _manager_ports(addresses.control_port), ())
            host.problems += checks.first_mesh_problems(facts, spec)
            host.problems += _firewall_problems(facts, spec)
            if advertises_public and not addresses.advertise:
                await self._find_nat_address(host)
        elif is_known and facts.node_role != enum_name(NodeRole.MANAGER):
            host.problems.append("it is a worker of a swarm: run `swarmpy swarm leave` there first")
        await self._require_usable({host.login: host}, spec)
        if not facts.node_id:
            data_address = checks.own_address(facts, addresses.data_path.host) if addresses.data_path else ""
            await self._install(host, spec.mesh, data_address)
            await self._install_ufw(host, spec)
            if host.nat_address:
                private = f"If all servers share a private network, use --advertise-addr {host.address} instead"
                self._report(host.login, f"Note: {checks.nat_note(host.nat_address)}. {private}")

    async def add(self, cluster: Client, logins: Sequence[SshHost], role: NodeRole) -> AddResult:
        """Install nodes and join them to a swarm. A host that fails after the checks does not stop the other hosts.

        Raises:
            SwarmError: FAILED_PRECONDITION with all problems of all hosts; nothing was changed.
        """
        manager = parse_address((await cluster.cluster.join_tokens()).addr, "the manager's address")
        nodes = {node.id: node for node in await cluster.nodes.list()}
        spec = await _supported_spec(cluster)
        mesh = spec.mesh
        manager_login = cluster.remote.manager_host if cluster.remote else None
        peer_ports = (manager, bootstrap_address(manager))
        examined = await self._examine(logins, manager.host, [address.port for address in peer_ports])

        async def check(host: ExaminedHost) -> None:
            if host.facts.node_id:
                host.problems += _membership_problems(nodes.get(host.facts.node_id), role)
                return
            own_ports = _manager_ports(CONTROL_PORT) if role is NodeRole.MANAGER else ()
            host.problems += checks.port_problems(host.facts, own_ports, peer_ports)
            host.problems += checks.mesh_problems(host.facts, mesh) if mesh else ()
            host.problems += _firewall_problems(host.facts, spec)
            if mesh and role is NodeRole.MANAGER and checks.is_public_ipv4(host.facts.peer_address):
                await self._find_nat_address(host)
            # Skip this check if the swarm manages the host's firewall, because the node then opens the port itself.
            if own_ports and manager_login and not (spec.firewall and host.facts.firewalls):
                await self._check_manager_port(host, manager_login)

        for host in examined.values():
            if isinstance(host, ExaminedHost):
                await check(host)
        hosts = await self._require_usable(examined, spec, _oldest_manager_version(nodes.values()))
        self._warn_of_shared_hostnames([host for host in hosts if not host.facts.node_id], nodes.values())
        # Raft takes one change of its members at a time.
        joining = asyncio.Semaphore(1 if role is NodeRole.MANAGER else MAX_PARALLEL_HOSTS)

        async def add_one(host: ExaminedHost) -> str:
            node_id = host.facts.node_id
            if not node_id:
                await self._install(host, mesh)
            await self._install_ufw(host, spec)
            async with joining:
                node_id = node_id or await self._join(cluster, host, role)
                await self._wait_until_ready(cluster, node_id, role)
            self._report(host.login, f"{'already' if host.facts.node_id else 'joined as'} a {enum_name(role)}")
            return node_id

        results = list(zip(examined, await _for_each(hosts, add_one), strict=True))
        node_ids = {login: result for login, result in results if isinstance(result, str)}
        return AddResult(hosts, node_ids, {login: error for login, error in results if isinstance(error, SwarmError)})

    async def find_firewalls(self, login: SshHost) -> str:
        """Return the names of a host's firewalls, without running the installer's other checks."""
        return (await self._shell.call(login, "firewalls")).get("firewalls", "")

    async def cloud_init_script(self, cluster: Client, role: NodeRole, url: str) -> str:
        """Return a script that downloads the archive from `url`, installs it, and joins one node to a swarm."""
        archives = await asyncio.to_thread(find_archives, self._named_archives, Path(self._scratch.name))
        if len(archives) != 1 or archives[0].path.is_relative_to(self._scratch.name):
            raise precondition(
                f"the script needs the archive's checksum: download {url} and pass that file with --archive"
            )
        (archive,) = archives
        oldest = _oldest_manager_version(await cluster.nodes.list())
        if version_key(archive.manifest.version) < version_key(oldest):
            raise precondition(
                f"{archive.path} is older than the managers, which run {oldest}: use an archive of release {oldest}"
            )
        token, address = await cluster.cluster.create_join_token(role, ttl_s=SCRIPT_TOKEN_TTL_S, uses=1)
        manager = parse_address(address, "the manager's address")
        ufw = (firewall.UFW,) if (await cluster.cluster.get()).cluster.spec.firewall else ()
        arguments = (url, archive.directory_name, archive.sha256, manager.host, address, token, *ufw)
        return script("download_and_join", *arguments)

    async def check_removal(self, login: SshHost) -> HostFacts:
        """Examine a host, and raise FAILED_PRECONDITION unless swarmpy can be uninstalled there."""
        facts = checks.parse_facts(await self._shell.call(login, "facts", _ANY_REMOTE_ADDRESS))
        if problem := checks.unknown_membership(facts):
            raise precondition(problem)
        if facts.is_installed and not facts.has_archive:
            raise precondition(
                "swarmpy was not installed from an archive on this host: uninstall it with the tool that installed it"
            )
        if facts.node_role == enum_name(NodeRole.MANAGER) and facts.node_id:
            raise precondition(
                "this host is a manager: run `swarmpy node demote` for it first. If it is the only manager, "
                "`swarmpy swarm leave --force` erases the swarm"
            )
        if facts.node_id and (problem := next(checks.login_problems(facts), "")):
            raise precondition(problem)
        return facts

    async def uninstall(
        self, login: SshHost, facts: HostFacts, connect: Callable[[], Client], *, with_data: bool
    ) -> None:
        """Drain a worker, remove it from the swarm that `connect` reaches, and remove the programs from its host."""
        if facts.node_id:
            async with connect() as cluster:
                await self._remove_worker(cluster, login, facts.node_id)
        if not (facts.is_installed or facts.has_archive or with_data):
            self._report(login, "swarmpy is not installed")
            return
        await self._shell.call(login, "uninstall", *(("with-data",) if with_data else ()))
        self._report(login, "uninstalled" if with_data else "uninstalled; its volumes are kept in /var/lib/swarmpy")

    async def _examine(
        self, logins: Sequence[SshHost], peer: str, peer_ports: Sequence[int]
    ) -> dict[SshHost, ExaminedHost | SwarmError]:
        async def examine(login: SshHost) -> ExaminedHost:
            self._report(login, "checking")
            asked_at = self._clock.now()
            lines = await self._shell.call(login, "facts", peer or _ANY_REMOTE_ADDRESS, *map(str, peer_ports))
            facts = checks.parse_facts(lines)
            host = ExaminedHost(login, facts, checks.node_address(facts, has_peer=bool(peer)))
            host.problems += checks.login_problems(facts)
            host.problems += checks.clock_problems(facts, asked_at, self._clock.now())
            host.problems += filter(None, [checks.unknown_membership(facts)])
            return host

        return dict(zip(logins, await _for_each(logins, examine), strict=True))

    async def _check_manager_port(self, host: ExaminedHost, manager_login: SshHost) -> None:
        if address := host.nat_address or host.address:
            found = await self._shell.call(manager_login, "probe", address, str(CONTROL_PORT))
            if found.get("probe") == "blocked":
                lines = firewall.commands(host.facts.firewalls, [manager_rule(CONTROL_PORT)])
                problem = f"the managers cannot reach {address}: allow {CONTROL_PORT}/tcp to it"
                if host.nat_address:
                    problem += " from their public addresses"
                host.problems.append("\n    ".join((f"{problem}; as root there:", *lines)) if lines else problem)

    async def _find_nat_address(self, host: ExaminedHost) -> None:
        host.nat_address = checks.nat_address(host.facts, host.address, await self._shell.login_addresses(host.login))

    async def _require_usable(
        self, examined: Mapping[SshHost, ExaminedHost | SwarmError], spec: ClusterSpec, min_version: str = ""
    ) -> list[ExaminedHost]:
        """Run the remaining pre-installation checks and return the hosts. Raise if any host has a problem."""
        hosts = [host for host in examined.values() if isinstance(host, ExaminedHost)]
        if new := [host for host in hosts if not host.facts.is_installed]:
            self._archives = await asyncio.to_thread(find_archives, self._named_archives, Path(self._scratch.name))
        for architecture in dict.fromkeys(host.facts.architecture for host in new):
            await self._check_systems([host for host in new if host.facts.architecture == architecture], min_version)
        joining = [host for host in hosts if not host.facts.node_id]
        results = await _for_each(joining, lambda host: self._check_programs(host, spec))
        for host, result in zip(joining, results, strict=True):
            host.problems += checks.release_problems(host.facts)
            host.problems += [result.message] if isinstance(result, SwarmError) else result

        def identity(host: ExaminedHost) -> tuple[str, ...]:
            """Return a key that reveals a host that the user has named twice.

            With a mesh, hosts at different sites may have the same private address, so compare all their addresses. The
            link-local addresses always differ.
            """
            return (host.facts.addresses, host.facts.hostname) if spec.mesh else (host.address,)

        identities = Counter(identity(host) for host in hosts if host.address)
        for host in hosts:
            if identities[identity(host)] > 1:
                host.problems.append(f"another of these hosts has its address, {host.address}: name each host once")
        lines = [
            f"{login}: {problem}"
            for login, host in examined.items()
            for problem in (host.problems if isinstance(host, ExaminedHost) else [host.message])
        ]
        if lines:
            raise _problems_error(lines, has_started=any(host.has_started for host in hosts))
        return hosts

    async def _check_systems(self, hosts: Sequence[ExaminedHost], managers_version: str) -> None:
        """Check that the release archive suits these hosts of one architecture. Assemble the archive if needed."""
        try:
            if not self._named_archives and checks.archive_for(hosts[0].facts, self._archives) is None:
                if version_key(__version__) < version_key(managers_version):
                    raise precondition(
                        f"this CLI would install {__version__}, and the swarm's managers run {managers_version}: "
                        "upgrade the CLI, or name that release's archive with --archive"
                    )
                self._archives.append(await self._assemble(hosts[0].facts.architecture))
        except SwarmError as error:
            for host in hosts:
                host.problems.append(error.message)
            return
        for host in hosts:
            host.problems += checks.system_problems(host.facts, self._archives, managers_version)
            archive = checks.archive_for(host.facts, self._archives)
            if archive and managers_version and version_key(archive.manifest.version) > version_key(managers_version):
                self._report(
                    host.login,
                    f"Warning: it gets {archive.manifest.version}, and the managers run {managers_version}: upgrade "
                    "the other nodes with `swarmpy swarm upgrade --assemble`",
                )

    async def _check_programs(self, host: ExaminedHost, spec: ClusterSpec) -> list[str]:
        """Report the warnings about a host's programs, and return the problems that rule out an installation."""
        archive = checks.archive_for(host.facts, self._archives)
        needs_restic = not host.facts.is_installed and archive is not None and not archive.has_restic
        ports = (spec.edge.http_port, spec.edge.https_port)
        found = await self._shell.call(host.login, "programs", *map(str, ports), "restic" if needs_restic else "")
        problems = list(programs.version_problems(found))
        for warning in (
            # If swarmpy is already installed, these problems are only warnings: the host's administrator may not want
            # routes or containers.
            *(problems if host.facts.is_installed else ()),
            *checks.kernel_warnings(host.facts),
            *programs.version_warnings(found, needs_restic=needs_restic),
            *programs.route_port_warnings(found, *ports),
        ):
            if warning not in host.warnings:
                host.warnings.add(warning)
                self._report(host.login, f"Warning: {warning}")
        return [] if host.facts.is_installed else problems

    def _warn_of_shared_hostnames(self, new: Sequence[ExaminedHost], nodes: Iterable[Node]) -> None:
        names = Counter([*(host.facts.hostname for host in new), *(node.description.hostname for node in nodes)])
        for host in new:
            if names[host.facts.hostname] > 1:
                self._report(
                    host.login,
                    f"Warning: another node has its hostname, {host.facts.hostname}, so commands will need their IDs: "
                    "run `hostnamectl set-hostname NAME` and `systemctl restart swarmpyd` there",
                )

    async def _install(self, host: ExaminedHost, mesh: MeshSpec | None, data_address: str = "") -> None:
        if not host.facts.is_installed:
            archive = checks.archive_for(host.facts, self._archives)
            assert archive is not None, "the checks require one"
            self._report(host.login, f"uploading {archive.path.name}")
            await self._shell.upload(host.login, archive.path)
            packages = host.facts.missing_packages.split() if host.facts.has_apt else []
            self._report(host.login, f"installing {', '.join(('swarmpy', *packages))}")
            addresses = {"--addr": host.address, "--data-addr": data_address}
            options = " ".join(f"{flag} {address}" for flag, address in addresses.items() if address)
            await self._shell.call(host.login, "install_release", archive.directory_name, archive.sha256, options)
            still_missing = "" if host.facts.has_apt else host.facts.missing_packages
            host.facts = msgspec.structs.replace(host.facts, is_installed=True, missing_packages=still_missing)
        elif mesh and checks.missing_mesh_packages(host.facts):
            self._report(host.login, f"installing {', '.join(host.facts.missing_packages.split())}")
            await self._shell.call(host.login, "complete_packages")
        await self._shell.call(host.login, "start")
        host.has_started = True

    async def _install_ufw(self, host: ExaminedHost, spec: ClusterSpec) -> None:
        if spec.firewall and not host.facts.has_ufw:
            self._report(host.login, "installing ufw")
            await self._shell.call(host.login, "install_ufw")

    async def _join(self, cluster: Client, host: ExaminedHost, role: NodeRole) -> str:
        if host.nat_address:
            self._report(host.login, f"Note: {checks.nat_note(host.nat_address)}")
        self._report(host.login, "joining")
        token, address = await cluster.cluster.create_join_token(role, ttl_s=TOKEN_TTL_S, uses=1)
        async with self.connect(host.login) as client:
            return (await client.node.join(address, token, advertise_addr=host.nat_address)).node_id

    async def _wait_until_ready(self, cluster: Client, node_id: str, role: NodeRole) -> None:
        async def is_ready() -> bool:
            node = await cluster.nodes.get(node_id)
            if node.is_off_mesh and node.mesh_problem:
                raise precondition(
                    f"it has joined, but gets no tasks, because it is not on the mesh: {node.mesh_problem}"
                )
            is_voter = node.manager is not None and node.manager.reachable and not node.manager.learner
            return node.is_ready and not node.is_off_mesh and (is_voter or role is NodeRole.WORKER)

        await self._wait(is_ready, "it has joined, but is not ready: see `journalctl -u swarmpyd` there")

    async def _remove_worker(self, cluster: Client, login: SshHost, node_id: str) -> None:
        node = await cluster.nodes.get(node_id)
        self._report(login, "draining")
        await cluster.nodes.update(node, msgspec.structs.replace(node.spec, availability=Availability.DRAIN))

        async def is_empty() -> bool:
            return not any(task.occupies_node for task in await cluster.tasks.list(TaskFilter(node_ids=(node_id,))))

        await self._wait(is_empty, f"it was set to drain, but still has tasks: see `swarmpy node ps {node.name}`")
        async with self.connect(login) as client:
            await client.node.leave()
        await cluster.nodes.remove(node_id, force=True)

    async def _wait(self, is_done: Callable[[], Awaitable[bool]], problem: str) -> None:
        deadline_s = self._clock.monotonic() + WAIT_TIMEOUT_S
        while not await is_done():
            if self._clock.monotonic() > deadline_s:
                raise SwarmError(Code.UNAVAILABLE, problem)
            await self._clock.sleep(POLL_INTERVAL_S)


def context_name(host: SshHost) -> str:
    """Return a valid context name for a host, whose own name may be an IPv6 address or too long."""
    return host.name.replace(":", "-").strip("_-")[:64]


async def _for_each(items: Sequence[Item], work: Callable[[Item], Awaitable[T]]) -> list[T | SwarmError]:
    """Work on several hosts at a time. One host's error does not stop the others."""
    limit = asyncio.Semaphore(MAX_PARALLEL_HOSTS)

    async def attempt(item: Item) -> T | SwarmError:
        async with limit:
            try:
                return await work(item)
            except SwarmError as error:
                return error

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(attempt(item)) for item in items]
    return [task.result() for task in tasks]


async def _supported_spec(client: Client) -> ClusterSpec:
    """Return a swarm's spec. Raises FAILED_PRECONDITION if the swarm is too old for this release's nodes."""
    cluster = (await client.cluster.get()).cluster
    if cluster.feature_level < LAST_LEVEL:
        raise _problems_error([f"the swarm is older than {LAST_RELEASE}: run `swarmpy swarm upgrade` for the steps"])
    return cluster.spec


def _problems_error(lines: Sequence[str], *, has_started: bool = False) -> SwarmError:
    done = "swarmpy was installed, but has no swarm yet" if has_started else "nothing was changed"
    return precondition("\n  ".join((f"{done}, because of these problems:", *lines)))


def _firewall_problems(facts: HostFacts, spec: ClusterSpec) -> Iterable[str]:
    can_have_ufw = facts.has_ufw or facts.has_apt
    problems = firewall.management_problems(
        facts.firewalls, can_have_ufw=can_have_ufw, has_saved_rules=facts.has_saved_rules
    )
    return problems if spec.firewall else ()


def _manager_ports(control_port: int) -> tuple[int, int]:
    return control_port, bootstrap_address(Address("", control_port)).port


def _oldest_manager_version(nodes: Iterable[Node]) -> str:
    versions = (node.description.engine_version for node in nodes if node.manager is not None)
    return min(versions, key=version_key, default="")


def _membership_problems(node: Node | None, role: NodeRole) -> list[str]:
    if node is None:
        return ["it is a node of another swarm, or was removed from this one: run `swarmpy swarm leave` there first"]
    if node.spec.role is not role:
        command = "promote" if role is NodeRole.MANAGER else "demote"
        return [f"it is a {enum_name(node.spec.role)}: leave it out, or run `swarmpy node {command} {node.name}`"]
    return []
