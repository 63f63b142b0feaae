"""The containers that an adoption would cut off from a project, and the commands that move them all. Pure.

Tasks cannot reach Docker's networks, so projects that share one move right after each other. A database goes first,
since its clients may not start without it. The proxy goes last: nginx exits if it cannot resolve a site's name.
"""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Final

from swarmpy.compose.order import StackService
from swarmpy.compose.warning_format import join_words
from swarmpy.model.deploys.adoption import SERVER_GUIDE, ComposeProject, NetworkMember
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.workload.update_defaults import is_database

OVERRIDE: Final = "--ignore-networks"
_WEB_PORTS: Final = frozenset({80, 443})


class NetworkPeers:
    """The running containers that share a network with a project, directly or through other projects.

    Args:
        declared: the networks in the project's Compose file. They are used if the project has no containers, as after
            `docker compose down`.
    """

    def __init__(self, project: ComposeProject, declared: Collection[str]) -> None:
        self._project, members = project, project.members or ()
        self._own = [member for member in members if member.project == project.name]
        own_networks = self._networks(self._own) if self._own else set(declared).intersection(project.networks)
        self.direct = self._on(own_networks)
        self._direct_networks = sorted(own_networks & self._networks(self.direct))
        self._group: list[NetworkMember] = []
        reached = self.direct
        while len(grown := self._with_their_projects(reached)) > len(self._group):
            self._group, reached = grown, self._on(own_networks | self._networks(grown))

    def _networks(self, members: Sequence[NetworkMember]) -> set[str]:
        return {name for member in members for name in member.networks if name in self._project.networks}

    def _on(self, networks: set[str]) -> list[NetworkMember]:
        others = (member for member in self._project.members or () if member.project != self._project.name)
        return [member for member in others if not networks.isdisjoint(member.networks)]

    def _with_their_projects(self, members: Sequence[NetworkMember]) -> list[NetworkMember]:
        projects = {member.project for member in members} - {""}
        return [member for member in self._project.members or () if member in members or member.project in projects]

    @property
    def summary(self) -> str:
        """The direct peers and their networks, such as `project traefik on Docker's network web`."""
        names = sorted({_owner(member) for member in self.direct})
        return f"{join_words(names)} on Docker's network {join_words(self._direct_networks)}"

    def missing_networks(self, services: Sequence[StackService]) -> Iterator[str]:
        """Yield an error if a container is on a shared network that the Compose file does not list for its service."""
        listed = {service.short: {network.target for network in service.spec.task.networks} for service in services}
        joined = {member.name: set(member.networks) for member in self._own if not member.is_on_host}
        for container in self._project.containers:
            shared = joined.get(container.name, set()).intersection(self._direct_networks) - {"bridge"}
            for name in sorted(shared - listed.get(container.service, shared)):
                yield (
                    f"container {container.name} is on the shared network {name}, but the file does not put it there: "
                    f"add that to the `networks` of {container.service}, with `external: true`; or add {OVERRIDE}"
                )

    def refusal(self, own_command: Callable[..., str], directory: str, existing: Collection[str]) -> Iterator[str]:
        """Yield the lines of the error that refuses to cut the project off from its peers, with the commands to run.

        Args:
            own_command: returns the user's command with these flags.
            directory: the project's directory on this machine.
            existing: the names of the swarm's networks.
        """
        yield f"adopting {self._project.name} would cut it off from {self.summary}, so nothing was changed."
        if obstacles := list(self._obstacles()):
            yield "They must move together. First change this, and then run the command again for the next steps:"
            yield from (f"  - {obstacle}" for obstacle in obstacles)
        else:
            order = sorted({self._project.name, *(member.project for member in self._group)}, key=self._rank)

            def command(project: str, *flags: str) -> str:
                if project == self._project.name:
                    return f"  {own_command('--adopt', *flags)}"
                files = (word for path in self._files(project, directory) for word in ("-c", path))
                return f"  {shlex.join(['swarmpy', 'stack', 'deploy', '--adopt', *flags, *files, project])}"

            yield "Move them together. These commands stop nothing; correct any path that differs on this machine:"
            yield from (f"  {self._create_command(name)}" for name in self._shared() if name not in existing)
            yield from (command(project, "--prepare") for project in order)
            yield "Once all have passed, run these without a pause. A site is down until its peers have moved too:"
            yield from (command(project, "--yes", OVERRIDE) for project in order[:-1])
            yield command(order[-1], "--yes")
        yield f"See {SERVER_GUIDE}. If they do not talk over that network, add {OVERRIDE}."

    def _obstacles(self) -> Iterator[str]:
        for member in (*self._own, *self._group):
            if not member.project:
                yield f"container {member.name} has no project: run it with Compose, on the same volumes, or stop it"
            elif member.is_on_host:
                yield f"container {member.name} is on the host's network: give it `ports` and the networks of its sites"
        if "bridge" in self._shared():
            yield "the swarm has no counterpart of Docker's default network: put the containers on a named network"

    def _members(self, project: str) -> list[NetworkMember]:
        return [member for member in (*self._own, *self._group) if member.project == project]

    def _shared(self) -> list[str]:
        """Return the networks that connect the projects."""
        owners: dict[str, set[str]] = {name: {f"project {self._project.name}"} for name in self._direct_networks}
        for member in (*self._own, *self._group):
            for name in self._networks([member]):
                owners.setdefault(name, set()).add(_owner(member))
        return sorted(name for name, projects in owners.items() if len(projects) > 1)

    def _rank(self, project: str) -> tuple[bool, bool, bool, str]:
        shared = set(self._shared())
        members = [member for member in self._members(project) if not shared.isdisjoint(member.networks)]
        specs = (ServiceSpec("", task=TaskSpec(container=ContainerSpec(image=member.image))) for member in members)
        ports = {port for member in members for port in member.ports}
        return not _WEB_PORTS.isdisjoint(ports), not any(map(is_database, specs)), bool(ports), project

    def _create_command(self, name: str) -> str:
        """Return the command that creates a Docker network's equivalent in the swarm.

        If a Compose project declares the network, the command labels it as belonging to the stack of that name.
        """
        network = self._project.networks[name]
        flags = [f"--label={STACK_LABEL}={network.project}"] if network.project else []
        return shlex.join(["swarmpy", "network", "create", *flags, *(["--internal"] * network.is_internal), name])

    def _files(self, project: str, directory: str) -> Iterator[str]:
        """Yield the local paths of a project's Compose files, assuming the same directory layout as on the node."""
        member, own_directory = self._members(project)[0], next((own.directory for own in self._own), "")
        for file in member.files:
            path = posixpath.join(member.directory, file)
            is_comparable = posixpath.isabs(own_directory) and posixpath.isabs(path)
            yield posixpath.normpath(f"{directory}/{posixpath.relpath(path, own_directory)}") if is_comparable else path


def _owner(member: NetworkMember) -> str:
    return f"project {member.project}" if member.project else f"container {member.name}"
