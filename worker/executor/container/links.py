"""Docker's legacy container links (`--link`) on the default bridge: hosts entries and environment variables."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from swarmpy.model.networking.network import BRIDGE
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.container.files import ContainerFiles

_EXCLUDED_VARIABLES: Final = frozenset({"HOME", "HOSTNAME", "PATH", "TERM"})
"""Environment variables that are not passed on to linked containers."""


def link_host_entries(assignment: Assignment, files: ContainerFiles) -> tuple[str, ...]:
    """Return lines of the hosts file for a container's links."""
    return tuple(f"{name}:{address}" for _, name, address in _iter_links(assignment, files))


def link_env(assignment: Assignment, files: ContainerFiles) -> dict[str, str]:
    """Return the environment variables for a container's links. GitLab Runner, for example, reads ports from them."""
    found: dict[str, str] = {}
    seen = set()
    for other, name, address in _iter_links(assignment, files):
        if other in seen:
            continue  # a container that is linked under several names gets variables only for the first
        seen.add(other)
        image, spec = files.for_task(other).image_config(), files.for_task(other).spec() or {"process": {"env": ()}}
        found |= env_for_link(name, address, image.exposed_ports if image else (), spec["process"]["env"])
        found[f"{_env_prefix(name)}_NAME"] = f"/{assignment.name}/{name}"
    return found


def env_for_link(name: str, address: str, ports: Iterable[str], env: Iterable[str]) -> dict[str, str]:
    """Return Docker's variables for one link, such as `DB_PORT_5432_TCP_ADDR` and `DB_ENV_<name>`."""
    prefix, found = _env_prefix(name), dict[str, str]()
    for number, _, kind in sorted((port.partition("/") for port in ports), key=lambda port: (len(port[0]), port)):
        kind = kind or "tcp"
        url, key = f"{kind}://{address}:{number}", f"{prefix}_PORT_{number}_{kind.upper()}"
        found.setdefault(f"{prefix}_PORT", url)
        found |= {key: url, f"{key}_ADDR": address, f"{key}_PORT": number, f"{key}_PROTO": kind}
    pairs = (entry.partition("=") for entry in env)
    return found | {f"{prefix}_ENV_{key}": value for key, _, value in pairs if key not in _EXCLUDED_VARIABLES}


def _env_prefix(name: str) -> str:
    return name.upper().replace("-", "_")


def _iter_links(assignment: Assignment, files: ContainerFiles) -> Iterator[tuple[str, str, str]]:
    """Yield the ID, alias and address of each linked container that has an address."""
    for network in assignment.version.task.networks:
        for other, _, name in (link.partition(":") for link in network.links if network.target == BRIDGE):
            attachment = files.for_task(other).attachment()
            if attachment is not None and attachment.address:
                yield other, name, attachment.address
