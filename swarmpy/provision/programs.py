"""Checks of a host's programs: their versions, and whether any already listens on the ports for routes. Pure.

`found` has the lines that `programs` in `host.sh` prints:

    installed_NAME=VERSION      empty if the program does not report one
    offered_NAME=VERSION        for a missing program, what apt would install; empty if it has no such package
    haproxy_features=WORDS
    container_PORT=NAME         the Docker container that publishes the port, if any
    listener_PORT=NAME          the program that listens on it, if any
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from swarmpy.model.cluster.host_programs import MIN_VERSIONS, haproxy_build_defect, is_supported
from swarmpy.model.deploys.adoption import SERVER_GUIDE

_NEEDED_FOR: Final = {"containerd": "containers", "runc": "containers", "haproxy": "routes"}


def version_problems(found: Mapping[str, str]) -> Iterator[str]:
    """Yield a problem for each program that is known to be unable to run containers or serve routes."""
    for program, feature in _NEEDED_FOR.items():
        for state, verb in (("installed", "it has"), ("offered", "apt would install")):
            if (version := found.get(f"{state}_{program}")) and not is_supported(program, version):
                yield (
                    f"{verb} {program} {version}, and {feature} need {MIN_VERSIONS[program]} or later: install a newer "
                    f"{program} first, or use Debian 12 or later"
                )
    if (features := found.get("haproxy_features")) and (defect := haproxy_build_defect(features)):
        yield f"its haproxy {defect}, so it cannot serve routes: install the distribution's package instead"


def version_warnings(found: Mapping[str, str], *, needs_restic: bool) -> Iterator[str]:
    """Yield warnings about programs whose version is unknown, and about versions that are too old only for backups.

    `needs_restic` means that the release archive does not include restic.
    """
    for program, feature in _NEEDED_FOR.items():
        if found.get(f"installed_{program}") == "":
            yield f"its {program} reports no version, and {feature} need {MIN_VERSIONS[program]} or later: check it"
    if not is_supported("linux", kernel := found.get("installed_linux", "")):
        yield f"it runs Linux {kernel}, and backups need {MIN_VERSIONS['linux']} or later: upgrade its kernel"
    if needs_restic and not is_supported("restic", found.get("installed_restic") or found.get("offered_restic", "")):
        yield (
            f"backups need restic {MIN_VERSIONS['restic']} or later, which its archive lacks: put a release of restic "
            "in /usr/local/bin there"
        )


def route_port_warnings(found: Mapping[str, str], http_port: int, https_port: int) -> Iterator[str]:
    """Yield a warning for each route port that another program or container uses.

    This is not an error, since the old web server keeps running during a migration.
    """
    for port, flag in ((http_port, "--route-http-port"), (https_port, "--route-https-port")):
        if container := found.get(f"container_{port}"):
            holder = f"the Docker container {container}"
            fix = "leave it running, and move its sites in with `swarmpy stack deploy --adopt`"
        elif holder := found.get(f"listener_{port}", ""):
            fix = "stop that program once its sites have routes"
        else:
            continue
        yield (
            f"{holder} holds port {port}/tcp, which routes and their certificates need: {fix} (see {SERVER_GUIDE}), or "
            f"choose another port with `swarmpy swarm update {flag}`"
        )
